//! The record to publish, and its JSON form.
//!
//! The JSON form matches an event's `data`, so that a handler can publish what it receives unchanged:
//! `{"key": "acct-17", "value": {"amount": "12.30"}, "headers": [["trace", "x"]], "partition": 3}`.

use super::PublishError;
use crate::decode::Binary;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tessaridb_registry::json::{members, without_bom};

/// A record to be written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct OutgoingRecord {
    pub key: Option<Bytes>,
    /// `None` makes the record a tombstone.
    pub value: Option<Bytes>,
    /// Headers in their order. Names may repeat.
    pub headers: Vec<(String, Option<Vec<u8>>)>,
    /// If `None`, the partition is chosen by the key, or arbitrarily for a record without a key.
    pub partition: Option<i32>,
    /// Milliseconds since 1970. If `None`, the current time is used.
    pub timestamp: Option<i64>,
}

/// A record in its JSON form.
pub(super) struct Input<'a> {
    /// The key as JSON text. `None` if it is absent or `null`.
    pub key: Option<&'a str>,
    /// The value as JSON text. `None` if it is absent.
    pub value: Option<&'a str>,
    pub fields: Fields,
}

/// The members of a record's JSON form, without the content of its key and value.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Fields {
    #[serde(default, rename = "key")]
    _key: IgnoredAny,
    key_base64: Option<String>,
    #[serde(default, rename = "value")]
    _value: IgnoredAny,
    value_base64: Option<String>,
    #[serde(default)]
    headers: Vec<Header>,
    partition: Option<i32>,
    /// The full name of the value's Protobuf message.
    pub message: Option<String>,
}

/// A pair, or an object as `tessaridb consume` prints it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    key: HeaderPart,
    value: Option<HeaderPart>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "header values are text, null or {\"base64\": \"..\"}")]
enum HeaderPart {
    Text(String),
    Bytes(Binary),
}

impl HeaderPart {
    fn bytes(&self) -> Result<Vec<u8>, PublishError> {
        match self {
            Self::Text(text) => Ok(text.clone().into_bytes()),
            Self::Bytes(Binary { base64 }) => Ok(bytes("headers", base64)?.to_vec()),
        }
    }
}

impl<'a> Input<'a> {
    pub fn parse(json: &'a [u8]) -> Result<Self, PublishError> {
        check_depth(json)?;
        let invalid = |e: &dyn std::fmt::Display| PublishError::Syntax(format!("not a record: {e}"));
        let text = str::from_utf8(without_bom(json)).map_err(|e| invalid(&e))?;
        let fields = serde_json::from_str(text).map_err(|e| invalid(&e))?;
        let mut members = members(text.trim_ascii_start()).map_err(|e| invalid(&e))?;
        Ok(Self {
            key: members.remove("key").filter(|key| *key != "null"),
            value: members.remove("value"),
            fields,
        })
    }

    /// Builds the record without applying a schema. The value is written as the exact JSON text of the input. A key
    /// that is a string is written without quotes. The members `key_base64` and `value_base64` supply arbitrary bytes
    /// instead.
    pub fn record(&self) -> Result<OutgoingRecord, PublishError> {
        let key = match (self.key, &self.fields.key_base64) {
            (None, None) => None,
            (Some(json), None) => Some(key_bytes(json)?),
            (None, Some(text)) => Some(bytes("key_base64", text)?),
            (Some(_), Some(_)) => return Err(both("key")),
        };
        let value = match (self.value, &self.fields.value_base64) {
            (None, None) => {
                return Err(PublishError::Invalid(
                    "the record has no value: write \"value\": null for a tombstone".into(),
                ));
            }
            (Some("null"), None) => None,
            (Some(json), None) => Some(Bytes::copy_from_slice(json.as_bytes())),
            (None, Some(text)) => Some(bytes("value_base64", text)?),
            (Some(_), Some(_)) => return Err(both("value")),
        };
        if let Some(partition) = self.fields.partition.filter(|p| *p < 0) {
            return Err(PublishError::Invalid(format!("partition {partition}: use 0 or more")));
        }
        let headers = self.fields.headers.iter().map(|Header { key, value }| {
            let name = String::from_utf8(key.bytes()?);
            let name = name.map_err(|_| PublishError::Invalid("headers: a name must be UTF-8".into()))?;
            Ok((name, value.as_ref().map(HeaderPart::bytes).transpose()?))
        });
        Ok(OutgoingRecord {
            key,
            value,
            headers: headers.collect::<Result<_, _>>()?,
            partition: self.fields.partition,
            timestamp: None,
        })
    }
}

fn key_bytes(json: &str) -> Result<Bytes, PublishError> {
    if let Some(binary) = Binary::from_json(json) {
        return bytes("key", &binary.base64);
    }
    let text = serde_json::from_str::<String>(json);
    Ok(text.unwrap_or_else(|_| json.to_owned()).into())
}

fn bytes(member: &str, text: &str) -> Result<Bytes, PublishError> {
    STANDARD
        .decode(text)
        .map(Bytes::from)
        .map_err(|e| PublishError::Invalid(format!("{member}: not valid base64: {e}")))
}

fn both(member: &str) -> PublishError {
    PublishError::Invalid(format!("the record has both {member} and {member}_base64: keep one"))
}

/// Refuses JSON that is nested so deeply that consumers would fail to parse it.
pub(super) fn check_depth(json: &[u8]) -> Result<(), PublishError> {
    tessaridb_registry::json::check_depth(json).map_err(PublishError::Invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(json: &str) -> OutgoingRecord {
        Input::parse(json.as_bytes()).and_then(|input| input.record()).unwrap()
    }

    fn refusal(json: &str) -> (u16, String) {
        let refusal = Input::parse(json.as_bytes())
            .and_then(|input| input.record())
            .expect_err(json);
        (refusal.status(), refusal.to_string())
    }

    #[test]
    fn values_keep_their_text() {
        // Neither the order of members nor the digits of a number may change.
        let record = read(r#"{"key":"acct-17","value":{"z":12.30000000000000000001,"a":1e2}}"#);
        assert_eq!(record.key.as_deref(), Some(&b"acct-17"[..]));
        assert_eq!(
            record.value.as_deref(),
            Some(&br#"{"z":12.30000000000000000001,"a":1e2}"#[..])
        );
        assert_eq!(
            read(r#"{"key":{"id":1},"value":"x"}"#).key.as_deref(),
            Some(&br#"{"id":1}"#[..])
        );
    }

    #[test]
    fn a_tombstone_is_written_out() {
        assert_eq!(read(r#"{"key":"k","value":null}"#).value, None);
        assert_eq!(refusal(r#"{"key":"k"}"#).0, 422);
    }

    #[test]
    fn bytes_and_headers_come_as_events_show_them() {
        let record = read(
            r#"{"key":null,"value_base64":"AP8=","partition":2,
                "headers":[["trace","x"],["trace",null],["bin",{"base64":"AAE="}]]}"#,
        );
        assert_eq!((record.key, record.partition), (None, Some(2)));
        assert_eq!(record.value.as_deref(), Some(&[0, 255][..]));
        assert_eq!(read(r#"{"key":{"base64":"AP8="},"value":1}"#).key, record.value);
        let headers = [("trace", Some(&b"x"[..])), ("trace", None), ("bin", Some(&[0, 1][..]))];
        assert_eq!(
            record.headers,
            headers.map(|(name, value)| (name.to_owned(), value.map(<[u8]>::to_vec)))
        );
    }

    #[test]
    fn headers_also_come_as_consume_prints_them() {
        let pairs = r#"{"value":1,"headers":[["a","x"],["b",null],["c",{"base64":"AAE="}]]}"#;
        let objects = r#"{"value":1,"headers":[{"key":{"base64":"YQ=="},"value":"x"},{"key":"b"},
            {"key":"c","value":{"base64":"AAE="}}]}"#;
        assert_eq!(read(objects), read(pairs));
    }

    #[test]
    fn refusals_name_what_is_wrong() {
        assert_eq!(refusal("{").0, 400);
        assert!(refusal(r#"{"value":1,"valeu":2}"#).1.contains("valeu"));
        assert!(refusal(r#"{"value":1,"partition":-1}"#).1.contains("partition -1"));
        assert!(refusal(r#"{"value_base64":"%"}"#).1.contains("value_base64"));
        assert!(refusal(r#"{"value":1,"value_base64":""}"#).1.contains("keep one"));
        assert!(
            refusal(r#"{"value":1,"headers":[["a",1]]}"#)
                .1
                .contains("header values")
        );
    }

    #[test]
    fn json_is_nested_127_levels_at_most() {
        let nested = |levels: usize| format!(r#"{{"value":{}{}}}"#, "[".repeat(levels), "]".repeat(levels));
        assert!(read(&nested(126)).value.is_some());
        assert!(refusal(&nested(127)).1.contains("127 levels"));
        // Brackets inside a string do not count as nesting.
        let text = format!(r#"{{"value":"\"{}"}}"#, "[".repeat(1000));
        assert!(read(&text).value.is_some());
    }
}
