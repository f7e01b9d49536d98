//! JSON Schema: a record is JSON text, which is passed on as it is. With the feature `validation`, it is also checked
//! against the schema.
#![cfg_attr(not(feature = "validation"), allow(unused_variables))]

#[cfg(feature = "validation")]
mod nulls;
#[cfg(feature = "validation")]
mod outline;
#[cfg(feature = "validation")]
mod validation;

use crate::connect_json::{Conversion, convert};
use crate::json::{self, JsonText};
use crate::{SchemaId, SchemaSource};
use serde_json::Value;

#[derive(Debug)]
pub(crate) struct JsonSchema {
    #[cfg(feature = "validation")]
    validation: validation::Validation,
    /// Converts Kafka Connect's encodings of decimals, dates and times to readable JSON. `None` unless a Kafka Connect
    /// converter wrote the schema and the schema has such types.
    conversion: Option<Conversion>,
    pub(crate) title: Option<String>,
}

impl JsonSchema {
    /// Reads the schema in `text`. It accepts any JSON until [`Self::add_validation`] is called.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let schema = parse_document("the schema", text)?;
        Ok(Self {
            #[cfg(feature = "validation")]
            validation: validation::Validation::default(),
            conversion: Conversion::of_json_schema(&schema),
            title: schema.get("title").and_then(Value::as_str).map(str::to_owned),
        })
    }

    pub(crate) fn add_validation(&mut self, id: SchemaId, source: &SchemaSource) -> Result<(), String> {
        #[cfg(feature = "validation")]
        self.validation.compile(id, source)?;
        Ok(())
    }

    pub(crate) fn decode(&self, bytes: &[u8], validate: bool) -> Result<JsonText, String> {
        let value = json::verbatim(bytes)?;
        // Skip validation for records that Kafka Connect's converter wrote, because they violate their own schema. The
        // schema declares a decimal as a number, but the converter writes base64.
        if self.conversion.is_some() {
            return Ok(JsonText(convert(self.conversion.as_ref(), value.get())));
        }
        #[cfg(feature = "validation")]
        if validate {
            self.validation.check_consumed(value.get())?;
        }
        Ok(value)
    }

    /// Checks a value before it is published. It must be valid JSON and, if the feature `validation` is enabled, match
    /// this schema.
    pub(crate) fn validate(&self, value: &str) -> Result<(), String> {
        let value = json_tree::parse(value).map_err(|e| format!("not valid JSON: {e}"))?;
        #[cfg(feature = "validation")]
        self.validation.check_published(&value)?;
        Ok(())
    }
}

fn parse_document(name: &str, text: &str) -> Result<Value, String> {
    json_tree::parse(json::without_bom(text.as_bytes())).map_err(|e| format!("{name} is not valid JSON: {e}"))
}
