//! Converts stored records to stream entries.
//!
//! | record value | fields of the entry |
//! |---|---|
//! | a JSON object, as from XADD and CREATE | those of the object: strings and bytes without quotes, the rest as JSON text |
//! | anything else | `value` with the bytes; no field if the value is null |
//!
//! Records from Kafka clients add `kafka.key`, if there is a key, and `kafka.header.NAME` for each header with a value.

use super::reply::{array, bulk};
use ql::json::{ByteFields, TYPES_HEADER};
use record::RecordView;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, Visitor};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;

/// The maximum number of fields in a Redis entry. A JSON object with more fields is returned whole, in the single field
/// `value`.
const MAX_FIELDS: usize = 65_536;

/// An upper bound on the bytes that the protocol adds to a field's name and value, or to an entry's id.
const FRAMING_BYTES: usize = 48;

/// The most headers that an entry lists. A batch can hold 60 million empty headers, whose fields would take gigabytes.
const MAX_HEADERS: usize = 1 << 20;

/// The fields of a JSON object in order, including repeated ones.
struct Fields<'a>(Vec<(Name<'a>, &'a RawValue)>);

/// A name without escapes is not copied.
#[derive(serde::Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de: 'a, 'a> Deserialize<'de> for Fields<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct InOrder;
        impl<'de> Visitor<'de> for InOrder {
            type Value = Vec<(Name<'de>, &'de RawValue)>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut fields = Vec::new();
                while let Some(field) = map.next_entry()? {
                    if fields.len() == MAX_FIELDS {
                        return Err(A::Error::custom("too many fields"));
                    }
                    fields.push(field);
                }
                Ok(fields)
            }
        }
        deserializer.deserialize_map(InOrder).map(Self)
    }
}

/// The text of a value: a string without its quotes, anything else as JSON.
fn text(value: &RawValue) -> Cow<'_, str> {
    let raw = value.get();
    let inner = raw.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    match inner {
        None => raw.into(),
        Some(plain) if !plain.contains('\\') => plain.into(),
        // An invalid escape, such as half a surrogate pair, stays as it is.
        Some(_) => serde_json::from_str::<String>(raw).map_or_else(|_| raw.into(), Into::into),
    }
}

/// An upper bound on the bytes that [`write()`] adds for a record.
pub(crate) fn max_size(record: &RecordView<'_>) -> usize {
    let value = record.value.unwrap_or_default();
    let colons = value.iter().filter(|byte| **byte == b':');
    let fields = if value.trim_ascii_start().starts_with(b"{") {
        colons.count().min(MAX_FIELDS)
    } else {
        0
    };
    let headers = record
        .headers
        .take(MAX_HEADERS)
        .filter_map(|header| Some(FRAMING_BYTES + header.key.len() + header.value?.len()));
    // The id, the array headers, the key, a plain value and the count of omitted headers each need framing, too.
    (fields + 5) * FRAMING_BYTES + value.len() + record.key.map_or(0, <[u8]>::len) + headers.sum::<usize>()
}

/// Writes a record as a stream entry. The caller sets `documents` if TessariQL or XADD appended the record. The entry
/// then omits the record's key and the header `TYPES_HEADER`.
pub(crate) fn write(record: &RecordView<'_>, documents: bool, id: &str, out: &mut Vec<u8>) {
    let object = record
        .value
        .and_then(|value| serde_json::from_slice::<Fields<'_>>(value).ok());
    let is_types = |name: &[u8]| documents && name == TYPES_HEADER.as_bytes();
    let headers = || {
        let headers = record.headers.take(MAX_HEADERS).filter(|header| !is_types(header.key));
        headers.filter_map(|header| Some((header.key, header.value?)))
    };
    let types = record
        .headers
        .filter(|header| is_types(header.key))
        .find_map(|header| header.value);
    let bytes = types.map(ByteFields::new).unwrap_or_default();
    let own = match &object {
        Some(Fields(fields)) => fields.len(),
        None => usize::from(record.value.is_some()),
    };
    // If TessariQL or XADD appended the record, its key only repeats one of its fields, so the key is left out.
    let key = record.key.filter(|_| !documents);
    let omitted = record.headers.len().saturating_sub(MAX_HEADERS);
    array(out, 2);
    bulk(out, id.as_bytes());
    array(
        out,
        2 * (own + usize::from(key.is_some()) + headers().count() + usize::from(omitted > 0)),
    );
    match (&object, record.value) {
        (Some(Fields(fields)), _) => {
            for (Name(name), value) in fields {
                let value = text(value);
                let own_name = bytes.name(name);
                let own_value = bytes.value(name, &value);
                bulk(out, own_name.as_deref().unwrap_or(name.as_bytes()));
                bulk(out, own_value.as_deref().unwrap_or(value.as_bytes()));
            }
        }
        (None, Some(value)) => {
            bulk(out, b"value");
            bulk(out, value);
        }
        (None, None) => {}
    }
    if let Some(key) = key {
        bulk(out, b"kafka.key");
        bulk(out, key);
    }
    for (name, value) in headers() {
        bulk(out, &[b"kafka.header.", name].concat());
        bulk(out, value);
    }
    if omitted > 0 {
        bulk(out, b"kafka.omitted_headers");
        bulk(out, omitted.to_string().as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use record::{BatchBuilder, NewRecord, RecordReader};

    /// The fields of the entry for a record.
    fn entry(record: NewRecord<'_>, documents: bool) -> Vec<String> {
        let mut builder = BatchBuilder::new();
        builder.push(record).unwrap();
        let batch = builder.build().unwrap();
        let mut reader = RecordReader::new(&batch, 1 << 20).unwrap();
        let mut out = Vec::new();
        write(&reader.next().unwrap().unwrap(), documents, "1-0", &mut out);
        let text = String::from_utf8(out).unwrap();
        let parts: Vec<&str> = text.split("\r\n").collect();
        assert_eq!(parts[..3], ["*2", "$3", "1-0"], "{text:?}");
        let fields: Vec<String> = parts[4..]
            .chunks(2)
            .filter(|pair| pair.len() == 2)
            .map(|pair| {
                assert_eq!(pair[0], format!("${}", pair[1].len()), "{text:?}");
                pair[1].to_owned()
            })
            .collect();
        assert_eq!(parts[3], format!("*{}", fields.len()), "{text:?}");
        fields
    }

    fn value(json: &str) -> NewRecord<'_> {
        NewRecord {
            value: Some(json.as_bytes()),
            ..NewRecord::default()
        }
    }

    #[test]
    fn the_fields_of_an_object_keep_order_digits_and_nesting() {
        let json = r#"{"z":"a\u00e9\n","n":1.10,"big":123456789012345678901234567890,"o":{"a": [1, "x"]},"t":true,"u":null,"z":""}"#;
        assert_eq!(
            entry(value(json), true),
            [
                "z",
                "aé\n",
                "n",
                "1.10",
                "big",
                "123456789012345678901234567890",
                "o",
                r#"{"a": [1, "x"]}"#,
                "t",
                "true",
                "u",
                "null",
                "z",
                ""
            ]
        );
        assert_eq!(entry(value("{}"), true), [""; 0]);
        assert_eq!(entry(value(r#"{"half":"\ud800"}"#), false), ["half", r#""\ud800""#]);
    }

    #[test]
    fn bytes_come_back_as_they_were() {
        let json = r#"{"0x61":"x","a":"62","c":"64"}"#;
        let record = || NewRecord {
            headers: &[(TYPES_HEADER, Some(br#"{"byte_names":["/0x61"],"bytes":["/a"]}"#))],
            ..value(json)
        };
        assert_eq!(entry(record(), true), ["a", "x", "a", "b", "c", "64"]);
        // The types header is ignored in a record from a Kafka client, where it does not describe the value.
        assert_eq!(entry(record(), false)[..2], ["0x61", "x"]);
    }

    #[test]
    fn what_is_no_object_is_a_value() {
        for json in ["120.00", "[1]", "\"x\"", "{\"a\":1} x", "{", ""] {
            assert_eq!(entry(value(json), false), ["value", json]);
        }
        assert_eq!(entry(NewRecord::default(), false), [""; 0]);
        let many = (0..=MAX_FIELDS).map(|n| format!("\"{n}\":0")).collect::<Vec<_>>();
        let json = format!("{{{}}}", many.join(","));
        assert_eq!(entry(value(&json), false), ["value", &json]);
    }

    #[test]
    fn keys_and_headers_of_kafka_clients_follow() {
        let record = NewRecord {
            key: Some(b"c-17"),
            headers: &[("source", Some(b"web")), ("none", None), (TYPES_HEADER, Some(b"{}"))],
            ..value(r#"{"key":"own"}"#)
        };
        let rest = ["key", "own", "kafka.key", "c-17", "kafka.header.source", "web"];
        assert_eq!(entry(record, true), ["key", "own", "kafka.header.source", "web"]);
        let types = ["kafka.header.tessari.types", "{}"];
        assert_eq!(
            entry(record, false),
            [&rest[..], &types].concat(),
            "another's header of that name"
        );
    }
}
