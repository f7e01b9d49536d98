//! Parses untrusted JSON into a [`Value`]. Use this instead of the `Deserialize` implementation of `Value`.
//!
//! That implementation treats the key `$serde_json::private::RawValue` specially: it replaces the object by the JSON in
//! the key's string value, and parses that JSON with a new depth limit. So a record could pose as a different record,
//! or overflow the stack. In this crate, all keys are ordinary keys. If a key is repeated, the last value counts.

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use std::fmt;

/// Parses one JSON text.
///
/// # Errors
/// The text is not JSON, is nested deeper than 127 levels, or has a number or string that a `Value` can't hold.
pub fn parse(json: impl AsRef<[u8]>) -> serde_json::Result<Value> {
    serde_json::from_slice(json.as_ref()).map(|Tree(value)| value)
}

/// Like [`parse`], for a field with `#[serde(with = "json_tree")]`.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Value, D::Error> {
    deserializer.deserialize_any(TreeVisitor)
}

struct Tree(Value);

impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserialize(deserializer).map(Self)
    }
}

struct TreeVisitor;

impl<'de> Visitor<'de> for TreeVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(Tree(item)) = sequence.next_element()? {
            items.push(item);
        }
        Ok(Value::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut members = Map::new();
        while let Some((key, Tree(value))) = map.next_entry()? {
            members.insert(key, value);
        }
        Ok(Value::Object(members))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn every_kind_of_value_is_read_back() {
        let value = json!({"a": [null, true, i64::MIN, u64::MAX, 0.1, "\n€", [], {}]});
        assert_eq!(parse(value.to_string()).unwrap(), value);
    }

    #[test]
    fn no_key_has_a_special_meaning() {
        for member in [json!("[1]"), json!(7)] {
            let value = json!([{"a": {"$serde_json::private::RawValue": member}}]);
            assert_eq!(parse(value.to_string()).unwrap(), value);
            assert_eq!(parse(value.to_string().replace('$', r"\u0024")).unwrap(), value);
        }
    }

    #[test]
    fn depth_is_limited() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        parse(nested(127)).unwrap();
        parse(nested(128)).unwrap_err();
    }
}
