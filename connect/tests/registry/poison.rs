//! Records that cannot be decoded, or are made to do harm. Each must end as the record's fault, quickly and in little
//! memory.

use crate::{client, decode, record_fault, registry_fault};
use harness::allocation;
use harness::registry::RegistryServer;
use prost::encoding::encode_varint;
use tessaridb_registry::Part;
use tessaridb_registry::{Frame, Schema, SchemaId, SchemaSource};

pub(crate) fn compile(kind: &str, text: &str) -> Schema {
    let source = SchemaSource {
        kind: kind.into(),
        text: text.into(),
        references: Vec::new(),
    };
    Schema::compile(SchemaId::Number(1), "", &source).expect("a schema")
}

pub(crate) fn payload(payload: &[u8]) -> Frame<'_> {
    Frame {
        schema: SchemaId::Number(1),
        header_rest: None,
        payload,
    }
}

/// A zigzag varint.
pub(crate) fn long(value: i64) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_varint(((value << 1) ^ (value >> 63)) as u64, &mut bytes);
    bytes
}

#[tokio::test]
async fn records_that_name_no_schema_are_at_fault() {
    let server = RegistryServer::start().await;
    server.register("t-value", "AVRO", "\"long\"", &[]);
    let registry = client(&server);
    for (bytes, part) in [
        (&b"{}"[..], "first byte 0x7b"),
        (&[0, 0], "too short"),
        (&[0, 0, 0, 0, 9, 1], "does not know it"),
        (&[1; 20], "does not know it"),
        (&[3, 0, 1, 2, 3, 4], "AWS Glue"),
    ] {
        let error = record_fault(registry.decode("t", Part::Value, bytes, &[]).await);
        assert!(error.contains(part), "{bytes:?}: {error}");
    }
    let id = server.register("s", "PROTOBUF", "syntax = \"proto3\"; message M {}", &[]);
    let error = record_fault(decode(&registry, id, &[2, 2]).await);
    assert!(error.contains("no message at index [1]"), "{error}");
}

#[tokio::test]
async fn references_to_hosts_and_files_are_not_followed() {
    let server = RegistryServer::start().await;
    let inside = RegistryServer::start().await;
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("s.json"), "false").unwrap();
    std::fs::write(directory.path().join("s.proto"), "message S {}").unwrap();
    let registry = client(&server);
    for target in [
        inside.url() + "/s.json",
        format!("file://{}/s.json", directory.path().display()),
        "other.json".into(),
    ] {
        for text in [
            format!(r#"{{"$ref": "{target}"}}"#),
            format!(r#"{{"properties": {{"a": {{"$ref": "{target}#/x"}}}}}}"#),
        ] {
            let id = server.register("s", "JSON", &text, &[]);
            // The file would refuse each record.
            decode(&registry, id, b"{}").await.unwrap();
        }
    }
    let import = format!(
        "syntax = \"proto3\"; import \"{}/s.proto\"; message M {{ S s = 1; }}",
        directory.path().display()
    );
    let id = server.register("s", "PROTOBUF", &import, &[]);
    registry_fault(decode(&registry, id, &[0]).await);
    assert!(inside.requests().is_empty());
}

#[test]
fn a_small_avro_record_that_claims_much_gets_no_memory_for_it() {
    let claim = long(600 << 20);
    for (schema, bytes) in [
        (
            r#"{"type": "array", "items": "string"}"#,
            [long(1), claim.clone()].concat(),
        ),
        (r#"{"type": "array", "items": "long"}"#, claim.clone()),
        (r#"{"type": "map", "values": "long"}"#, claim.clone()),
        (r#"{"type": "fixed", "name": "F", "size": 629145600}"#, vec![1]),
        ("\"string\"", claim.clone()),
    ] {
        let schema = compile("AVRO", schema);
        let peak = allocation::peak(|| assert!(schema.decode(&payload(&bytes)).is_err()));
        assert!(peak < 4096, "{peak} bytes");
    }
    // Items that take no bytes: the claim is true, and still too much.
    let schema = compile("AVRO", r#"{"type": "array", "items": "null"}"#);
    let bytes = [claim, long(0)].concat();
    let peak = allocation::peak(|| assert!(schema.decode(&payload(&bytes)).unwrap_err().contains("more than 1 MiB")));
    assert!(peak < 4 << 20, "{peak} bytes");
}

#[test]
fn recursion_ends_before_the_stack_does() {
    let list = compile(
        "AVRO",
        r#"{"type": "record", "name": "L", "fields": [{"name": "next", "type": ["null", "L"]}]}"#,
    );
    assert!(list.decode(&payload(&[2; 1 << 20])).unwrap_err().contains("100 levels"));
    let endless = compile(
        "AVRO",
        r#"{"type": "record", "name": "L", "fields": [{"name": "next", "type": "L"}]}"#,
    );
    assert!(endless.decode(&payload(&[])).unwrap_err().contains("100 levels"));

    let json = compile(
        "JSON",
        r##"{"additionalProperties": {"$ref": "#"}, "items": {"$ref": "#"}}"##,
    );
    assert!(
        json.decode(&payload(&[b'['; 1 << 20]))
            .unwrap_err()
            .contains("127 levels")
    );
    let deep = [vec![b'['; 120], vec![b']'; 120]].concat();
    json.decode(&payload(&deep)).unwrap();

    let protobuf = "syntax = \"proto3\"; import \"google/protobuf/any.proto\"; message M { M m = 1; \
        google.protobuf.Any any = 2; }";
    let protobuf = compile("PROTOBUF", protobuf);
    let nested = |levels: usize, wrap: &dyn Fn(Vec<u8>) -> Vec<u8>| {
        let bytes = (0..levels).fold(Vec::new(), |inner, _| wrap(inner));
        [vec![0], bytes].concat()
    };
    let field = |number: u8, content: &[u8]| {
        let mut bytes = vec![number << 3 | 2];
        encode_varint(content.len() as u64, &mut bytes);
        [&bytes, content].concat()
    };
    let in_itself = |inner: Vec<u8>| field(1, &inner);
    protobuf.decode(&payload(&nested(50, &in_itself))).unwrap();
    protobuf.decode(&payload(&nested(5_000, &in_itself))).unwrap_err();
    // Each Any is decoded on its own, so that no limit of the decoder sees all of them.
    let in_any = |inner: Vec<u8>| field(2, &[field(1, b"/M"), field(2, &inner)].concat());
    protobuf.decode(&payload(&nested(20, &in_any))).unwrap();
    assert!(
        protobuf
            .decode(&payload(&nested(5_000, &in_any)))
            .unwrap_err()
            .contains("100 levels")
    );
}

#[test]
fn schemas_that_are_made_to_do_harm_are_refused_or_harmless() {
    let compile = |kind: &str, text: String| {
        let source = SchemaSource {
            kind: kind.into(),
            text,
            references: Vec::new(),
        };
        Schema::compile(SchemaId::Number(1), "", &source)
    };
    let many = 100_000;
    for (kind, text) in [
        ("AVRO", "[".repeat(many)),
        ("AVRO", r#"{"type": "#.repeat(many)),
        ("JSON", r#"{"not": "#.repeat(many)),
        (
            "PROTOBUF",
            format!("syntax = \"proto3\"; {}", "message M { ".repeat(many)),
        ),
        (
            "PROTOBUF",
            format!("syntax = \"proto3\"; option (x) = {}", "{ a <".repeat(many)),
        ),
        (
            "PROTOBUF",
            format!("syntax = \"proto3\"; option (x) = {}", "[".repeat(many)),
        ),
    ] {
        assert!(compile(kind, text).is_err(), "{kind}");
    }
    // References that only lead to themselves allow anything or nothing, and end.
    for text in [r##"{"$ref": "#"}"##, r##"{"allOf": [{"$ref": "#"}]}"##] {
        if let Ok(schema) = compile("JSON", text.into()) {
            let _ = schema.decode(&payload(b"{}"));
        }
    }
}

#[test]
fn errors_do_not_show_the_records_data() {
    let schema = compile("JSON", r#"{"properties": {"card": {"type": "integer"}}}"#);
    let error = schema.decode(&payload(br#"{"card": "4111 1111"}"#)).unwrap_err();
    assert!(error.contains("/card") && !error.contains("4111"), "{error}");
}
