//! What holds for any schema and any bytes.

use crate::poison::{compile, long, payload};
use crate::tree;
use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::{Map, Value, json};
use std::sync::LazyLock;
use tessaridb_registry::Part;
use tessaridb_registry::{Frame, Schema};

/// A value with its Avro schema, its binary form and the JSON it stands for.
#[derive(Debug, Clone)]
struct Sample {
    schema: Value,
    bytes: Vec<u8>,
    json: Value,
}

fn sample(schema: &str, bytes: Vec<u8>, json: impl Into<Value>) -> Sample {
    Sample {
        schema: schema.into(),
        bytes,
        json: json.into(),
    }
}

fn samples() -> impl Strategy<Value = Sample> {
    let leaf = prop_oneof![
        Just(sample("null", vec![], Value::Null)),
        any::<bool>().prop_map(|v| sample("boolean", vec![v.into()], v)),
        any::<i64>().prop_map(|v| sample("long", long(v), v)),
        any::<i32>().prop_map(|v| sample("int", long(v.into()), v)),
        (-1e300..1e300).prop_map(|v: f64| sample("double", v.to_le_bytes().into(), v)),
        ".{0,9}".prop_map(|v| sample("string", [long(v.len() as i64), v.clone().into()].concat(), v)),
    ];
    leaf.prop_recursive(5, 60, 6, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..6).prop_map(record),
            (vec(inner.clone(), 0..6), any::<bool>()).prop_map(|(items, sized)| array(items, sized)),
            vec(inner, 0..6).prop_map(map),
        ]
    })
}

fn record(fields: Vec<Sample>) -> Sample {
    let named = |i: usize| format!("f{i}");
    let schemas = fields
        .iter()
        .enumerate()
        .map(|(i, f)| json!({"name": named(i), "type": f.schema}));
    Sample {
        schema: json!({"type": "record", "name": "R", "fields": schemas.collect::<Value>()}),
        bytes: fields.iter().flat_map(|f| f.bytes.clone()).collect(),
        json: fields
            .into_iter()
            .enumerate()
            .map(|(i, f)| (named(i), f.json))
            .collect::<Map<_, _>>()
            .into(),
    }
}

/// Each item as its own branch of a union, so that one array holds any types. Returns the union, and the binary form
/// and JSON of each item.
fn branches(items: Vec<Sample>) -> (Value, Vec<Vec<u8>>, Vec<Value>) {
    let is_choice = items.iter().filter(|item| item.schema != "null").count() > 1;
    let mut union = Vec::new();
    let mut encoded = Vec::new();
    let mut values = Vec::new();
    for (i, Sample { schema, bytes, json }) in items.into_iter().enumerate() {
        let name = [&schema["name"], &schema["type"], &schema]
            .into_iter()
            .find_map(Value::as_str);
        let name = name.filter(|name| is_choice && *name != "null");
        values.push(name.map_or_else(|| json.clone(), |name| json!({name: json})));
        encoded.push([long(i as i64), bytes].concat());
        union.push(schema);
    }
    (union.into(), encoded, values)
}

fn array(items: Vec<Sample>, sized: bool) -> Sample {
    let (union, encoded, items) = branches(items);
    let content = encoded.concat();
    let count = items.len() as i64;
    let bytes = match (count, sized) {
        (0, _) => long(0),
        (_, true) => [long(-count), long(content.len() as i64), content, long(0)].concat(),
        (_, false) => [long(count), content, long(0)].concat(),
    };
    Sample {
        schema: json!({"type": "array", "items": union}),
        bytes,
        json: items.into(),
    }
}

fn map(values: Vec<Sample>) -> Sample {
    let (union, encoded, values) = branches(values);
    let key = |i: usize| format!("k{i}");
    // A block for each entry.
    let blocks = encoded
        .iter()
        .enumerate()
        .map(|(i, value)| [long(1), long(2), key(i).into(), value.clone()].concat());
    Sample {
        schema: json!({"type": "map", "values": union}),
        bytes: blocks.chain([long(0)]).flatten().collect(),
        json: values
            .into_iter()
            .enumerate()
            .map(|(i, v)| (key(i), v))
            .collect::<Map<_, _>>()
            .into(),
    }
}

/// A schema of each type that can hold itself.
static KNOWN: LazyLock<[Schema; 3]> = LazyLock::new(|| {
    [
        compile(
            "AVRO",
            r#"{"type": "record", "name": "L", "fields": [{"name": "next", "type": ["null", "L", "string"]}]}"#,
        ),
        compile(
            "PROTOBUF",
            "syntax = \"proto3\"; message M { map<string, M> m = 1; repeated int64 n = 2; string s = 3; }",
        ),
        compile("JSON", r##"{"items": {"$ref": "#"}}"##),
    ]
});

proptest! {
    #[test]
    fn any_avro_value_decodes_whole_or_not_at_all(sample in samples()) {
        let schema = compile("AVRO", &sample.schema.to_string());
        let decoded = schema.decode(&payload(&sample.bytes)).unwrap();
        prop_assert_eq!(tree(&decoded), sample.json);
        for end in 0..sample.bytes.len() {
            prop_assert!(schema.decode(&payload(&sample.bytes[..end])).is_err(), "cut at {}", end);
        }
        prop_assert!(schema.decode(&payload(&[&sample.bytes[..], &[0]].concat())).is_err());
    }

    #[test]
    fn any_bytes_and_headers_decode_or_are_refused(
        mut bytes in vec(any::<u8>(), 0..80),
        header in proptest::option::of(vec(any::<u8>(), 0..30)),
        magic in 0..3u8,
    ) {
        if let Some(first) = bytes.first_mut() {
            *first = magic;
        }
        let headers = [("__key_schema_id".to_owned(), header)];
        for part in [Part::Key, Part::Value] {
            if let Ok(frame) = Frame::parse(part, &bytes, &headers) {
                for schema in &*KNOWN {
                    let _ = schema.decode(&frame);
                }
            }
        }
        for schema in &*KNOWN {
            let _ = schema.decode(&payload(&bytes));
        }
    }
}
