//! A record as a line of JSON. Bytes are a string if they are text, and otherwise `{"base64": ".."}`.

use super::decode::Lines;
use super::output::Field;
use base64::Engine;
use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use record::{CopiedRecord, HeaderView, RecordView};
use serde::de::{Error, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use std::io::{self, Write};
use terminal::Escaping;

/// A parsed line. Unknown fields are refused, because their data would be lost.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct JsonRecord {
    key: Option<JsonBytes>,
    /// Required, so that a forgotten value does not delete a key.
    #[serde(deserialize_with = "Option::deserialize")]
    value: Option<JsonBytes>,
    #[serde(default)]
    headers: Vec<JsonHeader>,
    timestamp: Option<i64>,
    pub(super) partition: Option<u32>,
    #[serde(default, rename = "offset")]
    _offset: IgnoredAny,
}

/// An object, or a pair as `tessaridb connect` has it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonHeader {
    key: JsonBytes,
    value: Option<JsonBytes>,
}

struct JsonBytes {
    bytes: Vec<u8>,
    /// Whether the bytes are the text of a JSON value that is neither a string nor Base64.
    is_json: bool,
}

impl<'de> Deserialize<'de> for JsonBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Binary {
            base64: String,
        }
        let json = <&RawValue>::deserialize(deserializer)?.get();
        let decoded = if json.starts_with('"') {
            let text = serde_json::from_str::<String>(json);
            Some(
                text.map_err(|_| D::Error::custom("a string has an invalid escape"))?
                    .into_bytes(),
            )
        } else if json.starts_with('{')
            && let Ok(Binary { base64 }) = serde_json::from_str(json)
        {
            Some(
                STANDARD
                    .decode(base64)
                    .map_err(|_| D::Error::custom("invalid base64"))?,
            )
        } else {
            None
        };
        Ok(Self {
            is_json: decoded.is_none(),
            bytes: decoded.unwrap_or_else(|| json.into()),
        })
    }
}

impl JsonRecord {
    pub(super) fn parse(line: &[u8]) -> Result<Self, String> {
        if !line.trim_ascii_start().starts_with(b"{") {
            return Err(r#"expected an object such as {"key": "c-17", "value": "text"}"#.to_owned());
        }
        let record: Self =
            serde_json::from_slice(line).map_err(|error| error.to_string().replace(" at line 1 ", " at "))?;
        let has_json = |one: &JsonHeader| one.key.is_json || one.value.as_ref().is_some_and(|value| value.is_json);
        if record.headers.iter().any(has_json) {
            return Err("a header must have a string, null, or an object with only the field base64".to_owned());
        }
        match record.partition {
            Some(index) if index > i32::MAX as u32 => Err(format!("the partition {index} does not exist")),
            _ => Ok(record),
        }
    }

    /// Builds the record. A missing timestamp is taken from `defaults`.
    pub(super) fn record<'a>(&'a self, defaults: CopiedRecord<'a>) -> CopiedRecord<'a> {
        let bytes = |data: &'a Option<JsonBytes>| data.as_ref().map(|data| &data.bytes[..]);
        let headers = self.headers.iter().map(|header| HeaderView {
            key: &header.key.bytes,
            value: bytes(&header.value),
        });
        CopiedRecord {
            timestamp: self.timestamp.unwrap_or(defaults.timestamp),
            key: bytes(&self.key),
            value: bytes(&self.value),
            headers: headers.collect(),
            ..defaults
        }
    }
}

/// Writes a record, without a line feed.
pub(super) fn write(out: &mut Lines, partition: u32, record: &RecordView<'_>) -> io::Result<()> {
    let RecordView { offset, timestamp, .. } = record;
    write!(
        out,
        r#"{{"partition":{partition},"offset":{offset},"timestamp":{timestamp},"#
    )?;
    for (name, field, data) in [
        (r#""key":"#, Field::Key, record.key),
        (r#","value":"#, Field::Value, record.value),
    ] {
        out.write_all(name.as_bytes())?;
        if !out.add_encoded(field, partition, record) {
            write_data(out, data)?;
        }
    }
    out.write_all(br#","headers":["#)?;
    for (index, header) in record.headers.enumerate() {
        out.write_all(if index == 0 { br#"{"key":"# } else { br#",{"key":"# })?;
        write_data(out, Some(header.key))?;
        out.write_all(br#","value":"#)?;
        write_data(out, header.value)?;
        out.write_all(b"}")?;
    }
    out.write_all(b"]}")
}

fn write_data(out: &mut impl Write, data: Option<&[u8]>) -> io::Result<()> {
    let Some(bytes) = data else {
        return out.write_all(b"null");
    };
    // An escaped control character takes six bytes.
    let is_binary = |c: char| c.is_control() && !matches!(c, '\t' | '\n' | '\r');
    match str::from_utf8(bytes) {
        Ok(text) if !terminal::contains(text, is_binary) => Ok(serde_json::to_writer(Escaping(out), text)?),
        _ => write!(out, r#"{{"base64":"{}"}}"#, Base64Display::new(bytes, &STANDARD)),
    }
}
