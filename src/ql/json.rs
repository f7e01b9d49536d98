//! Values as JSON, and the stored form of messages.
//!
//! JSON has fewer types than TessariQL. In responses, decimals, durations, datetimes and UUIDs become strings, bytes
//! become lowercase hex, and `NONE` is omitted. A stored message keeps its types beside the JSON, in
//! [`Document::types`]. So Kafka clients read plain JSON, and `READ FROM` returns the original values.

use super::lexer::decode_hex;
use super::value::{Object, Value, duration_text, parse_duration, parse_rfc3339, rfc3339};
use bytes::BufMut;
use data_encoding::HEXLOWER;
use serde::ser::{Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet};

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::None | Self::Null => serializer.serialize_unit(),
            Self::Bool(truth) => serializer.serialize_bool(*truth),
            Self::Int(number) => serializer.serialize_i64(*number),
            Self::Float(number) => serializer.serialize_f64(*number),
            Self::Decimal(number) => serializer.collect_str(number),
            Self::String(text) => serializer.serialize_str(text),
            Self::Bytes(bytes) => serializer.collect_str(&HEXLOWER.encode_display(bytes)),
            Self::Duration(duration) => serializer.serialize_str(&duration_text(*duration)),
            Self::Datetime(instant) => serializer.serialize_str(&rfc3339(*instant)),
            Self::Uuid(id) => serializer.collect_str(id),
            Self::Array(items) => serializer.collect_seq(items),
            Self::Object(fields) => serialize_object(fields, serializer),
        }
    }
}

/// Serializes an object without the fields that are `NONE`.
pub(super) fn serialize_object<S: Serializer>(fields: &Object, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(fields.iter().filter(|(_, value)| **value != Value::None))
}

/// The number of bytes by which `text` grows as a string in a JSON response. A control character takes six bytes.
pub(crate) fn escape_bytes(text: impl AsRef<[u8]>) -> usize {
    let added = |c: char| match c {
        '"' | '\\' | '\n' | '\r' | '\t' => 1,
        c if c.is_control() => 6 - c.len_utf8(),
        _ => 0,
    };
    if str::from_utf8(text.as_ref()).is_ok_and(|text| !terminal::contains(text, |c| added(c) > 0)) {
        return 0;
    }
    let chunks = text.as_ref().utf8_chunks();
    chunks.flat_map(|chunk| chunk.valid().chars()).map(added).sum()
}

/// The name of the record header that carries [`Document::types`].
pub const TYPES_HEADER: &str = "tessari.types";

/// The field paths in `Document::types` may together take this many times the size limit of the message's JSON. That is
/// ample, because a value's path is rarely more than twice as long as the value.
const TYPES_TO_JSON: usize = 8;

/// The stored form of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Document {
    /// The value as compact JSON, with fields sorted by name, or in the order of their `XADD`.
    pub json: Vec<u8>,
    /// Lists the values whose TessariQL type JSON can't express; `None` if there is nothing to list. This is a JSON
    /// object that maps each type (`decimal`, `bytes`, `duration`, `datetime`, `uuid`, `none`) to the paths of its
    /// values, as JSON Pointers (RFC 6901). The extra key `byte_names` lists the fields whose name is a byte string
    /// (see [`byte_name`]).
    pub types: Option<Vec<u8>>,
}

impl Document {
    /// Encodes an object as a stored message. `byte_names` lists the fields whose names come from [`byte_name`].
    ///
    /// Returns `None` if the JSON exceeds `limit` bytes. Also returns `None` if the field paths in `Document::types`
    /// together exceed `TYPES_TO_JSON` times `limit`, which can happen if many paths repeat the same long field name.
    pub fn encode(value: &Object, byte_names: &[String], limit: usize) -> Option<Self> {
        Self::encode_in_order(value, value.keys(), byte_names, limit)
    }

    /// Like [`Self::encode`], with the top-level fields in the order of `names`, which must list each of them once.
    pub fn encode_in_order<'n>(
        value: &Object,
        names: impl Iterator<Item = &'n String>,
        byte_names: &[String],
        limit: usize,
    ) -> Option<Self> {
        Self::paths_bytes(value, limit)?;
        let fields = names.filter_map(|name| value.get_key_value(name));
        let fields = fields.filter(|(_, value)| **value != Value::None);
        let mut json = Vec::new().limit(limit).writer();
        // Serializing fails only if the JSON exceeds `limit` bytes.
        serde_json::Serializer::new(&mut json).collect_map(fields).ok()?;
        let mut types = TypePaths {
            kinds: Kinds::new(),
            path: String::new(),
        };
        types.collect_fields(value);
        for name in byte_names {
            types.path = format!("/{name}");
            types.add(BYTE_NAMES);
        }
        let kinds = types.kinds;
        Some(Self {
            json: json.into_inner().into_inner(),
            types: (!kinds.is_empty()).then(|| serde_json::to_vec(&kinds).unwrap_or_default()),
        })
    }

    /// The bytes that the paths of a message's values take in [`Self::types`]. Each path repeats the names around its
    /// value, so they can far exceed the message. `None` if [`Self::encode`] refuses that many for this `limit`.
    pub(crate) fn paths_bytes(value: &Object, limit: usize) -> Option<usize> {
        Some(field_paths_bytes(value, 0)).filter(|bytes| *bytes <= limit.saturating_mul(TYPES_TO_JSON))
    }

    /// Decodes a stored message; `None` if it is not JSON. `types` gives the TessariQL types of values that JSON can't
    /// express. An entry of `types` that does not fit its value is ignored.
    pub fn decode(json: &[u8], types: Option<&[u8]>) -> Option<Value> {
        let mut value = from_json(json_tree::parse(json).ok()?);
        if let Some(kinds) = types.and_then(|types| serde_json::from_slice::<Kinds>(types).ok()) {
            for (kind, paths) in &kinds {
                for path in paths {
                    if let Some(found) = find(&mut value, path) {
                        restore(found, kind);
                    }
                }
            }
        }
        Some(value)
    }
}

type Kinds = BTreeMap<String, Vec<String>>;

const BYTES: &str = "bytes";
const BYTE_NAMES: &str = "byte_names";

/// The field name for a byte string that is not text: `0x` and lowercase hex.
pub fn byte_name(name: &[u8]) -> String {
    format!("0x{}", HEXLOWER.encode_display(name))
}

/// Says which top-level fields of a stored message hold byte strings, and which have a byte string as their name. In
/// the message's JSON, both appear as hex text.
#[derive(Debug, Default)]
pub struct ByteFields {
    values: BTreeSet<String>,
    names: BTreeSet<String>,
}

impl ByteFields {
    /// Parses `types`, which has the format of [`Document::types`]. If it is invalid, no field counts as a byte string.
    pub fn new(types: &[u8]) -> Self {
        let mut kinds = serde_json::from_slice::<Kinds>(types).unwrap_or_default();
        let mut fields = |kind: &str| {
            let paths = kinds.remove(kind).unwrap_or_default();
            let names = paths.iter().filter_map(|path| path.strip_prefix('/'));
            // Keep only top-level fields. A path with a further `/` points to a value that is nested inside a field.
            let names = names.filter(|name| !name.contains('/'));
            names.map(unescape).collect()
        };
        Self {
            values: fields(BYTES),
            names: fields(BYTE_NAMES),
        }
    }

    /// Decodes `text`, the JSON text of the field `name`, into its byte string. `None` if the field's value is ordinary
    /// text.
    pub fn value(&self, name: &str, text: &str) -> Option<Vec<u8>> {
        self.values.contains(name).then(|| decode_hex(text)).flatten()
    }

    /// Decodes a field name that stands for bytes, written as `0x` and hex digits. Returns `None` if the name is
    /// ordinary text.
    pub fn name(&self, name: &str) -> Option<Vec<u8>> {
        let digits = name.strip_prefix("0x").filter(|_| self.names.contains(name))?;
        decode_hex(digits)
    }
}

/// The bytes of the paths that [`TypePaths`] collects in `fields`, whose own path has `prefix` bytes.
fn field_paths_bytes(fields: &Object, prefix: usize) -> usize {
    let step = |name: &str| 1 + name.len() + name.matches(['~', '/']).count() + escape_bytes(name);
    let present = fields.iter().filter(|(_, value)| **value != Value::None);
    present
        .map(|(name, value)| paths_bytes(value, prefix + step(name)))
        .sum()
}

/// Like [`field_paths_bytes`], for any value.
fn paths_bytes(value: &Value, prefix: usize) -> usize {
    let step = |index: usize| 2 + index.max(1).ilog10() as usize;
    match value {
        Value::Null | Value::Bool(_) | Value::Int(_) | Value::Float(_) | Value::String(_) => 0,
        Value::Object(fields) => field_paths_bytes(fields, prefix),
        Value::Array(items) => (0..)
            .zip(items)
            .map(|(at, item)| paths_bytes(item, prefix + step(at)))
            .sum(),
        _ => prefix,
    }
}

/// Collects the paths of values whose type JSON lacks.
struct TypePaths {
    kinds: Kinds,
    /// The path of the current value.
    path: String,
}

impl TypePaths {
    fn add(&mut self, kind: &str) {
        self.kinds.entry(kind.to_owned()).or_default().push(self.path.clone());
    }

    fn collect_fields(&mut self, fields: &Object) {
        for (name, value) in fields.iter().filter(|(_, value)| **value != Value::None) {
            self.collect(&name.replace('~', "~0").replace('/', "~1"), value);
        }
    }

    /// Finds the values within `value` that have a type unknown to JSON, and records their paths. The path of `value`
    /// itself is `self.path` followed by `step`.
    fn collect(&mut self, step: &str, value: &Value) {
        let length = self.path.len();
        self.path.push('/');
        self.path.push_str(step);
        match value {
            Value::Null | Value::Bool(_) | Value::Int(_) | Value::Float(_) | Value::String(_) => {}
            Value::Decimal(_) => self.add("decimal"),
            Value::Bytes(_) => self.add(BYTES),
            Value::Duration(_) => self.add("duration"),
            Value::Datetime(_) => self.add("datetime"),
            Value::Uuid(_) => self.add("uuid"),
            Value::None => self.add("none"),
            Value::Object(fields) => self.collect_fields(fields),
            Value::Array(items) => {
                for (at, item) in items.iter().enumerate() {
                    self.collect(&at.to_string(), item);
                }
            }
        }
        self.path.truncate(length);
    }
}

fn from_json(json: serde_json::Value) -> Value {
    match json {
        serde_json::Value::Null => Value::Null,
        serde_json::Value::Bool(truth) => Value::Bool(truth),
        serde_json::Value::Number(number) => match number.as_i64() {
            Some(whole) => Value::Int(whole),
            None => Value::Float(number.as_f64().unwrap_or_default()),
        },
        serde_json::Value::String(text) => Value::String(text),
        serde_json::Value::Array(items) => Value::Array(items.into_iter().map(from_json).collect()),
        serde_json::Value::Object(fields) => {
            let fields = fields.into_iter().map(|(name, value)| (name, from_json(value)));
            Value::Object(fields.collect())
        }
    }
}

/// Unescapes one step of a JSON Pointer into a field name.
fn unescape(step: &str) -> String {
    step.replace("~1", "/").replace("~0", "~")
}

/// Resolves a JSON Pointer.
fn find<'v>(value: &'v mut Value, pointer: &str) -> Option<&'v mut Value> {
    let mut steps = pointer.strip_prefix('/')?.split('/');
    steps.try_fold(value, |within, step| match within {
        Value::Array(items) => items.get_mut(step.parse::<usize>().ok()?),
        Value::Object(fields) => fields.get_mut(&unescape(step)),
        _ => None,
    })
}

fn restore(value: &mut Value, kind: &str) {
    let restored = match (kind, &*value) {
        ("none", Value::Null) => Some(Value::None),
        ("decimal", Value::String(text)) => rust_decimal::Decimal::from_str_exact(text).ok().map(Value::Decimal),
        (BYTES, Value::String(text)) => decode_hex(text).map(|bytes| Value::Bytes(bytes.into())),
        ("duration", Value::String(text)) => parse_duration(text).map(Value::Duration),
        ("datetime", Value::String(text)) => parse_rfc3339(text).map(Value::Datetime),
        ("uuid", Value::String(text)) => text.parse().ok().map(Value::Uuid),
        _ => None,
    };
    if let Some(restored) = restored {
        *value = restored;
    }
}

#[cfg(test)]
mod tests {
    use super::super::parser::parse_literal;
    use super::*;

    fn object(source: &str) -> Object {
        match parse_literal(source).unwrap() {
            Value::Object(fields) => fields,
            other => panic!("{other} is no object"),
        }
    }

    #[test]
    fn plain_documents_are_compact_ordered_json_without_types() {
        let document = Document::encode(&object("{ total: 19.99, customer: 'c-42' }"), &[], 33).unwrap();
        assert_eq!(document.json, br#"{"customer":"c-42","total":19.99}"#);
        assert_eq!(document.types, None);
    }

    #[test]
    fn nothing_is_encoded_beyond_the_limit() {
        let small = object("{ total: 19.99, customer: 'c-42' }");
        assert_eq!(Document::encode(&small, &[], 32), None);
        let nuls = Object::from([("a".to_owned(), Value::String("\0".repeat(10_000)))]);
        assert_eq!(Document::encode(&nuls, &[], 10_000), None);
        let mut within = Vec::new().limit(10_000).writer();
        assert!(serde_json::to_writer(&mut within, &nuls).is_err());
        let out = within.into_inner().into_inner();
        assert!(out.len() <= 10_000 && out.capacity() < 20_000);
        // The type paths are too large if one long name is the prefix of many paths.
        let places = (0..1000)
            .map(|n| (n.to_string(), Value::Bytes(vec![].into())))
            .collect();
        let long = Object::from([("x".repeat(10_000), Value::Object(places))]);
        assert_eq!(Document::encode(&long, &[], 100_000), None);
        assert!(Document::encode(&long, &[], 2_000_000).is_some());
    }

    #[test]
    fn types_that_json_lacks_are_restored() {
        let source = object(
            "{ a: dec 12.340, b: 0x00ff, c: 1h30m, d: datetime '2026-10-22T11:45:47.225Z',
               e: uuid '9f2c4e1a-70bb-43d5-a1c6-e2f480937d55', f: [NONE, { 'x/y~z': 0x01 }], g: NONE, h: \
               1.0, i: NULL }",
        );
        let document = Document::encode(&source, &[], 1000).unwrap();
        assert_eq!(
            String::from_utf8(document.json.clone()).unwrap(),
            r#"{"a":"12.340","b":"00ff","c":"1h30m","d":"2026-10-22T11:45:47.225Z","e":"9f2c4e1a-70bb-43d5-a1c6-e2f480937d55","f":[null,{"x/y~z":"01"}],"h":1.0,"i":null}"#
        );
        let mut expected = source;
        expected.remove("g");
        let back = Document::decode(&document.json, document.types.as_deref());
        assert_eq!(back, Some(Value::Object(expected)));
    }

    #[test]
    fn the_header_of_types_has_its_released_form() {
        let source = object(
            "{ a: dec 1.0, b: 0x00, c: 1h, d: datetime '2026-10-22T11:45:47Z',
               e: uuid '9f2c4e1a-70bb-43d5-a1c6-e2f480937d55', 'x/y~z': [NONE] }",
        );
        let types = Document::encode(&source, &[byte_name(b"\xff")], 1000).unwrap().types;
        let released = concat!(
            r#"{"byte_names":["/0xff"],"bytes":["/b"],"datetime":["/d"],"decimal":["/a"],"duration":["/c"],"#,
            r#""none":["/x~1y~0z/0"],"uuid":["/e"]}"#,
        );
        assert_eq!(String::from_utf8(types.unwrap()).unwrap(), released);
        assert_eq!(TYPES_HEADER, "tessari.types");
    }

    #[test]
    fn fields_of_bytes_are_found_by_name() {
        let mut source = object("{ 'a/b~': 0x00ff, text: '00ff', deep: { x: 0x01 } }");
        let name = byte_name(b"\xff\x00");
        source.insert(name.clone(), Value::from("v"));
        source.insert("0xaa".to_owned(), Value::from("text"));
        let document = Document::encode(&source, std::slice::from_ref(&name), 1000).unwrap();
        let fields = ByteFields::new(document.types.as_deref().unwrap());
        assert_eq!(fields.value("a/b~", "00ff"), Some(vec![0, 0xff]));
        assert_eq!(fields.value("text", "00ff"), None);
        assert_eq!(fields.value("deep", "{}"), None);
        assert_eq!(fields.name(&name), Some(vec![0xff, 0]));
        assert_eq!(fields.name("0xaa"), None);
        // Readers that don't know this type keep the value unchanged.
        let back = Document::decode(&document.json, document.types.as_deref());
        assert_eq!(back, Some(Value::Object(source)));
        let none = ByteFields::new(b"[");
        assert_eq!((none.value("a", "00"), none.name(&name)), (None, None));
    }

    #[test]
    fn json_within_a_string_is_never_parsed() {
        let source = object("{ '$serde_json::private::RawValue': '[1]' }");
        let document = Document::encode(&source, &[], 1000).unwrap();
        assert_eq!(Document::decode(&document.json, None), Some(Value::Object(source)));
    }

    #[test]
    fn types_that_do_not_fit_change_nothing() {
        let plain = Document::decode(br#"{"a":"x","b":[1]}"#, None);
        for types in [
            r#"{"bytes":["/a","/b/0","/b/9","/c","","/b/-","nope"]}"#,
            r#"{"unknown":["/a"]}"#,
            "[]",
            "{",
        ] {
            assert_eq!(
                Document::decode(br#"{"a":"x","b":[1]}"#, Some(types.as_bytes())),
                plain,
                "{types}"
            );
        }
        assert_eq!(Document::decode(b"\xff", None), None);
    }
}
