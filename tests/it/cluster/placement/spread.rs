//! Twelve members work as one store, and not as four stores of three.

use super::{member_figures, until_no_moves};
use harness::cluster::{Cluster, alone, metadata};
use harness::wait::eventually;
use harness::wire::Wire;
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use std::collections::{BTreeMap, BTreeSet};

const MEMBERS: usize = 12;
const PARTITIONS: usize = 120;

fn partitions(cluster: &Cluster, topic: &str) -> Vec<MetadataResponsePartition> {
    let mut wire = Wire::connect(cluster.nodes[0].kafka);
    metadata(&mut wire, &format!("shop.orders.{topic}")).partitions
}

fn count_each(brokers: impl Iterator<Item = i32>) -> BTreeMap<i32, usize> {
    let mut counts = BTreeMap::new();
    for broker in brokers {
        *counts.entry(broker).or_default() += 1;
    }
    counts
}

/// Waits until the first `members` lead all partitions, each between 0.5 and 1.4 times the mean.
fn until_leaders_are_even(cluster: &Cluster, members: usize) {
    let mean = PARTITIONS as f64 / members as f64;
    let led = eventually("the members lead similar shares", || {
        let mut led = member_figures(cluster, "leading_partitions");
        led.truncate(members);
        let is_even = led.iter().all(|count| (0.5..=1.4).contains(&(*count as f64 / mean)));
        let is_complete = led.iter().sum::<i64>() == PARTITIONS as i64;
        if is_even && is_complete { Ok(led) } else { Err(led) }
    });
    eprintln!("{members} members lead {led:?}");
}

#[test]
#[ignore = "slow"]
fn members_have_many_partners_and_share_the_leaderships_of_a_dead_one() {
    let _alone = alone();
    let mut cluster = Cluster::form(MEMBERS);
    cluster.define_topic("wide", PARTITIONS);
    until_leaders_are_even(&cluster, MEMBERS);
    until_no_moves(&cluster);

    let mut partners: BTreeMap<i32, BTreeSet<i32>> = BTreeMap::new();
    for partition in partitions(&cluster, "wide") {
        for broker in &partition.replica_nodes {
            let others = partition.replica_nodes.iter().filter(|other| *other != broker);
            partners
                .entry(broker.0)
                .or_default()
                .extend(others.map(|other| other.0));
        }
    }
    eprintln!("partners: {:?}", Vec::from_iter(partners.values().map(BTreeSet::len)));
    assert_eq!(partners.len(), MEMBERS);
    assert!(partners.values().all(|others| others.len() >= 6), "{partners:?}");

    cluster.nodes[MEMBERS - 1].kill();
    until_leaders_are_even(&cluster, MEMBERS - 1);
}

#[test]
#[ignore = "slow"]
fn a_topic_that_is_created_after_growth_is_spread_over_all_members() {
    let _alone = alone();
    let grown = MEMBERS + 1;
    let cluster = Cluster::start(grown);
    cluster.add_members(0..MEMBERS);
    cluster.define_topic_among(MEMBERS, "wide", PARTITIONS);
    cluster.add_members(MEMBERS..grown);
    until_leaders_are_even(&cluster, grown);
    until_no_moves(&cluster);

    // An even share is six replicas and two leaderships.
    cluster.define_topic("late", 2 * grown);
    let replicas = partitions(&cluster, "late")
        .into_iter()
        .flat_map(|partition| partition.replica_nodes);
    let held = count_each(replicas.map(|broker| broker.0));
    assert!(
        held.len() == grown && held.values().all(|count| (3..=9).contains(count)),
        "replicas: {held:?}"
    );
    let led = eventually("all members lead a part of the topic", || {
        let led = count_each(
            partitions(&cluster, "late")
                .iter()
                .map(|partition| partition.leader_id.0),
        );
        let is_spread = led.len() == grown && led.iter().all(|(broker, count)| *broker >= 0 && *count <= 4);
        if is_spread { Ok(led) } else { Err(led) }
    });
    eprintln!("replicas: {held:?}, leaders: {led:?}");
}
