//! Consumers with default settings notice neither a rolling restart nor a killed coordinator.
//!
//! `TESSARIDB_GROUP_ROUNDS=20` repeats both 20 times.

use super::balancer::haproxy::{self, Balancer};
use super::balancer::{Members, TOPIC, all_vote, declare};
use crate::support::acknowledged::Acknowledged;
use crate::support::load::{Load, Stream};
use crate::support::watcher::{CLIENTS, Watcher};
use harness::cluster::{Cluster, alone};
use harness::daemon::free_port;
use harness::process::Process;
use harness::wait::{eventually, until};
use serde_json::Value;
use std::time::Duration;

pub(super) const STREAM: Stream = Stream {
    topic: TOPIC,
    partitions: 6,
    interval: Duration::from_millis(400),
};

#[test]
#[ignore = "needs Python, Java"]
fn consumers_keep_their_partitions_when_the_coordinator_changes() {
    let _alone = alone();
    let mut cluster = Cluster::form(3);
    declare(cluster.nodes[0].http);
    let addresses: Vec<String> = cluster.nodes.iter().map(Process::bootstrap).collect();
    disturb(&mut cluster.nodes, &addresses.join(","));
}

#[test]
#[ignore = "needs Python, Java, apt"]
fn consumers_behind_one_address_keep_their_partitions_when_the_coordinator_changes() {
    let _alone = alone();
    let command = haproxy::command();
    let address = free_port();
    let mut members = Members::form(address);
    let balancer = Balancer::start(command, members.behind(), address);
    declare(balancer.http);
    disturb(&mut members.nodes, &format!("127.0.0.1:{address}"));
}

fn disturb(nodes: &mut [Process], bootstrap: &str) {
    let load = Load::start(&Acknowledged::default(), bootstrap, STREAM);
    let watchers = CLIENTS.map(|client| Watcher::start(client, bootstrap));
    for watcher in &watchers {
        for (protocol, number) in ["classic", "consumer"]
            .into_iter()
            .flat_map(|one| [(one, 0), (one, 1), (one, 2)])
        {
            watcher.join(&format!("{}_{protocol}/{number}", watcher.client), protocol, TOPIC);
        }
    }
    for watcher in &watchers {
        watcher.until("each consumer has its share", |_, group| {
            group.is_shared(3, STREAM.partitions)
        });
    }
    coordinator(nodes);
    let goes_on = |what: &str, nodes: &[Process]| {
        until("all vote", || all_vote(nodes));
        watchers
            .iter()
            .for_each(|watcher| watcher.reads_on(what, STREAM.partitions, 2));
    };
    goes_on("the start", nodes);
    let before = callbacks_and_members(&watchers, &nodes[0]);

    let rounds = std::env::var("TESSARIDB_GROUP_ROUNDS").map_or(1, |rounds| rounds.parse().unwrap());
    for round in 0..rounds {
        for number in 0..nodes.len() {
            assert!(nodes[number].terminate().success());
            nodes[number].restart();
            goes_on(&format!("round {round}, restart of member {number}"), nodes);
        }
        let killed = coordinator(nodes);
        nodes[killed].kill();
        coordinator(nodes);
        nodes[killed].restart();
        goes_on(&format!("round {round}, kill of member {killed}"), nodes);
    }
    // Each consumer has sent a heartbeat to the last coordinator after this.
    watchers[0].reads_on("the end", STREAM.partitions, 10);
    goes_on("the end", nodes);
    assert_eq!(callbacks_and_members(&watchers, &nodes[0]), before);
    println!("{rounds} rounds, {} records", load.finish());
}

/// Waits for a node that coordinates all four groups as stable ones.
fn coordinator(nodes: &[Process]) -> usize {
    let is_coordinator = |node: &Process| {
        let stable = |name| node.try_metric(&format!(r#"tessaridb_groups{{type="{name}",state="Stable"}}"#));
        stable("classic") == Some(2) && stable("consumer") == Some(2)
    };
    let mut found = None;
    until("a node coordinates the groups", || {
        found = nodes.iter().position(is_coordinator);
        found.is_some()
    });
    found.unwrap()
}

/// For each group, the number of callbacks and the member ids.
fn callbacks_and_members(watchers: &[Watcher], node: &Process) -> Vec<(usize, Vec<String>)> {
    let mut all = Vec::new();
    for watcher in watchers {
        for (name, group) in watcher.groups().iter() {
            let script = format!("INFO FOR GROUP '{name}'");
            let info: Value = eventually("the group is described", || node.api().value(&script));
            let members = info["members"].as_array().expect("members");
            let ids = Vec::from_iter(
                members
                    .iter()
                    .map(|member| member["id"].as_str().expect("an id").to_owned()),
            );
            assert_eq!(ids.len(), 3, "{info}");
            all.push((group.callbacks.len(), ids));
        }
    }
    all
}
