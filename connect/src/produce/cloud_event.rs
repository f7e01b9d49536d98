//! Converts CloudEvents 1.0 from HTTP requests into records, keeping their content mode (binary or structured).
//!
//! <https://github.com/cloudevents/spec/blob/v1.0.2/cloudevents/bindings/http-protocol-binding.md>,
//! <https://github.com/cloudevents/spec/blob/v1.0.2/cloudevents/bindings/kafka-protocol-binding.md>

use super::input::check_depth;
use super::{OutgoingRecord, PublishError};
use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use bytes::Bytes;
use percent_encoding::percent_decode;
use serde::Deserialize;
use tessaridb_registry::json::without_bom;

/// The attributes that every CloudEvent must have.
const REQUIRED: [&str; 4] = ["specversion", "id", "source", "type"];

#[derive(Deserialize)]
struct Structured {
    specversion: String,
    id: String,
    source: String,
    #[serde(rename = "type")]
    kind: String,
    partitionkey: Option<String>,
}

/// Whether a request carries an event in binary mode: attributes in headers, data in the body.
pub(super) fn is_binary(headers: &HeaderMap) -> bool {
    headers.contains_key("ce-specversion")
}

/// Converts an event in binary mode. Its attributes, which are HTTP headers, become record headers with the prefix
/// `ce_`.
pub(super) fn binary(headers: &HeaderMap, data: Bytes) -> Result<OutgoingRecord, PublishError> {
    let mut record = OutgoingRecord::default();
    for (name, value) in headers {
        let Some(attribute) = name.as_str().strip_prefix("ce-") else {
            continue;
        };
        if attribute == "datacontenttype" {
            return Err(PublishError::Syntax(format!(
                "{name} is not allowed: send Content-Type"
            )));
        }
        if headers.get_all(name).iter().count() > 1 {
            return Err(PublishError::Syntax(format!("{name} is repeated: send it once")));
        }
        let value = unquoted(value.as_bytes());
        let value = percent_decode(&value).decode_utf8();
        let value = value.map_err(|_| PublishError::Syntax(format!("{name} is not UTF-8")))?;
        if attribute == "partitionkey" {
            record.key = Some(Bytes::from(value.clone().into_owned()));
        }
        record
            .headers
            .push((format!("ce_{attribute}"), Some(value.into_owned().into_bytes())));
    }
    let given = |name: &str| record.headers.iter().find(|(n, _)| n.strip_prefix("ce_") == Some(name));
    check(REQUIRED.map(|name| {
        let value = given(name).and_then(|(_, value)| value.as_deref());
        String::from_utf8_lossy(value.unwrap_or_default()).into_owned()
    }))?;
    let content_type = headers.get(CONTENT_TYPE);
    if let Some(content_type) = content_type {
        record
            .headers
            .push(("content-type".into(), Some(content_type.as_bytes().to_vec())));
    }
    // An empty body without a content type is an event without data, so the record gets no value.
    record.value = (!data.is_empty() || content_type.is_some()).then_some(data);
    Ok(record)
}

/// Removes the quotes and backslashes of the quoted strings in a header's value (RFC 9110, section 5.6.4).
fn unquoted(value: &[u8]) -> Vec<u8> {
    let mut text = Vec::new();
    let mut is_quoted = false;
    let mut bytes = value.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_quoted = !is_quoted,
            b'\\' if is_quoted => text.extend(bytes.next()),
            _ => text.push(*byte),
        }
    }
    text
}

/// Converts an event in structured mode, which is one JSON document. The record's value is that document, without any
/// byte order mark.
pub(super) fn structured(json: Bytes) -> Result<OutgoingRecord, PublishError> {
    let json = json.slice_ref(without_bom(&json));
    check_depth(&json)?;
    let event: Structured =
        serde_json::from_slice(&json).map_err(|e| PublishError::Syntax(format!("not a CloudEvent: {e}")))?;
    check([event.specversion, event.id, event.source, event.kind])?;
    let content_type = b"application/cloudevents+json; charset=UTF-8".to_vec();
    Ok(OutgoingRecord {
        key: event.partitionkey.map(Bytes::from),
        value: Some(json),
        headers: vec![("content-type".into(), Some(content_type))],
        ..OutgoingRecord::default()
    })
}

/// Checks the values of the [`REQUIRED`] attributes.
fn check(values: [String; 4]) -> Result<(), PublishError> {
    for (name, value) in REQUIRED.into_iter().zip(values) {
        if value.is_empty() {
            return Err(PublishError::Invalid(format!("the CloudEvent has no {name}")));
        }
        if name == "specversion" && value != "1.0" {
            return Err(PublishError::Invalid(format!(
                "the CloudEvent has specversion {value}: use 1.0"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect()
    }

    #[test]
    fn binary_attributes_become_record_headers() {
        let mut given = vec![
            ("ce-specversion", "1.0"),
            ("ce-id", "1"),
            ("ce-source", "/shop"),
            ("ce-type", "order"),
            ("ce-subject", "Z%C3%BCrich%20%25"),
            ("ce-partitionkey", r#""acct\-17""#),
            ("content-type", "application/json"),
            ("authorization", "Bearer secret"),
        ];
        let record = binary(&headers(&given), Bytes::from_static(b"{}")).unwrap();
        assert_eq!(record.key.as_deref(), Some(&b"acct-17"[..]));
        assert_eq!(record.value.as_deref(), Some(&b"{}"[..]));
        let value = |name: &str| {
            let (_, value) = record.headers.iter().find(|(n, _)| n == name)?;
            String::from_utf8(value.clone()?).ok()
        };
        assert_eq!(value("ce_subject").as_deref(), Some("Zürich %"));
        assert_eq!(value("content-type").as_deref(), Some("application/json"));
        assert_eq!(record.headers.len(), 7, "{:?}", record.headers);

        for forbidden in [("ce-datacontenttype", "text/plain"), ("ce-id", "2")] {
            let headers = headers(&[&given[..], &[forbidden]].concat());
            assert_eq!(binary(&headers, Bytes::new()).unwrap_err().status(), 400);
        }
        given.retain(|(name, _)| *name != "ce-id");
        let refusal = binary(&headers(&given), Bytes::new()).unwrap_err();
        assert_eq!((refusal.status(), refusal.to_string().contains("no id")), (422, true));
    }

    #[test]
    fn published_json_may_follow_a_byte_order_mark() {
        let json = r#"{"specversion":"1.0","id":"1","source":"s","type":"t"}"#;
        let record = structured(format!("\u{feff}{json}").into()).unwrap();
        assert_eq!(record.value.unwrap(), json);
        let input = crate::produce::input::Input::parse(b"\xef\xbb\xbf{\"value\": 1}").unwrap();
        assert_eq!(input.record().unwrap().value.unwrap(), "1");
    }

    #[test]
    fn a_structured_event_is_written_as_it_is() {
        let json = r#"{"specversion":"1.0","id":"1","source":"s","type":"t","partitionkey":"k","data":{"n":1.10}}"#;
        let record = structured(Bytes::from(json)).unwrap();
        assert_eq!(record.key.as_deref(), Some(&b"k"[..]));
        assert_eq!(record.value.as_deref(), Some(json.as_bytes()));
        let old = json.replace("1.0", "0.3");
        assert_eq!(structured(Bytes::from(old)).unwrap_err().status(), 422);
        assert_eq!(structured(Bytes::from_static(b"[]")).unwrap_err().status(), 400);
    }
}
