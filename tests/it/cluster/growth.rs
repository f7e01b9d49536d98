//! A store that gains and loses members, through TessariQL alone, while clients write and read.
//!
//! `TESSARIDB_GROWTH_MB=1000` fills the store with a gigabyte first.

use crate::support::acknowledged::Acknowledged;
use crate::support::group_member::{Ledger, Member};
use crate::support::load::{Load, Stream};
use harness::cluster::{Cluster, alone, stored_partitions};
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::messages::{ApiKey, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse};
use ql::{Value, parse_literal};
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use std::time::{Duration, Instant};

const STREAM: Stream = Stream {
    topic: "shop.orders.growing",
    partitions: 6,
    interval: Duration::from_millis(300),
};
/// Of the topic that holds the old records.
const OLD_PARTITIONS: usize = 18;

/// A number from the row of each member in `INFO FOR NODE`.
pub(super) fn of_members(reported: &str, field: &str) -> Vec<i64> {
    let number = |member: &Value| match member.field(field) {
        Value::Int(number) => *number,
        _ => 0,
    };
    let node = parse_literal(reported.trim()).unwrap();
    node.field("members").items().iter().map(number).collect()
}

/// Whether the store has `count` members with all their replicas, and each is within 25 % of an even share.
pub(super) fn is_even(reported: &str, count: usize) -> bool {
    let is_even = |field, slack| {
        let loads = of_members(reported, field);
        let even = loads.iter().sum::<i64>() / count as i64;
        loads.iter().all(|load| (load - even).abs() <= slack + even / 4)
    };
    let has_settled = reported.matches("state: 'voting'").count() == count && reported.contains("ranges: 0");
    let has_count = of_members(reported, "replicas").len() == count;
    // A few megabytes are not worth a move.
    has_settled && has_count && is_even("leading_partitions", 0) && is_even("bytes", 32 << 20)
}

fn fill(bootstrap: &str) {
    let megabytes = std::env::var("TESSARIDB_GROWTH_MB").map_or(2, |megabytes| megabytes.parse().unwrap());
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .create()
        .unwrap();
    let value = vec![7; 100_000];
    for number in 0..megabytes * 10 {
        let record = BaseRecord::<(), _>::to("shop.orders.old").partition(number % OLD_PARTITIONS as i32);
        producer
            .send(record.payload(&value))
            .map_err(|(error, _)| error)
            .unwrap();
        if number % 100 == 99 {
            producer.flush(Duration::from_secs(60)).unwrap();
        }
    }
    producer.flush(Duration::from_secs(60)).unwrap();
}

/// The numbers of replicas, of those being added, and of those being removed, for each partition that moves.
fn reassignments(cluster: &Cluster) -> Vec<(usize, usize, usize)> {
    let request = ListPartitionReassignmentsRequest::default().with_topics(None);
    let mut wire = Wire::connect(cluster.nodes[0].kafka);
    let listed: ListPartitionReassignmentsResponse = wire.call(ApiKey::ListPartitionReassignments, 0, &request);
    let partitions = listed.topics.iter().flat_map(|topic| &topic.partitions);
    partitions
        .map(|one| {
            (
                one.replicas.len(),
                one.adding_replicas.len(),
                one.removing_replicas.len(),
            )
        })
        .collect()
}

#[test]
#[ignore = "slow"]
fn a_topic_spreads_over_six_members_and_gathers_on_three_under_clients() {
    let _alone = alone();
    let cluster = Cluster::start(6);
    cluster.nodes[0].script(&format!(
        "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; \
         DEFINE TOPIC growing PARTITIONS {} BY id; DEFINE TOPIC old PARTITIONS {OLD_PARTITIONS} BY id",
        STREAM.partitions
    ));
    let first = cluster.nodes[0].bootstrap();
    fill(&first);
    let acknowledged = Acknowledged::default();
    let load = Load::start(&acknowledged, &first, STREAM);
    let ledger = Ledger::new(&first, STREAM.topic);
    let group = [0, 1].map(|number| Member::start(&ledger, number, &[("group.id", "growing")]));
    let settle = |members: &[usize], since: Instant| {
        cluster.wait("the members have even shares", members, |reported| {
            is_even(reported, members.len())
        });
        for partition in 0..STREAM.partitions {
            let next = load.next(partition);
            until("records are stored", || {
                acknowledged.first_from(partition as i32, next).is_some()
            });
        }
        let reported = cluster.anywhere(members, "INFO FOR NODE");
        let [led, bytes] = ["leading_partitions", "bytes"].map(|field| of_members(&reported, field));
        let took = since.elapsed();
        let wait = acknowledged.longest_wait(since);
        eprintln!("{took:.1?}, at most {wait:.1?} without an acknowledgement. Leaders {led:?}, bytes {bytes:?}");
    };
    let add =
        |members: std::ops::Range<usize>| members.for_each(|member| drop(cluster.anywhere(&[0], &cluster.row(member))));

    let start = Instant::now();
    add(0..3);
    settle(&[0, 1, 2], start);

    // At a byte per second, no move ends.
    let start = Instant::now();
    cluster.anywhere(&[0], "ALTER STORE MOVE RATE 1");
    add(3..6);
    until("partitions are being reassigned", || {
        reassignments(&cluster)
            .iter()
            .any(|(all, adding, removing)| *adding > 0 && *all == 3 + removing)
    });
    cluster.anywhere(&[0], "ALTER STORE MOVE RATE 100000000");
    settle(&[0, 1, 2, 3, 4, 5], start);
    until("the copies that have moved are deleted", || {
        cluster
            .nodes
            .iter()
            .all(|node| stored_partitions(node).len() < OLD_PARTITIONS)
    });

    // Drain a member, and remove the first three.
    cluster.anywhere(&[4], "DEFINE NODE ROLES serving");
    cluster.wait("it leads nothing", &[4], |reported| {
        reported.contains("state: 'following'") && of_members(reported, "leading")[4] == 0
    });
    cluster.anywhere(&[0], "ALTER REPLICA m4 ROLES serving, writable, coordinating");
    let start = Instant::now();
    let staying = [3, 4, 5];
    (0..3).for_each(|going| cluster.drop_member(3, going));
    settle(&staying, start);
    cluster.cannot_come_back(3, 0);

    let sent = load.finish();
    assert_eq!(acknowledged.count(), sent, "all was acknowledged in the end");
    ledger.wait(sent as usize);
    group.into_iter().for_each(Member::stop);
    ledger.check();
    for member in staying {
        acknowledged.check(
            &cluster.nodes[member].bootstrap(),
            STREAM.topic,
            STREAM.partitions as i32,
        );
    }
}
