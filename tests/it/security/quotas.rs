//! Quotas on each port. Times are checked only from below: a slow machine makes them longer.

use crate::resp::wire::Wire as RespWire;
use crate::support::process::Process;
use crate::support::requests::*;
use crate::support::wire::Wire;
use kafka_protocol::messages::{ApiKey, FetchResponse, ProduceResponse};
use std::time::{Duration, Instant};

/// Bytes per second. A quiet client has those of one second at once.
const RATE: usize = 100_000;
/// The least time for the bytes of three seconds, with a margin for rounding.
const DEBT: Duration = Duration::from_millis(1900);

/// Produces the bytes of three seconds, and returns `throttle_time_ms`.
fn write(wire: &mut Wire) -> i32 {
    let request = produce_request(-1, "t", &[(0, large(3 * RATE))]);
    let response: ProduceResponse = wire.call(ApiKey::Produce, 9, &request);
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    response.throttle_time_ms
}

/// Fetches from the start, and returns the number of batches and `throttle_time_ms`.
fn read(wire: &mut Wire) -> (usize, i32) {
    let request = fetch_request(vec![fetch_topic("t", vec![fetch_partition(0, 0, 1 << 20)])]);
    let response: FetchResponse = wire.call(ApiKey::Fetch, 12, &request);
    let batches = batches(records(&response.responses[0].partitions[0]));
    (batches.len(), response.throttle_time_ms)
}

fn with_quota(quota: &str) -> (Process, Wire) {
    let (node, mut wire) = node();
    create(&mut wire, "t", 1, &[]);
    node.script(&format!("ALTER QUOTA FOR {quota}"));
    (node, wire)
}

#[test]
fn a_producer_that_ignores_its_throttle_time_waits_all_the_same() {
    let (mut node, mut wire) = with_quota(&format!("CLIENT 'wire' WRITE {RATE}"));
    let start = Instant::now();
    assert!((2000..2100).contains(&write(&mut wire)));
    assert_eq!(read(&mut wire), (1, 0));
    assert!(start.elapsed() >= DEBT);
    assert_eq!(node.metric("tessaridb_throttled_requests_total{quota=\"write\"}"), 1);

    node.kill();
    node.restart();
    let mut wire = Wire::connect(node.kafka);
    until_led(&mut wire, "t");
    assert!(write(&mut wire) >= 2000, "the quota is stored");
    node.script("ALTER QUOTA FOR CLIENT 'wire' WRITE NONE; ALTER QUOTA FOR CLIENT 'other' WRITE 1");
    assert_eq!(write(&mut wire), 0);
}

#[test]
fn a_consumer_gets_at_least_one_batch_and_then_waits() {
    let (_node, mut wire) = with_quota(&format!("DEFAULT CLIENT READ {RATE}"));
    assert_eq!((write(&mut wire), write(&mut wire)), (0, 0));
    let start = Instant::now();
    let (batches, throttle) = read(&mut wire);
    assert!(batches == 1 && (2000..2100).contains(&throttle), "{batches} {throttle}");
    assert_eq!(read(&mut wire).0, 1);
    assert!(start.elapsed() >= DEBT);
}

#[test]
fn the_quota_of_a_user_holds_for_redis_clients_and_scripts() {
    let (node, _) = with_quota(&format!("DEFAULT USER WRITE {RATE} READ {RATE}"));
    let value = "x".repeat(RATE * 3 / 2);
    let mut redis = RespWire::connect(node.resp);

    // Both ports take from the same bucket.
    let start = Instant::now();
    assert!(!redis.ask(&["XADD", "t", "*", "v", &value]).starts_with('-'));
    node.script(&format!("INSERT INTO {DATABASE}.t (v) VALUES ('{value}')"));
    assert!(start.elapsed() >= DEBT);

    let start = Instant::now();
    assert!(redis.ask(&["XRANGE", "t", "-", "+"]).len() > 3 * RATE);
    redis.ask(&["PING"]);
    assert!(start.elapsed() >= DEBT);

    node.script(&format!("ALTER QUOTA FOR DEFAULT USER READ {}", RATE - 1));
    let start = Instant::now();
    for _ in 0..2 {
        node.script(&format!("READ FROM {DATABASE}.t LIMIT 2"));
    }
    assert!(start.elapsed() >= DEBT);
}
