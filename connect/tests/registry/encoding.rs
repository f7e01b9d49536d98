//! Typed JSON -> records. `clients.rs` compares valid values with Confluent's client.

use crate::poison::compile;
use crate::tree;
use serde_json::{Value, json};
use tessaridb_registry::{Frame, Part, Schema, SchemaId, SchemaSource};

/// What `json` is decoded to after it was encoded.
fn round_trip(schema: &Schema, json: &str) -> Result<Value, String> {
    let bytes = schema.encode(json, None)?;
    Ok(tree(
        &schema.decode(&Frame::parse(Part::Value, &bytes, &[]).unwrap()).unwrap(),
    ))
}

#[test]
fn the_json_of_each_avro_type_is_encoded_to_the_same_value() {
    let source = SchemaSource {
        kind: "AVRO".into(),
        text: include_str!("data/types.avsc").into(),
        references: vec![("com.acme.Customer".into(), include_str!("data/customer.avsc").into())],
    };
    let schema = Schema::compile(SchemaId::Number(1), "", &source).unwrap();
    let json = include_str!("data/avro.json");
    assert_eq!(round_trip(&schema, json), Ok(serde_json::from_str(json).unwrap()));
}

#[test]
fn a_value_that_its_type_cannot_hold_is_refused() {
    let decimal = r#"{"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2}"#;
    let record = r#"{"type": "record", "name": "R", "fields": [{"name": "n", "type": "int"}]}"#;
    let required = "edition = \"2023\"; message M { int32 n = 1 [features.field_presence = LEGACY_REQUIRED]; }";
    for (kind, schema, json, reason) in [
        ("AVRO", "\"int\"", "2147483648", "32 bits"),
        ("AVRO", "\"long\"", "1.5", "an integer"),
        ("AVRO", "\"float\"", "1e39", "range"),
        ("AVRO", decimal, "19.999", "after the decimal point"),
        ("AVRO", decimal, "\"100.00\"", "more than 4 digits"),
        ("AVRO", record, "{}", "field n: it is missing"),
        (
            "AVRO",
            record,
            r#"{"n": 1, "m": 2}"#,
            "field m: the schema has no such field",
        ),
        ("AVRO", r#"["null", "int", "long"]"#, "1", r#"["int", "long"]"#),
        (
            "AVRO",
            r#"{"type": "fixed", "name": "F", "size": 2}"#,
            "\"AA==\"",
            "has 2",
        ),
        ("PROTOBUF", required, "{}", "required field M.n"),
        ("PROTOBUF", required, r#"{"n": 1, "m": 2}"#, "unrecognized field"),
        ("JSON", r#"{"type": "string"}"#, "1", "not of type"),
    ] {
        let refusal = round_trip(&compile(kind, schema), json).unwrap_err();
        assert!(refusal.contains(reason), "{schema} {json}: {refusal}");
    }
}

#[test]
fn missing_avro_fields_get_their_defaults() {
    let schema = r#"{"type": "record", "name": "R", "fields": [
        {"name": "note", "type": ["null", "string"], "default": null},
        {"name": "either", "type": ["long", "string"], "default": 7},
        {"name": "day", "type": {"type": "int", "logicalType": "date"}, "default": 1},
        {"name": "fee", "type": {"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2}, "default": "\u00ff"}]}"#;
    let expected = json!({"note": null, "either": {"long": 7}, "day": "1970-01-02", "fee": "-0.01"});
    assert_eq!(round_trip(&compile("AVRO", schema), "{}"), Ok(expected));

    let endless = r#"{"type": "record", "name": "R", "fields": [{"name": "r", "type": "R", "default": {}}]}"#;
    assert!(
        round_trip(&compile("AVRO", endless), "{}")
            .unwrap_err()
            .contains("100 levels")
    );
}

#[test]
fn a_protobuf_decimal_is_text_in_both_directions() {
    let schema = "syntax = \"proto3\"; import \"confluent/type/decimal.proto\";
        message M { repeated confluent.type.Decimal all = 1; VariableScaleDecimal one = 2; }
        message VariableScaleDecimal { int32 scale = 1; bytes value = 2; }";
    let json = json!({"all": ["-0.05", "1200"], "one": "19.99"});
    assert_eq!(round_trip(&compile("PROTOBUF", schema), &json.to_string()), Ok(json));
}

#[test]
fn a_decimal_may_have_an_exponent() {
    let schema = compile(
        "AVRO",
        r#"{"type": "bytes", "logicalType": "decimal", "precision": 12, "scale": 8}"#,
    );
    for (number, expected) in [
        ("5e-05", "0.00005000"),
        ("\"0E-8\"", "0.00000000"),
        ("-1.5E+3", "-1500.00000000"),
    ] {
        assert_eq!(round_trip(&schema, number), Ok(json!(expected)));
    }
    for number in ["1e-9", "1e4", "1e30000", "1e-99999999999", "\"e5\""] {
        round_trip(&schema, number).unwrap_err();
    }
}

#[test]
fn no_key_of_a_map_is_reserved() {
    let schema = compile(
        "AVRO",
        r#"{"type": "map", "values": {"type": "array", "items": "long"}}"#,
    );
    let encoded = schema
        .encode(r#"{ "$serde_json::private::RawValue" : [ 1,2 ], "z,:]": [] }"#, None)
        .unwrap();
    let decoded = schema
        .decode(&Frame::parse(Part::Value, &encoded, &[]).unwrap())
        .unwrap();
    assert_eq!(
        decoded.json.get(),
        r#"{"$serde_json::private::RawValue":[1,2],"z,:]":[]}"#
    );
}
