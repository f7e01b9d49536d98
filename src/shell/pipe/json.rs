//! A record as a line of JSON. Bytes are a string if they are text, and otherwise `{"base64": ".."}`.

use base64::Engine;
use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use record::{CopiedRecord, HeaderView, RecordView};
use serde::de::{Error, IgnoredAny};
use serde::{Deserialize, Deserializer};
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

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonHeader {
    key: JsonBytes,
    value: Option<JsonBytes>,
}

struct JsonBytes(Vec<u8>);

impl<'de> Deserialize<'de> for JsonBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged, deny_unknown_fields)]
        #[serde(expecting = "a key or value must be a string, null, or an object with only the field base64")]
        enum Form {
            Text(String),
            Binary { base64: String },
        }
        match Form::deserialize(deserializer)? {
            Form::Text(text) => Ok(Self(text.into_bytes())),
            Form::Binary { base64 } => STANDARD
                .decode(base64)
                .map(Self)
                .map_err(|_| D::Error::custom("invalid base64")),
        }
    }
}

impl JsonRecord {
    pub(super) fn parse(line: &[u8]) -> Result<Self, String> {
        if !line.trim_ascii_start().starts_with(b"{") {
            return Err(r#"expected an object such as {"key": "c-17", "value": "text"}"#.to_owned());
        }
        let record: Self =
            serde_json::from_slice(line).map_err(|error| error.to_string().replace(" at line 1 ", " at "))?;
        match record.partition {
            Some(index) if index > i32::MAX as u32 => Err(format!("the partition {index} does not exist")),
            _ => Ok(record),
        }
    }

    /// Builds the record. A missing timestamp is taken from `defaults`.
    pub(super) fn record<'a>(&'a self, defaults: CopiedRecord<'a>) -> CopiedRecord<'a> {
        let bytes = |data: &'a Option<JsonBytes>| data.as_ref().map(|data| &data.0[..]);
        let headers = self.headers.iter().map(|header| HeaderView {
            key: &header.key.0,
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
pub(super) fn write(out: &mut impl Write, partition: u32, record: &RecordView<'_>) -> io::Result<()> {
    let RecordView { offset, timestamp, .. } = record;
    write!(
        out,
        r#"{{"partition":{partition},"offset":{offset},"timestamp":{timestamp},"#
    )?;
    write_pair(out, record.key, record.value)?;
    out.write_all(br#","headers":["#)?;
    for (index, header) in record.headers.enumerate() {
        out.write_all(if index == 0 { b"{" } else { b",{" })?;
        write_pair(out, Some(header.key), header.value)?;
        out.write_all(b"}")?;
    }
    out.write_all(b"]}")
}

fn write_pair(out: &mut impl Write, key: Option<&[u8]>, value: Option<&[u8]>) -> io::Result<()> {
    out.write_all(br#""key":"#)?;
    write_data(out, key)?;
    out.write_all(br#","value":"#)?;
    write_data(out, value)
}

fn write_data(out: &mut impl Write, data: Option<&[u8]>) -> io::Result<()> {
    let Some(bytes) = data else {
        return out.write_all(b"null");
    };
    // An escaped control character takes six bytes.
    let is_binary = |c: char| c.is_control() && !matches!(c, '\t' | '\n' | '\r');
    match str::from_utf8(bytes) {
        Ok(text) if !text.contains(is_binary) => Ok(serde_json::to_writer(Escaping(out), text)?),
        _ => write!(out, r#"{{"base64":"{}"}}"#, Base64Display::new(bytes, &STANDARD)),
    }
}
