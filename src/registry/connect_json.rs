//! Decodes the JSON that Kafka Connect's converters write. That JSON holds decimals as bytes, and dates and times as
//! numbers. Only the type names in its schema say what these values mean.

use crate::json::JsonText;
use crate::temporal::Temporal;
use crate::{decimal, json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use std::collections::BTreeMap;

/// Kafka Connect's decimal: bytes, with the scale among the parameters of the schema.
pub(crate) const DECIMAL: &str = "org.apache.kafka.connect.data.Decimal";
/// Debezium's decimal for columns without a scale: a record of `scale` and `value`.
pub(crate) const VARIABLE_DECIMAL: &str = "io.debezium.data.VariableScaleDecimal";

/// Decodes `{"schema": .., "payload": ..}`, as `JsonConverter` writes it, to the typed payload.
///
/// # Errors
/// A sentence that says what is wrong with the bytes.
pub fn decode(bytes: &[u8]) -> Result<JsonText, String> {
    let text = json::verbatim(bytes)?;
    let envelope = json::members(text.get()).unwrap_or_default();
    let schema = envelope.get("schema").and_then(|schema| json_tree::parse(schema).ok());
    let (schema, payload) = (schema.zip(envelope.get("payload")))
        .ok_or("not an object with schema and payload, as JsonConverter writes it with schemas.enable=true")?;
    Ok(JsonText(convert(
        Conversion::of_connect_schema(&schema).as_ref(),
        payload,
    )))
}

/// How to convert a value from Kafka Connect's JSON into readable JSON, such as a base64 decimal into digits. Where a
/// value needs no change, there is no `Conversion`.
#[derive(Debug)]
pub(crate) enum Conversion {
    Temporal(Temporal),
    /// A decimal with this scale.
    Decimal(i64),
    VariableDecimal,
    /// The conversions of an object's fields, by field name.
    Fields(BTreeMap<String, Self>),
    /// The conversion of each item of an array, or of each value of a map.
    Each(Box<Self>),
}

impl Conversion {
    fn of_connect_schema(schema: &Value) -> Option<Self> {
        Self::named(&schema["name"], &schema["parameters"]).or_else(|| match schema["type"].as_str()? {
            "struct" => Self::fields(
                (schema["fields"].as_array()?.iter())
                    .filter_map(|field| Some((field["field"].as_str()?, Self::of_connect_schema(field)?))),
            ),
            "array" => Self::each(Self::of_connect_schema(&schema["items"])),
            // A map whose keys are not strings is written as a list of pairs, and is not converted.
            "map" if schema["keys"]["type"] == "string" => Self::each(Self::of_connect_schema(&schema["values"])),
            _ => None,
        })
    }

    /// The conversion for a JSON Schema of Confluent's `JsonSchemaConverter`, which puts Kafka Connect's type names
    /// into `title`.
    pub(crate) fn of_json_schema(schema: &Value) -> Option<Self> {
        if let Some([null, optional]) = schema
            .as_object()?
            .get("oneOf")
            .and_then(Value::as_array)
            .map(Vec::as_slice)
            && null["type"] == "null"
        {
            return Self::of_json_schema(optional);
        }
        Self::named(&schema["title"], &schema["connect.parameters"]).or_else(|| {
            match schema["properties"].as_object() {
                Some(properties) => Self::fields(
                    (properties.iter()).filter_map(|(name, field)| Some((name.as_str(), Self::of_json_schema(field)?))),
                ),
                None => Self::each(Self::of_json_schema(
                    schema.get("items").or_else(|| schema.get("additionalProperties"))?,
                )),
            }
        })
    }

    fn named(name: &Value, parameters: &Value) -> Option<Self> {
        match name.as_str()? {
            DECIMAL => scale(parameters).map(Self::Decimal),
            VARIABLE_DECIMAL => Some(Self::VariableDecimal),
            name => Temporal::of_connect(name).map(Self::Temporal),
        }
    }

    fn fields<'a>(fields: impl Iterator<Item = (&'a str, Self)>) -> Option<Self> {
        let fields: BTreeMap<_, _> = fields.map(|(name, field)| (name.to_owned(), field)).collect();
        (!fields.is_empty()).then_some(Self::Fields(fields))
    }

    fn each(item: Option<Self>) -> Option<Self> {
        item.map(|item| Self::Each(Box::new(item)))
    }

    /// Converts a value. `None` if the value does not have the form that its schema describes, for example if it is
    /// `null`.
    fn apply(&self, text: &str) -> Option<String> {
        let decimal = |base64: &str, scale| decimal::text(&STANDARD.decode(base64).ok()?, scale).ok();
        let converted: Value = match self {
            Self::Temporal(temporal) => temporal.json(text.parse().ok()?),
            // With `decimal.format=NUMERIC`, the converter writes a decimal as a JSON number, such as 0E-8.
            Self::Decimal(scale) if !text.starts_with('"') => {
                let scale = decimal::parse(text).ok()?.1.max(*scale);
                (decimal::text(&decimal::unscaled(text, scale, None).ok()?, scale).ok()?).into()
            }
            Self::Decimal(scale) => decimal(&json::string(text).ok()?, *scale)?.into(),
            Self::VariableDecimal => {
                let parts = json_tree::parse(text).ok()?;
                decimal(parts["value"].as_str()?, parts["scale"].as_i64()?)?.into()
            }
            Self::Each(item) if text.starts_with('[') => {
                let items = json::items(text).ok()?.into_iter().map(|one| convert(Some(item), one));
                return Some(format!("[{}]", Vec::from_iter(items).join(",")));
            }
            Self::Each(_) | Self::Fields(_) => {
                let members = json::members(text).ok()?.into_iter().map(|(name, member)| {
                    let member = convert(self.of_member(&name), member);
                    format!("{}:{member}", Value::from(name))
                });
                return Some(format!("{{{}}}", Vec::from_iter(members).join(",")));
            }
        };
        Some(converted.to_string())
    }

    fn of_member(&self, name: &str) -> Option<&Self> {
        match self {
            Self::Fields(fields) => fields.get(name),
            Self::Each(value) => Some(value),
            _ => None,
        }
    }
}

/// Applies `conversion` to `value`. Returns the value unchanged if there is no conversion, or if it does not fit the
/// value.
pub(crate) fn convert(conversion: Option<&Conversion>, value: &str) -> String {
    let converted = conversion.and_then(|conversion| conversion.apply(value));
    converted.unwrap_or_else(|| value.to_owned())
}

/// Reads a decimal's scale from the `parameters` of its Kafka Connect schema.
pub(crate) fn scale(parameters: &Value) -> Option<i64> {
    parameters["scale"].as_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_numeric_decimal_has_all_digits_of_its_scale_and_no_exponent() {
        let schema = json!({"type": "bytes", "name": DECIMAL, "parameters": {"scale": "8"}});
        for (number, expected) in [
            ("0E-8", "0.00000000"),
            ("-1.5E-7", "-0.00000015"),
            ("1E+2", "100.00000000"),
            ("0.123456789", "0.123456789"),
        ] {
            let typed = decode(format!(r#"{{"schema":{schema},"payload":{number}}}"#).as_bytes()).unwrap();
            assert_eq!(typed.get(), format!("\"{expected}\""));
        }
    }

    #[test]
    fn named_types_are_converted_at_any_depth_and_other_numbers_keep_their_digits() {
        let date = json!({"type": "int32", "name": "io.debezium.time.Date"});
        let price = |field| json!({"field": field, "type": "bytes", "name": DECIMAL, "parameters": {"scale": "2"}});
        let schema = json!({"type": "struct", "fields": [
            price("a"), price("b"), price("c"),
            {"field": "days", "type": "array", "items": date},
            {"field": "due", "type": "map", "keys": {"type": "string"}, "values": date},
        ]});
        let payload = r#"{"a":"B88=","b":19.90,"c":null,"days":[20000,null],"due":{"x":0},"n":123456789012345678901}"#;
        let typed = decode(format!(r#"{{"schema":{schema},"payload":{payload}}}"#).as_bytes()).unwrap();
        assert_eq!(
            typed.get(),
            r#"{"a":"19.99","b":"19.90","c":null,"days":["2024-10-04",null],"due":{"x":"1970-01-01"},"n":123456789012345678901}"#
        );
        assert!(decode(payload.as_bytes()).unwrap_err().contains("schemas.enable"));
    }
}
