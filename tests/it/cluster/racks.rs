//! Six members in three racks.

use super::growth::{is_even, of_members};
use crate::support::acknowledged::Acknowledged;
use crate::support::group_member::{Ledger, Member};
use crate::support::load::{Load, Stream};
use harness::cluster::{Cluster, alone};
use harness::wait::until;
use std::time::{Duration, Instant};

const STREAM: Stream = Stream {
    topic: "shop.orders.zoned",
    partitions: 6,
    interval: Duration::from_millis(300),
};
const RACKS: [&str; 6] = ["a", "a", "b", "b", "c", "c"];

#[test]
#[ignore = "slow"]
fn consumers_read_in_their_rack_and_the_store_survives_the_loss_of_one() {
    let _alone = alone();
    let mut cluster = Cluster::start(6);
    // The last member has its rack from the flag.
    cluster.nodes[5].add_argument("--rack=c");
    cluster.nodes[5].kill();
    cluster.nodes[5].restart();
    for (member, rack) in RACKS[..5].iter().enumerate() {
        cluster.anywhere(&[0], &format!("{} RACK '{rack}'", cluster.row(member)));
    }
    cluster.anywhere(&[0], &cluster.row(5));
    let all = [0, 1, 2, 3, 4, 5];
    cluster.wait("all vote", &all, |reported| {
        is_even(reported, 6) && reported.matches("rack: ").count() == 6
    });
    cluster.define_topic("zoned", STREAM.partitions);
    cluster.wait("the members have even shares", &all, |reported| is_even(reported, 6));
    cluster.until_healthy(&all);

    let bootstrap = cluster.nodes[2].bootstrap();
    let acknowledged = Acknowledged::default();
    let load = Load::start(&acknowledged, &bootstrap, STREAM);
    let ledger = Ledger::new(&bootstrap, STREAM.topic);
    let consumer = Member::start(&ledger, 0, &[("group.id", "zoned"), ("client.rack", "b")]);
    ledger.wait(100);
    let read: Vec<u64> = cluster
        .nodes
        .iter()
        .map(|node| node.metric("tessaridb_read_bytes_total"))
        .collect();
    assert!((read[2] + read[3]) * 100 >= read.iter().sum::<u64>() * 95, "{read:?}");

    // The first member leads the catalog.
    let killed = Instant::now();
    cluster.nodes[..2].iter_mut().for_each(|node| node.kill());
    for partition in 0..STREAM.partitions {
        let next = load.next(partition);
        until("records are stored", || {
            acknowledged.first_from(partition as i32, next).is_some()
        });
    }
    ledger.wait(acknowledged.count() as usize);
    eprintln!(
        "bytes read at each member: {read:?}. All went on {:.1?} after the kill",
        killed.elapsed()
    );

    // The other two racks get three replicas of everything.
    cluster.anywhere(&[2], "ALTER STORE REPLACE AFTER 10s");
    cluster.wait("the copies are made again", &[2], |reported| {
        of_members(reported, "replicas")[..2] == [0, 0] && reported.contains("ranges: 0")
    });
    cluster.wait_for("health names a rack", &[2], "INFO FOR HEALTH", |health| {
        health.contains("a failure of rack") && !health.contains("with a replica that is unreachable")
    });

    let sent = load.finish();
    ledger.wait(sent as usize);
    consumer.stop();
    ledger.check();
    acknowledged.check(&bootstrap, STREAM.topic, STREAM.partitions as i32);
}
