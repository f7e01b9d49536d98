//! JSON Schema: records are JSON text that is checked against the schema and passed on as it is.

mod nulls;
mod outline;

use crate::connect_json::{Conversion, convert};
use crate::json;
use jsonschema::{Draft, Retrieve, Uri, ValidationError, Validator};
use outline::outline;
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::HashMap;
use std::error::Error;

/// Begins the [`address`] of each reference.
const REFERENCES: &str = "registry://references/";

/// A compiled schema.
#[derive(Debug)]
pub(crate) struct JsonSchema {
    /// `None` if not even the schema's outline can be compiled.
    validator: Option<Validator>,
    /// Says which checks are left out and why, if any are.
    pub(crate) warning: Option<String>,
    /// Set if a converter of Kafka Connect wrote the schema, and it has decimals, dates or times.
    conversion: Option<Conversion>,
    pub(crate) title: Option<String>,
}

impl JsonSchema {
    /// Compiles `text`. `references` are the documents that its `$ref`s name. Nothing else is read, from no host or
    /// file.
    pub(crate) fn parse<'a>(text: &str, references: impl Iterator<Item = (&'a str, &'a str)>) -> Result<Self, String> {
        let references: Vec<(&str, &str)> = references.collect();
        let names: Vec<&str> = references.iter().map(|(name, _)| *name).collect();
        let parse = |name: &str, text: &str| -> Result<Value, String> {
            let text = json::without_bom(text.as_bytes());
            let mut schema = json_tree::parse(text).map_err(|e| format!("{name} is not valid JSON: {e}"))?;
            bind_references(&mut schema, &names);
            // Another `$schema` would have to be fetched.
            if matches!(Draft::Draft7.detect(&schema), Draft::Unknown) {
                schema.as_object_mut().and_then(|members| members.remove("$schema"));
            }
            Ok(schema)
        };
        let schema = parse("the schema", text)?;
        let mut documents = HashMap::new();
        for (index, (name, text)) in references.iter().enumerate() {
            let document = parse(name, text)?;
            documents.insert(address(index), document.clone());
            documents.insert((*name).to_owned(), document);
        }
        let (validator, warning) = match compile(&schema, documents.clone()) {
            Ok(validator) => (Some(validator), None),
            Err(why) => {
                documents
                    .values_mut()
                    .for_each(|document| *document = outline(document));
                match compile(&outline(&schema), documents) {
                    Ok(validator) => (
                        Some(validator),
                        Some(format!("only types and required members are checked: {why}")),
                    ),
                    Err(why) => (None, Some(format!("records are not checked: {why}"))),
                }
            }
        };
        Ok(Self {
            validator,
            warning,
            conversion: Conversion::of_json_schema(&schema),
            title: schema.get("title").and_then(Value::as_str).map(str::to_owned),
        })
    }

    pub(crate) fn decode(&self, bytes: &[u8], validate: bool) -> Result<Box<RawValue>, String> {
        let value = json::verbatim(bytes)?;
        // The converter's records break their own schema: it calls a decimal a number, and writes base64.
        if self.conversion.is_some() {
            return Ok(convert(self.conversion.as_ref(), &value));
        }
        if validate && let Some(validator) = &self.validator {
            let tree = json::parse_lossy(&value).map_err(|e| format!("not valid JSON: {e}"))?;
            if !validator.is_valid(&tree) {
                check(validator, &nulls::without_unset(validator, tree))?;
            }
        }
        Ok(value)
    }

    /// Checks a value to publish. Other readers may be strict, so `null` does not count as absent.
    pub(crate) fn validate(&self, value: &RawValue) -> Result<(), String> {
        let value = json_tree::parse(value.get()).map_err(|e| format!("not valid JSON: {e}"))?;
        self.validator
            .as_ref()
            .map_or(Ok(()), |validator| check(validator, &value))
    }
}

fn compile(schema: &Value, documents: HashMap<String, Value>) -> Result<Validator, String> {
    let mut options = jsonschema::options()
        // For `$ref: "customer.json"` in a schema without an address of its own.
        .with_base_uri("registry:///")
        .with_retriever(References(documents))
        // The standard has formats and content types for information, and Confluent's clients do not check them.
        .should_validate_formats(false)
        .without_content_media_type_support("application/json")
        .without_content_encoding_support("base64");
    if schema.get("$schema").is_none() {
        // The registry's default.
        options = options.with_draft(Draft::Draft7);
    }
    options.build(schema).map_err(|e| describe(&e))
}

fn check(validator: &Validator, value: &Value) -> Result<(), String> {
    validator.validate(value).map_err(|e| describe(&e))
}

/// The text does not show the record's values, because it ends in logs.
fn describe(error: &ValidationError<'_>) -> String {
    match error.instance_path().as_str() {
        "" => error.masked().to_string(),
        path => format!("{path}: {}", error.masked()),
    }
}

/// The address that stands for the reference at `index`.
fn address(index: usize) -> String {
    format!("{REFERENCES}{index}")
}

/// Replaces each `$ref` to one of `names` by its [`address`]. The registry matches a name as it is written, whatever
/// the base address of the document is.
fn bind_references(schema: &mut Value, names: &[&str]) {
    match schema {
        Value::Array(items) => items.iter_mut().for_each(|item| bind_references(item, names)),
        Value::Object(members) => {
            members.values_mut().for_each(|member| bind_references(member, names));
            if let Some(Value::String(target)) = members.get_mut("$ref") {
                let (wanted, fragment) = split_fragment(target);
                let is_wanted = |name: &&str| split_fragment(name).0 == wanted;
                if let Some(index) = names.iter().position(is_wanted).filter(|_| !wanted.is_empty()) {
                    *target = address(index) + fragment;
                }
            }
        }
        _ => {}
    }
}

/// The document of an address, without `./` before it, and its fragment from `#` on.
fn split_fragment(address: &str) -> (&str, &str) {
    let (document, fragment) = address.split_at(address.find('#').unwrap_or(address.len()));
    (document.trim_start_matches("./"), fragment)
}

/// Documents by the names under which the registry has them as references.
struct References(HashMap<String, Value>);

impl Retrieve for References {
    fn retrieve(&self, uri: &Uri<String>) -> Result<Value, Box<dyn Error + Send + Sync>> {
        // Relative names arrive here as absolute addresses.
        let uri = uri.as_str();
        let named = |name: &str| {
            uri.strip_suffix(name)
                .is_some_and(|rest| rest.is_empty() || rest.ends_with('/'))
        };
        let found = self
            .0
            .iter()
            .filter(|(name, _)| named(name))
            .max_by_key(|(name, _)| name.len());
        let (_, document) =
            found.ok_or_else(|| format!("{uri} is not among the schema's references, and is not fetched"))?;
        Ok(document.clone())
    }
}
