//! Keys and values in the format of Schema Registry serializers. The first byte chooses the schema, and whether the
//! rest is a complete frame or only the part after the schema id.

use std::sync::LazyLock;
use tessaridb_registry::json::parse_lossy;
use tessaridb_registry::{Frame, Part, Schema, SchemaId, SchemaSource};

macro_rules! data {
    ($name:literal) => {
        include_str!(concat!("../../../connect/tests/registry/data/", $name))
    };
}

/// After this first byte, the input has the text of a Protobuf schema, a zero byte, and a payload.
const OWN_SCHEMA: u8 = 0x7f;

const LIST: &str = r#"{"type": "record", "name": "List", "fields": [{"name": "next", "type": ["null", "List"]}]}"#;
const EMPTY: &str = r#"{"type": "array", "items": {"type": "map", "values": "null"}}"#;
const TREE: &str = r##"{"additionalProperties": {"$ref": "#"}, "items": {"$ref": "#"}, "pattern": "^(a+)+$"}"##;

static SCHEMAS: LazyLock<Vec<Schema>> = LazyLock::new(|| {
    let customer = ("com.acme.Customer", data!("customer.avsc"));
    vec![
        compile("AVRO", data!("types.avsc"), Some(customer)),
        compile(
            "PROTOBUF",
            data!("types.proto"),
            Some(("customer.proto", data!("customer.proto"))),
        ),
        compile(
            "JSON",
            data!("types.schema.json"),
            Some(("customer.schema.json", data!("customer.schema.json"))),
        ),
        compile("AVRO", LIST, None),
        compile("AVRO", EMPTY, None),
        compile("JSON", TREE, None),
    ]
});

fn compile(kind: &str, text: &str, reference: Option<(&str, &str)>) -> Schema {
    let source = SchemaSource {
        kind: kind.into(),
        text: text.into(),
        references: reference
            .map(|(name, text)| (name.into(), text.into()))
            .into_iter()
            .collect(),
    };
    Schema::compile(SchemaId::Number(1), "", &source).expect("a valid schema")
}

pub(crate) fn run(data: &[u8]) {
    let Some((choice, bytes)) = data.split_first() else {
        return;
    };
    if *choice == OWN_SCHEMA {
        return decode_with_own_schema(bytes);
    }
    let frame = match choice & 0x80 {
        0 => frame_of(bytes),
        _ => match Frame::parse(Part::Value, bytes, &[]) {
            Ok(frame) => frame,
            Err(_) => return,
        },
    };
    decode(&SCHEMAS[usize::from(choice & 0x7f) % SCHEMAS.len()], &frame);
}

fn decode_with_own_schema(bytes: &[u8]) {
    let mut parts = bytes.splitn(2, |byte| *byte == 0);
    let source = SchemaSource {
        kind: "PROTOBUF".into(),
        text: String::from_utf8_lossy(parts.next().unwrap_or_default()).into_owned(),
        references: vec![("customer.proto".into(), data!("customer.proto").into())],
    };
    if let Ok(schema) = Schema::compile(SchemaId::Number(1), "", &source) {
        decode(&schema, &frame_of(parts.next().unwrap_or_default()));
    }
}

fn frame_of(payload: &[u8]) -> Frame<'_> {
    Frame {
        schema: SchemaId::Number(1),
        header_rest: None,
        payload,
    }
}

/// Decoded data is JSON that others can parse. A producer's JSON is passed on unchanged, even a number like `1e999`.
fn decode(schema: &Schema, frame: &Frame<'_>) {
    if let Ok(decoded) = schema.decode(frame) {
        parse_lossy(decoded.json.get()).expect("readable by others");
    }
}
