//! The limit on the pairs of an idempotent producer and a partition that a range remembers.

use crate::support::requests::{create, idempotent_batch, new_producer_id, node, produce, produce_one};
use harness::cluster::Cluster;
use harness::process::Process;
use harness::wait::{until, until_some};
use harness::wire::Wire;

const EVICTIONS: &str = "tessaridb_early_producer_evictions_total";

#[test]
#[ignore = "slow"]
fn a_retry_is_stored_once_among_450_producers_on_500_partitions() {
    let (node, mut wire) = node();
    create(&mut wire, "wide", 500, &[]);
    let producers: Vec<i64> = (0..450).map(|_| new_producer_id(&mut wire)).collect();
    let mut write = |producer: i64, offset: i64| {
        let batch = idempotent_batch(producer, 0, 0);
        let batches: Vec<_> = (0..500).map(|partition| (partition, batch.clone())).collect();
        for response in produce(&mut wire, "wide", &batches) {
            assert_eq!((response.error_code, response.base_offset), (0, offset));
        }
    };
    for (offset, producer) in (0..).zip(&producers) {
        write(*producer, offset);
    }
    write(producers[0], 0);
    assert_eq!(node.metric(EVICTIONS), 0);
}

/// Sends the first batch of `producer` until it is acknowledged, and returns its offset.
fn write_first_batch(wire: &mut Wire, producer: i64) -> i64 {
    until_some("the batch is stored", || {
        let (error, offset) = produce_one(wire, "shop.orders.paid", idempotent_batch(producer, 0, 0));
        (error == 0).then_some(offset)
    })
}

fn restart_with_a_low_limit(node: &mut Process) {
    node.kill();
    node.add_variable("TESSARIDB_MAX_PRODUCER_PAIRS", "100");
    node.restart();
}

#[test]
#[ignore = "slow"]
fn replicas_with_different_limits_evict_alike_and_health_warns() {
    let mut cluster = Cluster::form(3);
    cluster.define_topic("paid", 1);
    cluster.until_in_sync();
    let mut wire = Wire::connect(cluster.nodes[0].kafka);
    let producers: Vec<i64> = (0..160).map(|_| new_producer_id(&mut wire)).collect();
    for producer in &producers[..150] {
        write_first_batch(&mut wire, *producer);
    }

    // A member's own limit applies neither to its replay, nor to the writes through other members.
    restart_with_a_low_limit(&mut cluster.nodes[2]);
    cluster.until_in_sync();
    for producer in &producers[150..159] {
        write_first_batch(&mut wire, *producer);
    }
    assert_eq!(write_first_batch(&mut wire, producers[0]), 0);
    cluster.wait_for("the flags differ", &[0], "INFO FOR HEALTH", |health| {
        health.contains("runs with --max-producer-pairs 100") && !health.contains("duplicates")
    });

    write_first_batch(&mut Wire::connect(cluster.nodes[2].kafka), producers[159]);
    for node in &cluster.nodes {
        until("each replica evicts the older half", || node.metric(EVICTIONS) == 80);
    }
    cluster.wait_for("health warns", &[0, 1, 2], "INFO FOR HEALTH", |health| {
        health.contains("duplicates") && health.contains("Raise --max-producer-pairs")
    });
    assert_eq!(write_first_batch(&mut wire, producers[80]), 80);
    // An evicted producer is not refused.
    assert_eq!(write_first_batch(&mut wire, producers[79]), 160);
}
