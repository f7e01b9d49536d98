//! Keys and values reach the run as their producer meant them.

use super::poison::framed;
use super::{Broker, Connector, Run};
use harness::registry::RegistryServer;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

/// A connector that decodes the values of one partition by a registry.
struct Decoding {
    connector: Connector,
    broker: Broker,
    run: Run,
    registry: RegistryServer,
    _runtime: Runtime,
}

impl Decoding {
    /// `source` has more settings of `[source]`.
    fn start(source: &str) -> Self {
        Self::start_with(source, "")
    }

    /// `settings` has more settings of `[registry]`.
    fn start_with(source: &str, settings: &str) -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let broker = Broker::own();
        let run = Run::start();
        let registry = runtime.block_on(RegistryServer::start());
        broker.topic("payments", 1);
        broker.topic("dead", 1);
        let file = format!(
            "[source]\ntopics = [\"payments\"]\nvalue = \"registry\"\norder = \"partition\"\n{source}\n\
             [registry]\nurl = \"{}\"\n{settings}\n\
             [deliver]\nurl = \"{}\"\ndead_letter = \"dead\"\n[observe]\ntrace = \"trace\"",
            registry.url(),
            run.url
        );
        Self {
            connector: Connector::start(&broker, "values", &file),
            broker,
            run,
            registry,
            _runtime: runtime,
        }
    }

    fn register(&self, kind: &str, text: &str) -> u32 {
        self.registry.register("payments-value", kind, text, &[])
    }

    /// Produces a record, and returns the text of its event.
    fn event_text(&self, key: &[u8], value: &[u8]) -> String {
        let before = self.run.book().deliveries;
        self.broker.produce("payments", [(key, value)]);
        let traced = self.connector.trace(before + 1).remove(before);
        assert_eq!(traced["outcome"], "accepted", "{traced}");
        self.run.book().first[before].0.clone()
    }

    fn event(&self, key: &[u8], value: &[u8]) -> Value {
        serde_json::from_str(&self.event_text(key, value)).expect("JSON")
    }

    fn value(&self, schema: u32, payload: &[u8]) -> Value {
        self.event(b"k", &framed(schema, payload))["data"]["value"].take()
    }
}

/// An Avro record whose fields are longs.
fn record(name: &str, fields: &[&str]) -> Value {
    let fields: Value = fields
        .iter()
        .map(|name| json!({"name": name, "type": "long"}))
        .collect();
    json!({"type": "record", "name": name, "fields": fields})
}

#[test]
fn a_schema_is_looked_up_with_the_subject_of_its_topic() {
    let decoding = Decoding::start("");
    let register =
        |subject, fields| (decoding.registry).register(subject, "AVRO", &record("P", fields).to_string(), &[]);
    let id = register("others-value", &["account", "cents"]);
    assert_eq!(register(":.billing:payments-value", &["cents", "account"]), id);
    assert_eq!(
        decoding.value(id, &[0xe8, 0x07, 34]),
        json!({"cents": 500, "account": 17})
    );
}

#[test]
fn an_event_names_the_branch_of_an_avro_union() {
    let decoding = Decoding::start("");
    let union = json!(["null", record("Deposited", &["cents"]), record("Withdrawn", &["cents"])]);
    let id = decoding.register("AVRO", &union.to_string());
    assert_eq!(decoding.value(id, &[2, 10]), json!({"Deposited": {"cents": 5}}));
    assert_eq!(decoding.value(id, &[4, 10]), json!({"Withdrawn": {"cents": 5}}));
}

#[test]
fn a_key_that_is_no_text_arrives_as_base64() {
    let decoding = Decoding::start("");
    let value = framed(decoding.register("AVRO", "\"null\""), b"");
    // The second is valid UTF-8.
    for (long, base64) in [(128_i64, "AAAAAAAAAIA="), (127, "AAAAAAAAAH8=")] {
        let event = decoding.event(&long.to_be_bytes(), &value);
        assert_eq!(
            (&event["data"]["key"], &event["subject"]),
            (&json!({"base64": base64}), &json!(base64))
        );
    }
    assert_eq!(decoding.event("Zürich".as_bytes(), &value)["data"]["key"], "Zürich");
}

#[test]
fn a_protobuf_edition_is_decoded() {
    let decoding = Decoding::start("");
    let schema = "edition = \"2023\";
        message Payment { int32 cents = 1; Payment refund = 2 [features.message_encoding = DELIMITED]; }";
    let value = decoding.value(decoding.register("PROTOBUF", schema), &[0, 8, 0, 19, 8, 5, 20]);
    assert_eq!(value, json!({"cents": 0, "refund": {"cents": 5}}));
}

#[test]
fn a_relative_json_schema_reference_is_resolved() {
    let decoding = Decoding::start("");
    let registry = &decoding.registry;
    registry.register("money", "JSON", r#"{"type": "integer"}"#, &[]);
    let schema = r#"{"items": {"$ref": "./money.json"}}"#;
    let id = registry.register("payments-value", "JSON", schema, &[("./money.json", "money")]);
    assert_eq!(decoding.value(id, b"[5]"), json!([5]));
}

#[test]
fn a_record_waits_for_a_schema_that_cannot_be_compiled() {
    let decoding = Decoding::start("");
    let id = decoding.register("PROTOBUF", "no schema");
    decoding.broker.produce("payments", [("k", framed(id, &[0]))]);
    for line in decoding.connector.trace(2) {
        assert_eq!(line["outcome"], "registry", "{line}");
    }
    harness::wait::until_some("/ready names the schema", || {
        (decoding.connector.ready()).filter(|(status, why)| *status == 503 && why.contains("cannot be used"))
    });
}

#[test]
fn numbers_under_a_json_schema_keep_their_digits() {
    let decoding = Decoding::start("");
    let id = decoding.register("JSON", r#"{"items": {"type": "number"}}"#);
    let numbers = "[123456789012345678901,0.10000000000000000001]";
    let event = decoding.event_text(b"k", &framed(id, numbers.as_bytes()));
    assert!(event.contains(numbers), "{event}");
}

#[test]
fn debeziums_types_are_typed_like_those_of_avro() {
    let decoding = Decoding::start("");
    let named = |below: &str, name: &str| json!({"type": below, "connect.name": format!("io.debezium.time.{name}")});
    let schema = json!({"type": "record", "name": "Value", "fields": [
        {"name": "total",
            "type": ["null", {"type": "record", "name": "VariableScaleDecimal", "namespace": "io.debezium.data",
            "fields": [{"name": "scale", "type": "int"}, {"name": "value", "type": "bytes"}]}]},
        {"name": "due", "type": named("int", "Date")},
        {"name": "opens", "type": named("long", "MicroTime")},
        {"name": "changed", "type": named("long", "MicroTimestamp")}]});
    let value = decoding.value(
        decoding.register("AVRO", &schema.to_string()),
        &[2, 4, 4, 0x07, 0xcf, 0xc0, 0xb8, 0x02, 2, 2],
    );
    let expected = json!({"total": "19.99", "due": "2024-10-04", "opens": "00:00:00.000001",
        "changed": "1970-01-01T00:00:00.000001"});
    assert_eq!(value, expected);
}

#[test]
fn the_trace_shows_the_decoded_key() {
    let decoding = Decoding::start("key = \"registry\"");
    let id = (decoding.registry).register("payments-key", "AVRO", &record("Key", &["account"]).to_string(), &[]);
    // The second value cannot be decoded, so it also gets a line as a dead letter.
    let records = [framed(id, &[2]), Vec::new()].map(|value| (framed(id, &[0x80, 2]), value));
    decoding.broker.produce("payments", records);
    for line in decoding.connector.trace(3) {
        assert_eq!(line["key"], json!({"account": 128}), "{line}");
    }
}

#[test]
fn protobuf_options_need_no_import() {
    let decoding = Decoding::start("");
    let schema = r#"syntax = "proto3"; import "confluent/type/decimal.proto";
        message Value {
          int32 shelf = 1 [(confluent.field_meta) = {params: [{key: "connect.type", value: "int16"}]}];
          confluent.type.Decimal price = 2 [(confluent.field_meta) = {params: [{key: "scale", value: "2"}]}];
        }"#;
    let value = decoding.value(
        decoding.register("PROTOBUF", schema),
        &[0, 8, 7, 18, 6, 10, 2, 0x07, 0xcf, 24, 2],
    );
    assert_eq!(value, json!({"shelf": 7, "price": "19.99"}));
}

#[test]
fn protobuf_fields_may_differ_only_in_underscores() {
    let decoding = Decoding::start("");
    let id = decoding.register(
        "PROTOBUF",
        "syntax = 'proto3'; message M { string username = 1; string user_name = 2; }",
    );
    assert_eq!(
        decoding.value(id, b"\0\x0a\x01a\x12\x01b"),
        json!({"username": "a", "userName": "b"})
    );
}

/// The comparison with Confluent's Python client uses the whole file.
#[test]
fn a_recent_descriptor_proto_may_be_a_reference() {
    let decoding = Decoding::start("");
    let descriptor = "syntax = 'proto2'; package google.protobuf;
        message FileDescriptorSet { extensions 536000000 [declaration = {number: 536000000}]; }
        message FieldOptions { optional bool weak = 10 [feature_support = {edition_removed: EDITION_2024}]; }";
    let registry = &decoding.registry;
    registry.register("descriptor", "PROTOBUF", descriptor, &[]);
    let schema = "syntax = 'proto3'; import 'google/protobuf/descriptor.proto'; message M { int32 n = 1; }";
    let references = [("google/protobuf/descriptor.proto", "descriptor")];
    let id = registry.register("payments-value", "PROTOBUF", schema, &references);
    assert_eq!(decoding.value(id, &[0, 8, 7]), json!({"n": 7}));
}

const OPTIONAL_NOTE: &str = r#"{"properties": {"note": {"type": "string"}}}"#;

#[test]
fn an_optional_string_may_be_null_but_no_number() {
    let decoding = Decoding::start("");
    let id = decoding.register("JSON", OPTIONAL_NOTE);
    assert_eq!(decoding.value(id, br#"{"note": null}"#), json!({"note": null}));
    decoding
        .broker
        .produce("payments", [("k", framed(id, br#"{"note": 5}"#))]);
    assert_eq!(decoding.connector.trace(2)[1]["outcome"], "undecodable");
}

#[test]
fn a_setting_turns_the_check_of_json_schemas_off() {
    let decoding = Decoding::start_with("", "validate = false");
    let id = decoding.register("JSON", OPTIONAL_NOTE);
    assert_eq!(decoding.value(id, br#"{"note": 5}"#), json!({"note": 5}));
}

#[test]
fn json_may_follow_a_byte_order_mark() {
    for (format, key) in [("json", "1"), ("connect", r#"{"schema": null, "payload": 1}"#)] {
        let decoding = Decoding::start(&format!("key = {format:?}"));
        let value = framed(decoding.register("JSON", "{}"), "\u{feff}2".as_bytes());
        let event = decoding.event(format!("\u{feff}{key}").as_bytes(), &value);
        assert_eq!(event["data"]["key"], 1);
        assert_eq!(event["data"]["value"], 2);
    }
}

#[test]
fn a_key_of_no_bytes_gives_no_subject() {
    for format in ["auto", "json", "registry"] {
        let decoding = Decoding::start(&format!("key = {format:?}"));
        let event = decoding.event(b"", &framed(decoding.register("JSON", "{}"), b"1"));
        assert_eq!((event.get("subject"), event.get("partitionkey")), (None, None));
    }
}

#[test]
fn a_subject_has_only_characters_that_cloud_events_allow() {
    let decoding = Decoding::start("");
    let value = framed(decoding.register("JSON", "{}"), b"1");
    for (key, subject) in [("é b\n", "é b%0A"), (" ", "%20"), ("\u{ffff}", "%EF%BF%BF")] {
        let event = decoding.event(key.as_bytes(), &value);
        assert_eq!(event["subject"], subject);
        assert_eq!(event["data"]["key"], key);
    }
}
