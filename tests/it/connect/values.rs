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
        let (runtime, broker, run) = (Runtime::new().expect("a runtime"), Broker::own(), Run::start());
        let registry = runtime.block_on(RegistryServer::start());
        broker.topic("payments", 1);
        broker.topic("dead", 1);
        let file = format!(
            "[source]\ntopics = [\"payments\"]\nvalue = \"registry\"\norder = \"partition\"\n{source}\n\
             [registry]\nurl = \"{}\"\n[deliver]\nurl = \"{}\"\ndead_letter = \"dead\"\n[observe]\ntrace = \"trace\"",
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
        {"name": "total", "type": ["null", {"type": "record", "name": "VariableScaleDecimal", "namespace": "io.debezium.data",
            "fields": [{"name": "scale", "type": "int"}, {"name": "value", "type": "bytes"}]}]},
        {"name": "due", "type": named("int", "Date")},
        {"name": "opens", "type": named("long", "MicroTime")},
        {"name": "changed", "type": named("long", "MicroTimestamp")}]});
    let value = decoding.value(
        decoding.register("AVRO", &schema.to_string()),
        &[2, 4, 4, 0x07, 0xcf, 0xc0, 0xb8, 0x02, 2, 2],
    );
    let expected = json!({"total": "19.99", "due": "2024-10-04", "opens": "00:00:00.000001", "changed": "1970-01-01T00:00:00.000001"});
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
