//! Schemas and records that Confluent's registry and Java client accept, and that strict tools refuse.

use crate::poison::{compile, payload};
use crate::tree;
use serde_json::{Value, json};
use tessaridb_registry::{Schema, SchemaId, SchemaSource};

/// Checks both directions for the first message of a proto3 file. `bytes` lacks the message index.
#[track_caller]
fn assert_protobuf(text: &str, references: &[(&str, &str)], bytes: &[u8], json: Value) {
    let source = SchemaSource {
        kind: "PROTOBUF".into(),
        text: format!("syntax = 'proto3'; {text}"),
        references: references
            .iter()
            .map(|&(name, text)| (name.into(), text.into()))
            .collect(),
    };
    let schema = Schema::compile(SchemaId::Number(1), "", &source).expect(text);
    let bytes = [&[0], bytes].concat();
    assert_eq!(tree(&schema.decode(&payload(&bytes)).expect(text)), json, "{text}");
    let encoded = schema.encode(&json.to_string(), None).expect(text);
    assert_eq!(encoded[5..], bytes, "{text}");
}

fn accepts(schema: &Schema, record: Value) -> bool {
    let text = record.to_string();
    let decoded = schema.decode(&payload(text.as_bytes()));
    decoded.inspect(|decoded| assert_eq!(decoded.json.get(), text)).is_ok()
}

#[test]
fn protobuf_rules_that_decoding_does_not_need_are_not_checked() {
    for text in [
        "message M { int32 n = 1 [default = 'x', (a).b = -inf, (c) = [1, 2], (d) = {json_name: 'x'}]; }",
        "message M { required int32 n = 0x1; reserved 1 to max; reserved 'n'; extensions 1 to 5; oneof n {} }",
        "package my-shop.2024; import '/gone.proto'; message M { int32 n = 1; message n {} }",
        "message M { E n = 1; } enum E {} service S { rpc R (Gone) returns (stream Gone) { option (a) = {}; } }",
        "message M { int32 n = 1; } extend Gone { int32 a = 1; } extend M { int32 b = 1; Gone c = 2; }",
        r"message M { int32 other = 1 [json_name = '' '\156']; }",
        &format!("// {}\n message M {{ int32 n = 1; }}", "a < b, ".repeat(300)),
    ] {
        assert_protobuf(text, &[], &[8, 7], json!({"n": 7}));
    }
}

#[test]
fn fields_that_would_share_a_json_name_keep_their_declared_names() {
    let text = "message M { int32 a_b = 1; int32 aB = 2; int32 c = 3 [json_name = 'a_b']; int32 d_e = 4; }";
    assert_protobuf(
        text,
        &[],
        &[8, 1, 16, 2, 24, 3, 32, 4],
        json!({"a_b": 1, "aB": 2, "c": 3, "dE": 4}),
    );
}

#[test]
fn similar_fields_are_published_by_their_declared_names_too() {
    let schema = compile(
        "PROTOBUF",
        "syntax = 'proto3'; message M { int32 username = 1; int32 user_name = 2; }",
    );
    let json = json!({"username": 0, "user_name": 2}).to_string();
    assert_eq!(schema.encode(&json, None).unwrap()[6..], [16, 2]);
}

#[test]
fn enums_may_share_names_and_numbers() {
    let text = "message M { A a = 1; optional B b = 2; }
        enum A { NONE = 0; M = 1; A = 1; B = 1; } enum B { NONE = 5; }";
    assert_protobuf(text, &[], &[8, 1, 16, 5], json!({"a": "M", "b": "NONE"}));
}

#[test]
fn each_file_uses_its_own_type_of_a_shared_name() {
    let references = [
        (
            "../a",
            "message A { Id id = 1; } message Id { sint32 a = 1; } message Unused { Gone g = 1; }",
        ),
        ("urn:b", "message B { Id id = 1; } message Id { int32 b = 1; }"),
    ];
    let json = json!({"a": {"id": {"a": 1}}, "b": {"id": {"b": 2}}, "id": {"a": 1}});
    let bytes = [10, 4, 10, 2, 8, 2, 18, 4, 10, 2, 8, 2, 26, 2, 8, 2];
    assert_protobuf(
        "import '../a'; message M { A a = 1; B b = 2; Id id = 3; }",
        &references,
        &bytes,
        json,
    );
}

#[test]
fn a_reference_replaces_a_built_in_file() {
    let references = [
        (
            "google/type/date.proto",
            "package google.type; message Date { int32 era = 4; }",
        ),
        (
            "vendor/d.proto",
            "package google.protobuf; message Duration { int64 seconds = 1; int32 nanos = 2; }",
        ),
    ];
    let text = "import 'google/type/date.proto'; import 'google/protobuf/duration.proto';
        message M { google.type.Date a = 1; google.protobuf.Duration b = 2; }";
    assert_protobuf(
        text,
        &references,
        &[10, 2, 32, 1, 18, 0],
        json!({"a": {"era": 1}, "b": "0s"}),
    );
}

#[test]
fn a_map_entry_that_the_text_declares_has_a_message_index() {
    let text = "message M { map<int32, int32> a = 1; repeated BEntry b = 2;
        message BEntry { option map_entry = true; int32 key = 1; int32 value = 2; } message Inner { int32 n = 1; } }";
    assert_protobuf(text, &[], &[18, 4, 8, 1, 16, 2], json!({"b": {"1": 2}}));
    let inner = compile("PROTOBUF", text).decode(&payload(&[4, 0, 2, 8, 7])).unwrap();
    assert_eq!(tree(&inner), json!({"n": 7}));
}

#[test]
fn a_map_whose_keys_json_cannot_hold_is_a_list() {
    assert_protobuf(
        "message M { map<M, int32> m = 1; }",
        &[],
        &[10, 4, 10, 0, 16, 2],
        json!({"m": [{"key": {}, "value": 2}]}),
    );
}

#[test]
fn a_null_that_its_schema_refuses_counts_as_an_absent_member() {
    let schema = json!({"required": ["id", "nullable"], "properties": {
        "id": {"type": "integer"},
        "nullable": {"type": ["null", "string"]},
        "a/b": {"enum": ["x"]},
        "parts": {"items": {"oneOf": [{"type": "string"}, {"type": "object", "allOf": [{"$ref": "#"}]}]}},
    }});
    let schema = compile("JSON", &schema.to_string());
    let part = json!({"id": 1, "nullable": null, "a/b": null, "parts": null});
    assert!(accepts(&schema, json!({"id": 1, "nullable": null, "parts": [part]})));
    assert!(!accepts(&schema, json!({"id": null, "nullable": null})));
    assert!(!accepts(&schema, json!({"id": 1, "nullable": null, "parts": [null]})));
    assert!(!accepts(&schema, json!({"id": 1, "nullable": 5, "a/b": null})));
    assert!(schema.encode(&part.to_string(), None).is_err());
}

#[test]
fn types_are_checked_beside_keywords_that_cannot_be() {
    for odd in [
        json!({"oneOf": [{"pattern": "\\p{javaLowerCase}"}, {"pattern": "\\Q(\\E"}]}),
        json!({"not": {"pattern": "\\p{javaUpperCase}"}}),
        json!({"required": true, "description": null, "examples": "x"}),
        json!({"minimum": 0, "exclusiveMinimum": true, "type": ["string", "string"]}),
        json!({"$id": "#/properties/a b", "type": "any"}),
        json!({"$id": "urn:odd", "$schema": "https://acme.example/meta"}),
        json!({"$ref": "https://acme.example/s.json#/x"}),
        json!({"contentMediaType": "application/json", "contentEncoding": "base64"}),
    ] {
        let properties = json!({"odd": odd, "n": {"$ref": "#/$defs/n"}});
        let schema = json!({"properties": properties, "$defs": {"n": {"type": "integer"}}});
        let schema = compile("JSON", &schema.to_string());
        assert!(accepts(&schema, json!({"odd": "x", "n": 1})), "{odd}");
        assert!(!accepts(&schema, json!({"odd": "x", "n": "1"})), "{odd}");
    }
}

#[test]
fn valid_json_that_cannot_be_checked_arrives() {
    assert!(accepts(&compile("JSON", r##"{"$ref": "#/gone"}"##), json!(1)));
}

#[test]
fn a_huge_number_or_an_unpaired_surrogate_does_not_turn_validation_off() {
    let schema = json!({"required": ["id"], "properties": {"odd": {"minimum": 0, "maxLength": 1}}});
    let schema = compile("JSON", &schema.to_string());
    for odd in ["1e999", r#""\ud83d""#] {
        let valid = format!(r#"{{"id": 1, "odd": {odd}}}"#);
        assert_eq!(schema.decode(&payload(valid.as_bytes())).unwrap().json.get(), valid);
        let without_id = format!(r#"{{"odd": {odd}}}"#);
        schema.decode(&payload(without_id.as_bytes())).unwrap_err();
    }
    schema.decode(&payload(br#"{"id": 1, "odd": -1e999}"#)).unwrap_err();
}

#[test]
fn json_within_a_string_does_not_satisfy_a_schema() {
    let schema = compile("JSON", r#"{"required": ["id"]}"#);
    let record = json!({"$serde_json::private::RawValue": r#"{"id": 1}"#}).to_string();
    schema.decode(&payload(record.as_bytes())).unwrap_err();
    schema.encode(&record, None).unwrap_err();
}

#[test]
fn schemas_and_records_may_follow_a_byte_order_mark() {
    for (kind, text, bytes, json) in [
        ("AVRO", "\"int\"", &b"\x0e"[..], json!(7)),
        ("PROTOBUF", "message M {}", b"\0", json!({})),
        ("JSON", "{}", b"\xff\xfe7\0", json!(7)),
        ("JSON", "{}", b"\xfe\xff\x007", json!(7)),
    ] {
        let schema = compile(kind, &format!("\u{feff}{text}"));
        assert_eq!(tree(&schema.decode(&payload(bytes)).unwrap()), json);
    }
}
