//! The formats `json` and `raw`, in which other programs find keys and values as plain text.

use super::table::is_record;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ql::Value;

/// A value as one line of JSON, without the line break.
pub(super) fn json(mut value: Value) -> Vec<u8> {
    replace_bytes(&mut value);
    // Serializing a value to memory cannot fail.
    serde_json::to_vec(&value).unwrap_or_default()
}

/// Replaces each byte string by its text or, if it is not UTF-8, by an object with its Base64.
fn replace_bytes(value: &mut Value) {
    match value {
        Value::Bytes(bytes) => {
            *value = match std::str::from_utf8(bytes) {
                Ok(text) => text.into(),
                Err(_) => Value::object([("base64", STANDARD.encode(&bytes[..]).into())]),
            }
        }
        Value::Array(items) => items.iter_mut().for_each(replace_bytes),
        Value::Object(fields) => fields.values_mut().for_each(replace_bytes),
        _ => {}
    }
}

/// The key and value of a Kafka client's record, with a tab between them. The value of any other message is JSON.
pub(super) fn raw(value: Value) -> Vec<u8> {
    if !matches!(&value, Value::Object(parts) if is_record(parts)) {
        return json(value);
    }
    let mut line = Vec::new();
    if let Value::Bytes(key) = value.field("key") {
        line.extend_from_slice(key);
        line.push(b'\t');
    }
    if let Value::Bytes(bytes) = value.field("value") {
        line.extend_from_slice(bytes);
    }
    line
}
