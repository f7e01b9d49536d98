//! kill -9 at random moments under idempotent load: every acknowledged record is in the log once, in order.

use crate::support::acknowledged::Acknowledged;
use chaos::Table;
use harness::process::Process;
use harness::wait::until;
use rand::RngExt;
use rdkafka::error::KafkaError;
use rdkafka::producer::{BaseRecord, Producer};
use rdkafka::types::RDKafkaErrorCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const PARTITIONS: i32 = 3;
const TOPIC: &str = "shop.orders.killed";

/// Number of kills per run. The full acceptance test sets TESSARIDB_KILLS=200.
fn kills() -> u32 {
    std::env::var("TESSARIDB_KILLS")
        .ok()
        .and_then(|n| n.parse().ok())
        .unwrap_or(12)
}

#[test]
#[ignore = "slow"]
fn nothing_acknowledged_is_lost_doubled_or_reordered_by_kill_9() {
    // Small segments and frequent checkpoints, so that kills also hit these.
    let small = ["--segment-bytes", "1048576", "--checkpoint-bytes", "2097152"];
    let mut node = Process::start(&[&small[..], &Table::FLAGS].concat());
    node.script(&format!(
        "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; \
         DEFINE TOPIC killed PARTITIONS {PARTITIONS} BY id;"
    ));
    let table = Table::start(&node.bootstrap()).expect("a compacted topic");
    let acknowledged = Acknowledged::default();
    let producer = acknowledged.producer(&node.bootstrap());
    let stop = Arc::new(AtomicBool::new(false));
    let load = std::thread::spawn({
        let stop = stop.clone();
        move || {
            let mut sent = 0u64;
            let mut value = vec![0u8; 700];
            while !stop.load(Ordering::Relaxed) {
                value[..8].copy_from_slice(&sent.to_le_bytes());
                let partition = (sent % PARTITIONS as u64) as i32;
                let record = BaseRecord::<(), [u8]>::to(TOPIC).partition(partition).payload(&value);
                match producer.send(record) {
                    Ok(()) => sent += 1,
                    Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), _)) => {
                        producer.poll(Duration::from_millis(10));
                    }
                    Err((e, _)) => panic!("produce: {e}"),
                }
                if sent.is_multiple_of(64) {
                    producer.poll(Duration::ZERO);
                }
            }
            producer
                .flush(Duration::from_secs(120))
                .expect("all is delivered in the end");
            sent
        }
    });
    let mut random = rand::rng();
    for kill in 0..kills() {
        // Compaction begins a second after the start.
        let longest = if kill % 4 == 0 { 2_000 } else { 400 };
        let before = acknowledged.count();
        std::thread::sleep(Duration::from_millis(random.random_range(1..longest)));
        // After every restart the node must acknowledge something, or the load would prove nothing.
        until("a record is acknowledged", || {
            assert!(!load.is_finished(), "the producer ended early");
            acknowledged.count() != before
        });
        node.kill();
        node.restart();
    }
    stop.store(true, Ordering::Relaxed);
    let sent = load.join().expect("the load");
    assert_eq!(acknowledged.count(), sent, "all was acknowledged in the end");
    node.kill();
    node.restart();
    acknowledged.check(&node.bootstrap(), TOPIC, PARTITIONS);
    table.finish().expect("the compacted topic");
}
