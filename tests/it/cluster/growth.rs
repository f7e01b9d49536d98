//! A store that gains and loses members, through TessariQL alone, while clients write and read.

use crate::support::acknowledged::Acknowledged;
use crate::support::cluster::{Cluster, held};
use crate::support::group_member::{Ledger, Member, until};
use crate::support::load::{Load, Stream};
use std::time::{Duration, Instant};

const PARTITIONS: usize = 4;
const STREAM: Stream = Stream {
    topic: "shop.orders.growing",
    partitions: PARTITIONS,
    pace: Duration::from_millis(100),
};

/// The row of a member in `INFO FOR NODE`.
fn row(reported: &str, member: usize) -> &str {
    let name = format!("name: 'm{member}'");
    reported
        .split("{ at: ")
        .find(|row| row.contains(&name))
        .unwrap_or_default()
}

fn all_vote(reported: &str, members: &[usize]) -> bool {
    let votes = |member: &usize| row(reported, *member).contains("state: 'voting'");
    reported.matches("name: 'm").count() == members.len() && members.iter().all(votes)
}

/// Waits until the members are voters and have every partition.
fn settle(cluster: &Cluster, members: &[usize]) {
    cluster.wait("the members vote", members, |reported| all_vote(reported, members));
    let every: Vec<u32> = (0..PARTITIONS as u32).collect();
    until("each holds every partition", || {
        members.iter().all(|member| held(&cluster.nodes[*member]) == every)
    });
}

#[test]
#[ignore = "slow"]
fn a_store_grows_to_five_members_and_shrinks_to_three_under_clients() {
    let cluster = Cluster::start(5);
    cluster.nodes[0].script(&format!(
        "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; \
         DEFINE TOPIC growing PARTITIONS {PARTITIONS} BY id;"
    ));
    let first = cluster.nodes[0].bootstrap();
    let acknowledged = Acknowledged::default();
    let load = Load::start(&acknowledged, &first, STREAM);
    let ledger = Ledger::new(&first, STREAM.topic);
    let group = [0, 1].map(|number| Member::start(&ledger, number, &[("group.id", "growing")]));
    let goes_on = |what: &str, since: Instant| {
        for partition in 0..PARTITIONS {
            let next = load.next(partition);
            until(what, || acknowledged.first_from(partition as i32, next).is_some());
        }
        let (took, wait) = (since.elapsed(), acknowledged.longest_wait(since));
        eprintln!("{what}: {took:?}, at most {wait:?} without an acknowledgement");
    };
    goes_on("one node", Instant::now());

    for (joining, members) in [(0..3, vec![0, 1, 2]), (3..5, vec![0, 1, 2, 3, 4])] {
        let start = Instant::now();
        for member in joining {
            cluster.anywhere(&[0], &cluster.row(member));
        }
        settle(&cluster, &members);
        goes_on(&format!("{} members", members.len()), start);
    }

    // Drain a member: it first loses its leaderships, then its replicas. Then it gets both back.
    let mut all = vec![0, 1, 2, 3, 4];
    let start = Instant::now();
    cluster.anywhere(&[4], "DEFINE NODE ROLES serving");
    let follows = |reported: &str| {
        let row = row(reported, 4);
        row.contains("state: 'following'") && row.contains("leading: 0")
    };
    cluster.wait("it leads nothing", &all, follows);
    assert!(!held(&cluster.nodes[4]).is_empty(), "it serves still");
    cluster.anywhere(&[0], "ALTER REPLICA m4 ROLES writable");
    until("it holds nothing", || held(&cluster.nodes[4]).is_empty());
    cluster.wait("it follows", &all, follows);
    cluster.anywhere(&[0], "ALTER REPLICA m4 ROLES serving, writable, coordinating");
    settle(&cluster, &all);
    goes_on("drained and back", start);

    // Remove two members, leaders first.
    let leaders = cluster.leading_members("growing");
    all.sort_by_key(|member| !leaders.contains(member));
    let staying = all.split_off(2);
    let start = Instant::now();
    for going in &all {
        cluster.drop_member(staying[0], *going);
    }
    settle(&cluster, &staying);
    goes_on("three members again", start);
    for going in &all {
        cluster.cannot_come_back(staying[0], *going);
    }

    let sent = load.finish();
    assert_eq!(acknowledged.count(), sent, "all was acknowledged in the end");
    ledger.wait(sent as usize);
    group.into_iter().for_each(Member::stop);
    ledger.check();
    for member in staying {
        acknowledged.check(&cluster.nodes[member].bootstrap(), STREAM.topic, PARTITIONS as i32);
    }
}
