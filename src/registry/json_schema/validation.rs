//! Validates values against a JSON Schema.

use super::outline::outline;
use super::{nulls, parse_document};
use crate::{SchemaId, SchemaSource, json};
use jsonschema::{Draft, Retrieve, Uri, ValidationError, Validator};
use serde_json::Value;
use std::collections::HashMap;
use std::error::Error;

/// The prefix of the [`address`] of each referenced schema.
pub(super) const REFERENCES: &str = "registry://references/";

#[derive(Debug, Default)]
pub(super) struct Validation {
    /// `None` before [`Self::compile`], and if neither the schema nor a simplified form of it can be compiled.
    validator: Option<Validator>,
}

impl Validation {
    /// Compiles the schema. Its `$ref`s may name only its references: no host or file is read.
    pub fn compile(&mut self, id: SchemaId, source: &SchemaSource) -> Result<(), String> {
        let SchemaSource { text, references, .. } = source;
        let names: Vec<&str> = references.iter().map(|(name, _)| name.as_str()).collect();
        let parse = |name: &str, text: &str| -> Result<Value, String> {
            let mut schema = parse_document(name, text)?;
            bind_references(&mut schema, &names);
            // Drop an unknown `$schema`, because the validator would have to fetch it.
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
            documents.insert(name.clone(), document);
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
        if let Some(warning) = warning {
            tracing::warn!("schema {id}: {warning}");
        }
        self.validator = validator;
        Ok(())
    }

    /// Validates the value of a consumed record. A JSON property that is `null` although the schema forbids `null`
    /// counts as absent, because Java's serializers write unset fields as `null`.
    pub fn check_consumed(&self, value: &str) -> Result<(), String> {
        let Some(validator) = &self.validator else {
            return Ok(());
        };
        let tree = json::parse_lossy(value).map_err(|e| format!("not valid JSON: {e}"))?;
        if validator.is_valid(&tree) {
            return Ok(());
        }
        check(validator, &nulls::without_unset(validator, tree))
    }

    /// Validates a value before it is published. Unlike in `check_consumed`, a `null` that the schema forbids is an
    /// error, because other consumers may refuse it.
    pub fn check_published(&self, value: &Value) -> Result<(), String> {
        self.validator
            .as_ref()
            .map_or(Ok(()), |validator| check(validator, value))
    }
}

fn compile(schema: &Value, documents: HashMap<String, Value>) -> Result<Validator, String> {
    let mut options = jsonschema::options()
        // Set a default base URI. The validator needs one to resolve a relative reference, such as `$ref:
        // "customer.json"`.
        .with_base_uri("registry:///")
        .with_retriever(References(documents))
        // Do not validate the keyword `format` or content types. JSON Schema treats them as mere annotations, and
        // Confluent's clients do not validate them either.
        .should_validate_formats(false)
        .without_content_media_type_support("application/json")
        .without_content_encoding_support("base64");
    if schema.get("$schema").is_none() {
        // Draft 7 is the Schema Registry's default.
        options = options.with_draft(Draft::Draft7);
    }
    options.build(schema).map_err(|e| describe(&e))
}

fn check(validator: &Validator, value: &Value) -> Result<(), String> {
    validator.validate(value).map_err(|e| describe(&e))
}

/// Describes a validation error. The record's values are masked, because the text is logged.
fn describe(error: &ValidationError<'_>) -> String {
    match error.instance_path().as_str() {
        "" => error.masked().to_string(),
        path => format!("{path}: {}", error.masked()),
    }
}

/// The synthetic URI of the referenced schema at `index`.
fn address(index: usize) -> String {
    format!("{REFERENCES}{index}")
}

/// Rewrites each `$ref` in `schema` that names a referenced schema, so that it has that schema's absolute URI (see
/// [`address`]). `names` are the names of the referenced schemas. The validator would otherwise resolve such a `$ref`
/// against the document's base URI, whereas the registry matches it literally.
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

/// Splits a URI into its document, without a leading `./`, and its fragment, including the `#`.
fn split_fragment(address: &str) -> (&str, &str) {
    let (document, fragment) = address.split_at(address.find('#').unwrap_or(address.len()));
    (document.trim_start_matches("./"), fragment)
}

/// The referenced documents, keyed by their reference names in the registry.
struct References(HashMap<String, Value>);

impl Retrieve for References {
    fn retrieve(&self, uri: &Uri<String>) -> Result<Value, Box<dyn Error + Send + Sync>> {
        // The validator has already resolved a relative `$ref` to an absolute URI, so match the reference names against
        // the end of `uri`.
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
