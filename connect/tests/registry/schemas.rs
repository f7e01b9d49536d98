//! What schemas may look like, beyond what Confluent's clients register.

use crate::{client, decode, registry_fault, tree};
use harness::registry::RegistryServer;
use serde_json::json;
use tessaridb_registry::Part;

#[tokio::test]
async fn events_can_name_the_schema_of_their_record() {
    let server = RegistryServer::start().await;
    let registry = client(&server);
    let avro = r#"{"type": "record", "name": "Payment", "namespace": "com.acme", "fields": []}"#;
    let protobuf = "syntax = \"proto3\"; package com.acme; message Payment { message Part {} }";
    for (kind, text, payload, name) in [
        ("AVRO", avro, &b""[..], json!("com.acme.Payment")),
        ("AVRO", "\"long\"", &[2], json!(null)),
        ("PROTOBUF", protobuf, &[0], json!("com.acme.Payment")),
        ("PROTOBUF", protobuf, &[4, 0, 0], json!("com.acme.Payment.Part")),
        ("JSON", r#"{"title": "Payment"}"#, b"1", json!("Payment")),
    ] {
        let id = server.register("s", kind, text, &[]);
        let schema = decode(&registry, id, payload).await.unwrap().schema.unwrap();
        assert_eq!(schema.url, format!("{}/schemas/ids/{id}?subject=t-value", server.url()));
        let mut shown = serde_json::to_value(&*schema).unwrap();
        let shown_name = shown.as_object_mut().unwrap().remove("name").unwrap_or_default();
        assert_eq!((shown, shown_name), (json!({"id": id, "type": kind}), name));
    }
}

#[tokio::test]
async fn avro_schemas_that_java_reads_are_read() {
    let server = RegistryServer::start().await;
    let registry = client(&server);
    // Names with hyphens, default values of the wrong type, a type of the enclosing namespace and one without any.
    let schema = r#"{"type": "record", "name": "Payment", "namespace": "com.acme-corp", "fields": [
        {"name": "at-time", "type": {"type": "long"}, "default": "none"},
        {"name": "kind", "type": {"type": "enum", "name": "Kind", "symbols": ["not a name"]}},
        {"name": "kinds", "type": {"type": "array", "items": "com.acme-corp.Kind"}},
        {"name": "other", "type": {"type": "record", "name": "Other", "namespace": "org", "fields": [
            {"name": "bare", "type": ["null", "Bare"]}]}},
        {"name": "scale", "type": {"type": "bytes", "logicalType": "decimal", "precision": 2, "scale": 4}}
    ]}"#;
    server.register("bare", "AVRO", r#"{"type": "fixed", "name": "Bare", "size": 1}"#, &[]);
    let id = server.register("s", "AVRO", schema, &[("Bare", "bare")]);
    let decoded = decode(&registry, id, &[2, 0, 1, 1, 0, 0, 2, 9, 2, 7]).await.unwrap();
    let expected = json!({"at-time": 1, "kind": "not a name", "kinds": ["not a name"], "other": {"bare": "CQ=="},
        "scale": "Bw=="});
    assert_eq!(tree(&decoded), expected);
}

#[tokio::test]
async fn references_are_followed_within_limits() {
    let server = RegistryServer::start().await;
    let registry = client(&server);
    let message = |imports: &str| format!("syntax = \"proto3\"; {imports} message M{} {{}}", imports.len());
    // Two files import the same third one.
    server.register(
        "shared",
        "PROTOBUF",
        "syntax = \"proto3\"; message Shared { string name = 1; }",
        &[],
    );
    for side in ["left", "right"] {
        let text = format!("syntax = \"proto3\"; import \"shared.proto\"; message {side} {{ Shared s = 1; }}");
        server.register(side, "PROTOBUF", &text, &[("shared.proto", "shared")]);
    }
    let text =
        "syntax = \"proto3\"; import \"left.proto\"; import \"right.proto\"; message M { left l = 1; right r = 2; }";
    let id = server.register(
        "s",
        "PROTOBUF",
        text,
        &[("left.proto", "left"), ("right.proto", "right")],
    );
    let decoded = decode(&registry, id, &[0, 10, 5, 10, 3, 10, 1, b'x']).await.unwrap();
    assert_eq!(tree(&decoded), json!({"l": {"s": {"name": "x"}}}));
    assert_eq!(server.requests().len(), 4);

    // One that leads back to itself.
    server.register("a", "PROTOBUF", &message("import \"b\";"), &[("b", "b")]);
    let id = server.register("b", "PROTOBUF", &message("import \"a\"; "), &[("a", "a")]);
    let error = registry_fault(decode(&registry, id, &[0]).await);
    assert!(error.contains("leads back to itself"), "{error}");

    // A long chain, and a schema with many.
    for i in 0..30 {
        server.register(
            &format!("chain-{i}"),
            "JSON",
            &format!("{{\"title\": \"{i}\"}}"),
            &[("next", &format!("chain-{}", i + 1))],
        );
    }
    let id = server.register("s", "JSON", "{}", &[("next-0", "chain-0")]);
    let names: Vec<_> = (0..30).map(|i| format!("many-{i}")).collect();
    assert!(registry_fault(decode(&registry, id, b"1").await).contains("levels"));
    for (i, name) in names.iter().enumerate() {
        server.register(name, "JSON", &format!("{{\"title\": \"many {i}\"}}"), &[]);
    }
    let many: Vec<_> = (0..300)
        .map(|i| (format!("name-{i}"), names[i % 30].as_str()))
        .collect();
    let many: Vec<_> = many.iter().map(|(name, subject)| (name.as_str(), *subject)).collect();
    let id = server.register("s", "JSON", "{}", &many);
    assert!(registry_fault(decode(&registry, id, b"1").await).contains("more than 200 references"));
}

#[tokio::test]
async fn a_schema_can_be_named_by_its_guid() {
    let server = RegistryServer::start().await;
    let id = server.register("s", "AVRO", "\"long\"", &[]);
    let guid = server.guid(id);
    let bytes = [&[1], &guid.as_bytes()[..], &[2]].concat();
    let decoded = client(&server).decode("t", Part::Key, &bytes, &[]).await.unwrap();
    assert_eq!(tree(&decoded), 1);
    assert_eq!(decoded.schema.unwrap().id, json!(guid.to_string()));
}

#[tokio::test]
async fn references_stay_in_the_context_of_their_schema() {
    let server = RegistryServer::start().await;
    let color = |symbol| format!(r#"{{"type": "enum", "name": "Color", "symbols": ["{symbol}"]}}"#);
    server.register("color", "AVRO", &color("RED"), &[]);
    server.register(":.staging:color", "AVRO", &color("GREEN"), &[]);
    let id = server.register(
        ":.staging:t-value",
        "AVRO",
        r#"["null", "Color"]"#,
        &[("Color", "color")],
    );
    assert_eq!(tree(&decode(&client(&server), id, &[2, 0]).await.unwrap()), "GREEN");
}

#[tokio::test]
async fn a_json_reference_is_found_by_its_name_whatever_the_base_address_is() {
    let server = RegistryServer::start().await;
    let registry = client(&server);
    server.register("cents", "JSON", r#"{"definitions": {"n": {"type": "integer"}}}"#, &[]);
    server.register("text", "JSON", r#"{"type": "string"}"#, &[]);
    for head in [
        r#""$id": "https://acme.example/a/b.json""#,
        r#""$id": "urn:acme:b""#,
        r#""$schema": "https://acme.example/meta""#,
    ] {
        let items = r##"[{"$ref": "./money.json#/definitions/n"}, {"$ref": "../money.json"}]"##;
        let references = [("./money.json", "cents"), ("../money.json", "text")];
        let id = server.register("s", "JSON", &format!(r#"{{{head}, "items": {items}}}"#), &references);
        decode(&registry, id, br#"[1, "a"]"#).await.unwrap();
        assert!(decode(&registry, id, br#"["a", 1]"#).await.is_err(), "{head}");
    }
}

#[tokio::test]
async fn types_of_kafka_connect_are_typed_under_a_json_schema() {
    let server = RegistryServer::start().await;
    let schema = json!({"type": "object", "properties": {
        "price": {"type": "number", "title": "org.apache.kafka.connect.data.Decimal",
            "connect.parameters": {"scale": "2"}},
        "due": {"oneOf": [{"type": "null"}, {"type": "integer", "title": "io.debezium.time.Date"}]}}});
    let id = server.register("s", "JSON", &schema.to_string(), &[]);
    let decoded = decode(&client(&server), id, br#"{"price": "B88=", "due": 20000}"#)
        .await
        .unwrap();
    assert_eq!(tree(&decoded), json!({"price": "19.99", "due": "2024-10-04"}));
}

#[tokio::test]
async fn the_references_of_a_guid_are_resolved_in_its_context() {
    let server = RegistryServer::start().await;
    let money = |first, second| {
        let fields = [first, second].map(|name| json!({"name": name, "type": "long"}));
        json!({"type": "record", "name": "Money", "fields": fields}).to_string()
    };
    server.register("money", "AVRO", &money("fee", "amount"), &[]);
    server.register(":.staging:money", "AVRO", &money("amount", "fee"), &[]);
    let register = |subject| server.register(subject, "AVRO", "\"Money\"", &[("Money", "money")]);
    let guid = server.guid_in(":.staging:", register(":.staging:t-value"));
    let frame = [&[1], &guid.as_bytes()[..], &[100, 2]].concat();
    let decode = async || client(&server).decode("t", Part::Value, &frame, &[]).await;
    assert_eq!(tree(&decode().await.unwrap()), json!({"amount": 50, "fee": 1}));
    register("other-value");
    assert_eq!(tree(&decode().await.unwrap()), json!({"amount": 50, "fee": 1}));
    register("t-value");
    assert!(registry_fault(decode().await).contains("/contexts/.NAME"));
}

#[tokio::test]
async fn a_protobuf_record_may_name_its_type_as_apicurio_does() {
    let server = RegistryServer::start().await;
    let text = "syntax = \"proto3\"; package shop; message Item { int32 count = 1; } message Order { int32 id = 1; }";
    let id = server.register("s", "PROTOBUF", text, &[]);
    let registry = client(&server);
    for (payload, expected) in [
        (&b"\x07\x0a\x05Order\x08\x07"[..], json!({"id": 7})),
        (b"\x06\x0a\x04Item\x08\x07", json!({"count": 7})),
    ] {
        assert_eq!(tree(&decode(&registry, id, payload).await.unwrap()), expected);
    }
    crate::record_fault(decode(&registry, id, b"\x07\x0a\x05Other\x08\x07").await);
    assert!(crate::record_fault(decode(&registry, id, b"\x08\x07").await).contains("KafkaJS"));
}
