//! Malicious records, end to end.

use super::{Broker, Connector, Run};
use harness::registry::RegistryServer;
use rdkafka::Message;
use std::collections::BTreeSet;
use tokio::runtime::Runtime;

/// A value in the frame of Confluent's serializers.
pub fn framed(schema: u32, payload: &[u8]) -> Vec<u8> {
    [&[0], &schema.to_be_bytes()[..], payload].concat()
}

#[test]
#[ignore = "slow"]
fn records_made_to_do_harm_become_dead_letters_as_they_were() {
    let runtime = Runtime::new().expect("a runtime");
    let registry = runtime.block_on(RegistryServer::start());
    let avro = registry.register("avro", "AVRO", r#"{"type": "array", "items": "null"}"#, &[]);
    let proto = registry.register("proto", "PROTOBUF", "syntax = \"proto3\"; message M {}", &[]);
    // 600 million values of zero bytes each.
    let bomb = [0x80, 0x80, 0x80, 0xd8, 0x04, 0];
    let poison = [
        b"no frame".to_vec(),
        vec![0, 0],
        framed(1_000_000, b""),
        framed(proto, &[2, 2]),
        framed(avro, &bomb),
    ];
    let broker = Broker::start();
    let topic = broker.topic("poison", 3);
    let dead = broker.topic("poison_dead", 1);
    let run = Run::start();
    let file = format!(
        "[source]\ntopics = [\"{topic}\"]\nvalue = \"registry\"\n[registry]\nurl = \"{}\"\n\
         [deliver]\nurl = \"{}\"\ndead_letter = \"{dead}\"",
        registry.url(),
        run.url
    );
    let connector = Connector::start(&broker, "poison", &file);
    // Many at a time, so that their memory would add up.
    let copies = 100;
    let records = (0..copies).flat_map(|n| poison.iter().map(move |value| (format!("k{n}"), value.clone())));
    broker.produce(&topic, records);

    let dead_letters = broker.read(&dead, copies * poison.len());
    let found: BTreeSet<&[u8]> = dead_letters
        .iter()
        .filter_map(|dead_letter| dead_letter.payload())
        .collect();
    assert_eq!(found, poison.iter().map(Vec::as_slice).collect());
    assert_eq!(run.book().deliveries, 0);
    let peak = connector.peak_memory_kib();
    assert!(peak < 256 << 10, "{peak} KiB");
}
