//! Overloads members that can send only 1 Mbit/s.
//!
//! * **Progress:** if the others are faster, writes continue within [`REPLACED_MS`].
//! * **Calm:** the slow member then gets no leadership back, until its link has recovered. If all members are equally
//!   slow, no leadership moves.

use super::hiccups::{settle, terms, wait, with_clients};
use super::pass;
use crate::client::{Client, Route};
use crate::history::Violation;
use crate::invariants::hiccups::{Promise, no_election};
use crate::node::{Node, id_of};
use crate::plan::uplinks::SlowUplinks;
use crate::replicas::open_nodes;
use crate::workload::{Clients, producer};
use crate::world::World;
use record::BatchBuilder;
use std::time::Duration;
use tokio::task::JoinSet;

/// Bytes per millisecond.
const RATE: u64 = 125;
/// The longest wait of a write while a leader with a slow link is replaced.
const REPLACED_MS: u64 = 15_000;
/// More than the first hold-down and the time between two measurements of a link.
const WATCHED_MS: u64 = 35_000;

pub fn simulate(world: &mut World, slow: SlowUplinks, clients: &Clients) -> Result<(), Violation> {
    let plan = &clients.plan;
    let before = settle(world, clients)?;
    let leaders = Vec::from_iter((0..plan.partitions).map(|partition| leader_of(world, clients, partition)));
    let victim = leaders[0];
    world.history.note(format_args!("{slow:?}, leaders {leaders:?}"));
    let mut load = JoinSet::new();
    for (partition, &leader) in (0..).zip(&leaders).take(if slow.loads_all { usize::MAX } else { 1 }) {
        let is_left = leader == victim && !slow.is_everywhere;
        let node = if is_left { (victim + 1) % plan.nodes } else { leader };
        let _within = world.clients.enter();
        load.spawn(produce(clients.clone(), node, partition));
    }
    if slow.is_everywhere {
        (0..plan.nodes).for_each(|node| world.net.limit_sending(id_of(node), RATE));
        pass(world, clients, WATCHED_MS)?;
        world.history.report(|_| no_election(&before, &terms(world)));
        return Ok(());
    }

    let promise = Promise {
        is_calm: false,
        within: REPLACED_MS,
    };
    let is_named = |node: &Node| node.broker.routes().members().slow_links.contains_key(&id_of(victim));
    with_clients(world, clients, Some(victim), promise, |world| {
        world.net.limit_sending(id_of(victim), RATE);
        pass(world, clients, 2 * REPLACED_MS)?;
        let replaced = terms(world);
        pass(world, clients, WATCHED_MS)?;
        world.history.report(|_| no_election(&replaced, &terms(world)));
        Ok(())
    })?;
    // A short lease may expire on that link before any measurement ends. The member is then reported as silent.
    wait(world, clients, "the slow link is not reported", |world| {
        plan.extra_lease() == 0 || open_nodes(world).all(is_named)
    })?;
    drop(load);
    world.net.free_all();
    wait(world, clients, "the link is still reported as slow", |world| {
        !open_nodes(world).any(is_named)
    })?;
    settle(world, clients).map(drop)
}

fn leader_of(world: &World, clients: &Clients, partition: u32) -> usize {
    let range = clients.topic.partitions[partition as usize];
    let leader = open_nodes(world).find_map(|node| node.broker.routes().table().range(range));
    let leads = |node: &usize| Some(id_of(*node)) == leader.map(|leader| leader.node);
    (0..clients.plan.nodes).find(leads).expect("the leaders have settled")
}

/// Sends about 200 kB/s through `node`, without waiting for responses.
async fn produce(clients: Clients, node: usize, partition: u32) {
    let mut requests = JoinSet::new();
    loop {
        let mut client = Client::new(&clients, format!("load{partition}"));
        client.pinned = Some(node);
        let batch = producer::batch(BatchBuilder::new(), 0, 0..190);
        let request = producer::request(&client, &clients.topic, partition, batch);
        requests.spawn(async move { client.send(&Route::Any, &request, &[]).await.is_ok() });
        while requests.try_join_next().is_some() {}
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
