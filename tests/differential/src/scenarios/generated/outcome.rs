//! Reduces a response to its error codes and to the stored state that it shows.
//!
//! For example, `[17; [0 3]]` is a list of two topics. One has the error 17. The other has a partition without an
//! error, and with the offset 3.

use crate::batch;
use crate::response::bytes_of;
use serde_json::Value;

/// The setting that the templates change and read.
pub const SETTING: &str = "delete.retention.ms";

/// The fields that are shown beside the error codes.
const SHOWN: &[&str] = &[
    "assignment",
    "base_offset",
    "client_id",
    "committed_leader_epoch",
    "committed_offset",
    "end_offset",
    "first_offset",
    "group_state",
    "last_offset",
    "low_watermark",
    "metadata",
    "offset",
    "start_offset",
    "value",
];

/// Describes `response`. Lists show only the elements without a name, and those whose name contains one of `own`.
pub fn describe(response: &Value, own: &[&str]) -> String {
    let described = describe_value("", response, own);
    if described.is_empty() { "none".into() } else { described }
}

fn describe_value(name: &str, value: &Value, own: &[&str]) -> String {
    match value {
        Value::Object(fields) => {
            // The other fields of a failed item have no meaning.
            let code = fields.get("error_code");
            if let Some(code) = code.filter(|code| **code != 0) {
                return code.to_string();
            }
            let others = fields.iter().map(|(name, value)| describe_value(name, value, own));
            let parts = code.map(Value::to_string).into_iter().chain(others);
            Vec::from_iter(parts.filter(|part| !part.is_empty())).join(" ")
        }
        Value::Array(elements) => {
            let elements = elements.iter().filter(|element| is_own(element, own));
            let described = elements.map(|element| describe_value("", element, own));
            let mut described = Vec::from_iter(described.filter(|element| !element.is_empty()));
            described.sort();
            if described.is_empty() {
                return String::new();
            }
            format!("[{}]", described.join("; "))
        }
        _ if name == "records" => {
            let batches = batch::describe(&bytes_of(value).unwrap_or_default());
            format!("{} batches", batches.as_array().map_or(0, Vec::len))
        }
        _ if name == "acknowledge_error_code" => value.to_string(),
        _ if !SHOWN.contains(&name) => String::new(),
        Value::String(text) if text.len() > 40 => format!("{} bytes", text.len()),
        Value::String(text) => format!("'{text}'"),
        _ => value.to_string(),
    }
}

fn is_own(element: &Value, own: &[&str]) -> bool {
    let mut names = ["name", "group_id", "topic"]
        .iter()
        .filter_map(|field| element.get(field)?.as_str());
    names.all(|name| name.is_empty() || name == SETTING || own.iter().any(|own| name.contains(own)))
}
