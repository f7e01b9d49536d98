//! A follower serves records from its own replica, with the same guarantees as the leader.
//!
//! On a busy machine, leaders change, replicas lag and connections close. So each step is repeated until it gets a
//! response.

use crate::resp::wire::Wire as RespWire;
use crate::support::requests::{batches, records};
use harness::cluster::Cluster;
use harness::connection::Connection;
use harness::process::Process;
use harness::requests::{fetch_partition, fetch_request, fetch_topic, produce_request};
use harness::wait::{TIMEOUT, eventually, until, until_some};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{ApiKey, FetchResponse, ProduceResponse};
use record::{BatchBuilder, NewRecord};

const TOPIC: &str = "shop.orders.t";
const USE: &str = "USE NAMESPACE shop DATABASE orders";
const RECORD_BYTES: usize = 2000;

fn form() -> Cluster {
    let cluster = Cluster::form(3);
    cluster.define_topic("t", 1);
    cluster.until_topic("the partition has three copies", &[0, 1, 2], "t", |topic| {
        topic.partitions[0].in_sync.len() == 3
    });
    cluster
}

/// The partition's leader and a follower. That is not the first member, which leads the catalog.
fn roles(cluster: &Cluster) -> (&Process, &Process) {
    let leader = cluster.leading_members("t")[0];
    (&cluster.nodes[leader], &cluster.nodes[if leader == 2 { 1 } else { 2 }])
}

fn connect(node: &Process) -> Option<Connection> {
    Connection::open(([127, 0, 0, 1], node.kafka).into(), TIMEOUT).ok()
}

/// Stores a record, and returns its offset.
fn produce(cluster: &Cluster) -> i64 {
    let mut batch = BatchBuilder::new();
    let record = NewRecord {
        value: Some(&[b'v'; RECORD_BYTES]),
        ..NewRecord::default()
    };
    batch.push(record).unwrap();
    let request = produce_request(-1, TOPIC, &[(0, batch.build().unwrap())]);
    until_some("a record is stored", || {
        let mut connection = connect(roles(cluster).0)?;
        let sent = connection.send(ApiKey::Produce, 9, &request).ok()?;
        let response: ProduceResponse = connection.receive(ApiKey::Produce, 9, sent, TIMEOUT).ok()??;
        let stored = &response.responses[0].partition_responses[0];
        (stored.error_code == 0).then_some(stored.base_offset)
    })
}

/// Sends a fetch of one batch. The result receives its response, which is `None` after any error.
fn send_fetch(node: &Process, offset: i64, wait_ms: i32) -> impl FnOnce() -> Option<PartitionData> {
    let topic = fetch_topic(TOPIC, vec![fetch_partition(0, offset, 1)]);
    let request = fetch_request(vec![topic]).with_max_wait_ms(wait_ms);
    let mut connection = connect(node);
    let sent = connection
        .as_mut()
        .and_then(|open| open.send(ApiKey::Fetch, 11, &request).ok());
    move || {
        let mut response: FetchResponse = connection?.receive(ApiKey::Fetch, 11, sent?, TIMEOUT).ok()??;
        response
            .responses
            .pop()?
            .partitions
            .pop()
            .filter(|found| found.error_code == 0)
    }
}

fn redis(node: &Process, command: &[&str]) -> Option<String> {
    let mut wire = RespWire::connect(node.resp);
    wire.send(command).ok()?;
    wire.next()
}

/// Repeats `read` at a follower until that returns a record, and the leader sends none. It gets a new record's offset.
fn until_served_by_replica(cluster: &Cluster, what: &str, read: impl Fn(&Process, i64) -> Option<usize>) {
    eventually(&format!("the copy serves {what}"), || {
        let offset = produce(cluster);
        let (leader, follower) = roles(cluster);
        let served = || [leader, follower].map(|node| node.metric("tessaridb_read_bytes_total"));
        let before = served();
        let bytes = read(follower, offset);
        let after = served();
        if bytes >= Some(RECORD_BYTES) && after[0] == before[0] && after[1] > before[1] {
            Ok(())
        } else {
            Err((bytes, before, after))
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_follower_serves_every_port_from_its_replica() {
    let cluster = form();
    until_served_by_replica(&cluster, "a fetch", |node, offset| {
        Some(records(&send_fetch(node, offset, 0)()?).len())
    });
    until_served_by_replica(&cluster, "a fetch that waits", |node, offset| {
        let response = send_fetch(node, offset + 1, 600_000);
        produce(&cluster);
        Some(records(&response()?).len())
    });
    for command in [
        &["XRANGE", TOPIC, "-", "+", "COUNT", "1"][..],
        &["XREVRANGE", TOPIC, "+", "-", "COUNT", "1"],
        &["XREAD", "COUNT", "1", "STREAMS", TOPIC, "0"],
        &["XREADGROUP", "GROUP", "g", "w", "COUNT", "1", "STREAMS", TOPIC, ">"],
    ] {
        until_served_by_replica(&cluster, command[0], |node, _| {
            redis(node, &["XGROUP", "CREATE", TOPIC, "g", "0"])?;
            Some(redis(node, command)?.len())
        });
    }
    until_served_by_replica(&cluster, "TessariQL", |node, _| {
        Some(node.ask(&format!("{USE}; READ FROM t LIMIT 1"))?.1.len())
    });
}

#[test]
#[ignore = "slow"]
fn a_fetch_at_a_follower_sees_each_acknowledged_record() {
    let cluster = form();
    for _ in 0..10 {
        let (_, follower) = roles(&cluster);
        // Raft delays the notice of a commit that follows another one.
        produce(&cluster);
        let offset = produce(&cluster);
        let found = until_some("the fetch succeeds", || send_fetch(follower, offset, 0)());
        assert_eq!(batches(records(&found)), [(offset, offset)]);
    }
}

#[test]
#[ignore = "slow"]
fn records_stay_deleted_at_a_follower_that_was_paused() {
    let cluster = form();
    produce(&cluster);
    until_served_by_replica(&cluster, "a backlog", |node, _| {
        Some(records(&send_fetch(node, 0, 0)()?).len())
    });
    let (leader, follower) = roles(&cluster);
    follower.freeze();
    until("the records are deleted", || {
        redis(leader, &["XTRIM", TOPIC, "MAXLEN", "0"]).is_some_and(|reply| reply.starts_with(':'))
    });
    let response = send_fetch(follower, 0, 0);
    follower.signal(libc::SIGCONT);
    assert_eq!(response(), None);
}
