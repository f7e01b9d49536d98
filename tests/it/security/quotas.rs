//! Quotas on each port. Times are checked only from below: a slow machine makes them longer.

use crate::resp::wire::Wire as RespWire;
use crate::support::requests::*;
use harness::process::Process;
use harness::requests::*;
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
use kafka_protocol::messages::{
    ApiKey, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse, FetchResponse, ProduceResponse,
};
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
#[ignore = "slow"]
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
fn a_consumer_gets_one_batch_and_then_none_until_its_debt_is_repaid() {
    let (node, mut wire) = with_quota(&format!("DEFAULT CLIENT READ {RATE}"));
    assert_eq!((write(&mut wire), write(&mut wire)), (0, 0));
    let start = Instant::now();
    assert_eq!(read(&mut wire), (1, 500));
    // A new connection does not help.
    until("the next batch", || read(&mut Wire::connect(node.kafka)).0 == 1);
    assert!(start.elapsed() >= DEBT);
}

/// Regression test: each new connection got one request past the quota.
#[test]
fn nothing_is_served_to_a_user_that_is_far_above_its_quota() {
    let (node, mut wire) = with_quota("DEFAULT USER WRITE 10 READ 10");
    assert_eq!(write(&mut wire), 50_000);
    assert_eq!(read(&mut Wire::connect(node.kafka)).0, 1);

    let request = produce_request(-1, "t", &[(0, batch(1))]);
    let response: Option<ProduceResponse> = Wire::connect(node.kafka).ask(ApiKey::Produce, 9, &request);
    assert_eq!(response, None);
    assert_eq!(read(&mut Wire::connect(node.kafka)).0, 0);
    let mut redis = RespWire::connect(node.resp);
    for command in [&["XADD", "t", "*", "v", "1"][..], &["XRANGE", "t", "-", "+"]] {
        assert!(redis.ask(command).contains("above its quota"), "{command:?}");
    }
    for script in [
        format!("INSERT INTO {DATABASE}.t (v) VALUES (1)"),
        format!("READ FROM {DATABASE}.t"),
    ] {
        let (status, body) = node.try_script(&script);
        assert!(status == 503 && body.contains("above its quota"), "{status} {body}");
    }
    node.script("ALTER QUOTA FOR DEFAULT USER WRITE NONE READ NONE");
    assert_eq!(redis.ask(&["XLEN", "t"]), ":1");
}

/// Regression test: waiting scripts filled the memory for requests, and blocked all other clients.
#[test]
fn a_script_that_waits_holds_no_memory() {
    let (mut node, mut wire) = with_quota("DEFAULT USER WRITE 10");
    let script = format!("INSERT INTO {DATABASE}.t (v) VALUES ('{}')", "x".repeat(RATE));
    std::thread::scope(|threads| {
        threads.spawn(|| node.ask(&script));
        until("the script has written", || read(&mut wire).0 == 1);
        let held = || node.metric("tessaridb_memory_used_bytes{budget=\"requests\"}");
        until("its memory is free", || held() == 0);
        assert_eq!(node.metric("tessaridb_http_scripts_running"), 1);
        node.signal(libc::SIGTERM);
    });
    assert!(node.ended().success());
}

#[test]
#[ignore = "slow"]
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
    redis.ask(&["XLEN", "t"]);
    assert!(start.elapsed() >= DEBT);

    node.script(&format!("ALTER QUOTA FOR DEFAULT USER READ {}", RATE - 1));
    let start = Instant::now();
    for _ in 0..2 {
        node.script(&format!("READ FROM {DATABASE}.t LIMIT 2"));
    }
    assert!(start.elapsed() >= DEBT);
}

/// `kafka-configs` requests SCRAM credentials when it describes the quotas of users, and fails without a response.
#[test]
fn no_user_has_scram_credentials() {
    let (_node, mut wire) = node();
    for (names, expected) in [(&[][..], &[][..]), (&["b", "a", "b"], &[91, 92])] {
        let users = names.iter().map(|name| UserName::default().with_name(text(name)));
        let request = DescribeUserScramCredentialsRequest::default().with_users(Some(users.collect()));
        let response: DescribeUserScramCredentialsResponse =
            wire.call(ApiKey::DescribeUserScramCredentials, 0, &request);
        let codes: Vec<i16> = response.results.iter().map(|result| result.error_code).collect();
        assert_eq!((response.error_code, &codes[..]), (0, expected));
    }
}
