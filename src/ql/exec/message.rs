//! Presents records as TessariQL messages: derives a message's value and key, and evaluates the conditions of WHERE.

use super::super::ast::Filter;
use super::super::json::{Document, TYPES_HEADER, escape_bytes};
use super::super::value::Value;
use super::OBJECT_BYTES;
use super::produce::encode;
use cluster::catalog::Topic;
use record::{BatchHeader, RecordView};

/// The bytes of memory that a message in a response takes beyond its content, for maps, field names and numbers. Each
/// of the message's headers counts this much again.
const OVERHEAD_BYTES: usize = 256;

/// The most memory that a message and its stored batch may take. The rest of a response's memory is for the script,
/// and for the batches that are read with this one.
pub(super) const MAX_MESSAGE_MEMORY: usize = connections::MAX_RESPONSE_MEMORY - (16 << 20);

/// Estimates the bytes that a record will take in the response, without copying the record.
pub(super) fn size(record: &RecordView<'_>) -> usize {
    let len = |part: Option<&[u8]>| part.map_or(0, <[u8]>::len);
    let headers = record
        .headers
        .map(|header| OVERHEAD_BYTES + header.key.len() + len(header.value));
    OVERHEAD_BYTES + len(record.key) + len(record.value) + headers.sum::<usize>()
}

/// Estimates the memory for a record's decoded value plus its text in the response, without decoding the record.
pub fn memory(record: &RecordView<'_>, header: &BatchHeader) -> usize {
    let escapes: usize = record.headers.map(|header| escape_bytes(header.key)).sum();
    let mut bytes = OBJECT_BYTES + 4 * size(record) + 2 * escapes;
    let mut in_string = false;
    let mut json = record
        .value
        .filter(|_| header.is_documents())
        .unwrap_or_default()
        .iter();
    while let Some(byte) = json.next() {
        match byte {
            b'\\' => drop(json.next()),
            b'"' => in_string = !in_string,
            b'{' if !in_string => bytes += OBJECT_BYTES,
            b'[' | b',' if !in_string => bytes += 2 * size_of::<Value>(),
            // DEL, and the first byte of a C1 control character. The response has six bytes for each.
            0x7f | 0xc2 => bytes += 4,
            _ => {}
        }
    }
    bytes
}

/// Converts a record to a TessariQL value. A record that TessariQL or a Redis client wrote yields its original value.
/// Any other record yields an object with `headers`, `key`, `timestamp` and `value`.
pub fn record_value(record: &RecordView<'_>, header: &BatchHeader) -> Value {
    if let Some(value) = document(record, header) {
        return value;
    }
    let bytes = |part: Option<&[u8]>| part.map_or(Value::Null, |part| Value::Bytes(part.to_vec().into()));
    let headers = record.headers.map(|header| {
        Value::object([
            ("key", String::from_utf8_lossy(header.key).into_owned().into()),
            ("value", bytes(header.value)),
        ])
    });
    Value::object([
        ("headers", Value::Array(headers.collect())),
        ("key", bytes(record.key)),
        ("timestamp", Value::from_millis(record.timestamp)),
        ("value", bytes(record.value)),
    ])
}

/// Decodes the value of a message that TessariQL or a Redis client wrote. `None` for any other message, or if the value
/// can't be decoded.
fn document(record: &RecordView<'_>, header: &BatchHeader) -> Option<Value> {
    let mut headers = record.headers;
    let types = headers.find(|one| one.key == TYPES_HEADER.as_bytes());
    let is_document = header.is_documents();
    is_document.then(|| Document::decode(record.value.unwrap_or_default(), types.and_then(|one| one.value)))?
}

/// Encodes a TessariQL value as a record key: bytes stay as they are, and other values become text. Returns `None` (no
/// key) for `NONE` and `NULL`.
pub(super) fn key_bytes(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::Bytes(bytes) => Some(bytes.to_vec()),
        value => value.placement_text().map(String::into_bytes),
    }
}

/// The key that the field `by` gives a message that TessariQL or a Redis client wrote. `None` for any other record.
pub fn field_key(record: &RecordView<'_>, header: &BatchHeader, by: &str) -> Option<Vec<u8>> {
    key_bytes(document(record, header)?.field(by))
}

/// The conditions of WHERE for the messages of a topic.
pub(super) struct MessageFilter {
    /// The keys of which a message must have one: the value as CREATE encodes it, and as PRODUCE does. `None` stands
    /// for no key.
    keys: Option<[Option<Vec<u8>>; 2]>,
    contains: Option<String>,
    /// The name of the topic's BY field.
    by: Option<String>,
}

impl MessageFilter {
    pub(super) fn new(filter: &Filter, topic: &Topic) -> Self {
        let forms = |key: &Value| {
            let mut unlimited = usize::MAX;
            [key_bytes(key), encode(key, &mut unlimited).unwrap_or_default()]
        };
        Self {
            keys: filter.key.as_ref().map(forms),
            contains: filter.contains.clone(),
            by: topic.by.clone(),
        }
    }

    /// The temporary memory that [`Self::matches`] needs for this record, in bytes.
    pub(super) fn memory(&self, record: &RecordView<'_>, header: &BatchHeader) -> usize {
        let value = record.value.unwrap_or_default();
        if self.keys.is_some() && header.is_documents() {
            memory(record, header)
        } else if self.contains.is_some() && value.contains(&b'\\') {
            3 * value.len()
        } else {
            0
        }
    }

    pub(super) fn matches(&self, record: &RecordView<'_>, header: &BatchHeader) -> bool {
        let value = record.value.unwrap_or_default();
        let key = || {
            let field = || field_key(record, header, self.by.as_ref()?);
            record.key.map(<[u8]>::to_vec).or_else(field)
        };
        self.contains.as_deref().is_none_or(|text| contains(value, text))
            && self.keys.as_ref().is_none_or(|keys| keys.contains(&key()))
    }
}

/// Whether `value` has this text: as it is stored, or once the escapes in its JSON strings are resolved.
fn contains(value: &[u8], text: &str) -> bool {
    let has_text = |bytes: &[u8]| bytes.utf8_chunks().any(|chunk| chunk.valid().contains(text));
    text.is_empty() || has_text(value) || value.contains(&b'\\') && has_text(&unescaped(value))
}

/// Resolves the escapes in the strings of `json`, up to the first string that is not valid.
fn unescaped(mut json: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(json.len());
    while let Some(start) = json.iter().position(|byte| *byte == b'"') {
        let mut strings = serde_json::Deserializer::from_slice(&json[start..]).into_iter::<String>();
        let Some(Ok(string)) = strings.next() else { break };
        plain.extend_from_slice(&json[..=start]);
        plain.extend_from_slice(string.as_bytes());
        plain.push(b'"');
        json = &json[start + strings.byte_offset()..];
    }
    plain.extend_from_slice(json);
    plain
}
