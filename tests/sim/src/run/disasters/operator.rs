//! The operator's everyday tools. The simulation goes on while the operator waits for a result.

use crate::history::Violation;
use crate::node::{Node, ProcessPhase};
use crate::plan::disasters::Disasters;
use crate::run::{pass, step};
use crate::workload::Clients;
use crate::workload::disasters::admin::{self, DATABASE};
use crate::workload::disasters::veterans::Veterans;
use crate::workload::statements::{StatementError, complete, execute};
use crate::world::World;
use cluster::catalog::{CatalogState, Topic};
use futures::FutureExt;
use ql::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::RangeId;

/// Name of the invariant that each procedure ends, and leaves an ordinary store.
const NAME: &str = "ordinary";
/// The longest time that the operator waits for anything, in milliseconds.
pub const PATIENCE_MS: u64 = 45_000;
/// Milliseconds between two looks of a waiting operator.
const LOOK_MS: u64 = 250;

pub type Done<T = ()> = Result<T, Violation>;

pub struct Operator<'a> {
    pub world: &'a mut World,
    pub clients: Clients,
    /// Whether the store may have lost something that the backup has.
    pub may_have_lost: bool,
    /// Whether the store has begun a new incarnation since the last `BACKUP STORE FORCE`.
    pub has_new_incarnation: bool,
    /// The topics that took new records after a recovery had undone their drop. The backup lists both of their drops.
    pub revived: BTreeSet<String>,
    /// The ranges whose loss the operator has confirmed with `--give-up-only-replicas`.
    pub confirmed_ranges: BTreeSet<RangeId>,
    /// The ranges that `unsafe-recover` has found still within their parents. A parent's confirmed loss includes them.
    pub unborn_ranges: BTreeSet<RangeId>,
    pub veterans: Vec<Arc<Veterans>>,
}

/// The name of the member on a machine. Its successors get the same name and address.
pub fn name_of(node: usize) -> String {
    format!("member{node}")
}

pub fn fail<T>(what: String) -> Done<T> {
    Err(Violation { invariant: NAME, what })
}

impl<'a> Operator<'a> {
    pub fn new(world: &'a mut World, clients: &Clients) -> Self {
        Self {
            world,
            clients: clients.clone(),
            may_have_lost: false,
            has_new_incarnation: false,
            revived: BTreeSet::new(),
            confirmed_ranges: BTreeSet::new(),
            unborn_ranges: BTreeSet::new(),
            veterans: Vec::new(),
        }
    }

    pub fn pass(&mut self, ms: u64) -> Done {
        pass(self.world, &self.clients, ms)
    }

    /// True once in so many calls.
    pub fn one_in(&self, calls: u64) -> bool {
        self.clients.endpoints.any(calls) == 0
    }

    /// Waits for the work of a client. `failure` describes the violation if it does not end.
    pub fn finish<T: Send + 'static>(
        &mut self,
        failure: &str,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Done<T> {
        let task = self.world.clients.spawn(work.boxed());
        let deadline = self.world.now + PATIENCE_MS;
        while !task.is_finished() && self.world.now < deadline {
            step(self.world, &self.clients.topic)?;
        }
        match task.now_or_never() {
            Some(Ok(result)) => Ok(result),
            _ => self.give_up_waiting(failure),
        }
    }

    /// Waits until `obstacle` names none.
    pub fn wait(&mut self, mut obstacle: impl FnMut(&mut Self) -> Done<Option<String>>) -> Done {
        let deadline = self.world.now + PATIENCE_MS;
        while let Some(obstacle) = obstacle(self)? {
            if self.world.now > deadline {
                return self.give_up_waiting(&obstacle);
            }
            self.pass(LOOK_MS)?;
        }
        Ok(())
    }

    /// Fails, and leaves the state of the store in the trace.
    pub fn give_up_waiting<T>(&self, obstacle: &str) -> Done<T> {
        let history = &self.world.history;
        let catalog = self.catalog();
        catalog
            .members()
            .for_each(|member| history.note(format_args!("state: {member:?}")));
        catalog
            .ranges()
            .for_each(|row| history.note(format_args!("state: {row:?}")));
        for (number, node) in (0..self.clients.plan.nodes).filter_map(|number| Some((number, self.world.open(number)?)))
        {
            for id in node.host.ranges_in_log() {
                let running = node
                    .host
                    .range(id)
                    .map(|range| (*range.leadership().borrow(), range.members()));
                let last = node.host.last(id);
                history.note(format_args!(
                    "state: on {number}, range {id} ends at {last:?}: {running:?}"
                ));
            }
        }
        fail(format!("after {PATIENCE_MS} ms, {obstacle}"))
    }

    /// Types a statement until its result is final.
    pub fn run(&mut self, script: &str) -> Done<Result<Value, StatementError>> {
        let endpoints = self.clients.endpoints.clone();
        let failure = format!("{script} does not end");
        let script = script.to_owned();
        self.finish(&failure, async move { complete(&endpoints, &script).await })
    }

    /// Types a statement once, at one member.
    pub fn run_at(&mut self, node: usize, script: &str) -> Done<Result<Value, StatementError>> {
        let endpoints = self.clients.endpoints.clone();
        let script = script.to_owned();
        self.finish("a request has no timeout", async move {
            execute(&endpoints, node, &script).await
        })
    }

    /// Types a statement that must succeed.
    pub fn must(&mut self, script: &str) -> Done<Value> {
        self.run(script)?
            .or_else(|error| fail(format!("{script} fails: {}", error.message)))
    }

    /// The machines whose nodes serve clients.
    pub fn serving(&self) -> Vec<usize> {
        let serves = |node: &Node| node.phase() == ProcessPhase::Serving && node.stop_reason.get().is_none();
        let machines = 0..self.clients.plan.nodes;
        machines
            .filter(|node| self.world.open(*node).is_some_and(serves))
            .collect()
    }

    pub fn serving_nodes(&self) -> impl Iterator<Item = &Node> {
        self.serving().into_iter().filter_map(|node| self.world.open(node))
    }

    /// The newest catalog of a serving member, which stands for what `INFO FOR NODE` and `INFO FOR STORE` show.
    pub fn catalog(&self) -> Arc<CatalogState> {
        let catalogs = self.serving_nodes().map(|node| node.broker.catalog().view());
        catalogs.max_by_key(|catalog| catalog.version()).unwrap_or_default()
    }

    /// Starts nodes, and waits until each serves clients, or has exited because it was dropped.
    pub fn start(&mut self, nodes: &[usize]) -> Done {
        let ids: Vec<_> = nodes.iter().map(|node| (*node, self.world.id(*node))).collect();
        self.wait(|operator| {
            let serving = operator.serving();
            let is_missing = |(node, id): &&(usize, _)| operator.world.id(*node) == *id && !serving.contains(node);
            let missing: Vec<usize> = ids.iter().filter(is_missing).map(|(node, _)| *node).collect();
            missing.iter().for_each(|node| operator.world.start(*node));
            Ok(missing.first().map(|node| format!("{} does not start", name_of(*node))))
        })
    }

    pub fn wait_until_all_serve(&mut self) -> Done {
        self.start(&Vec::from_iter(0..self.clients.plan.nodes))
    }

    /// Sends SIGTERM to nodes, and waits until they have exited.
    pub fn stop(&mut self, nodes: &[usize]) -> Done {
        nodes.iter().for_each(|node| self.world.stop(*node));
        self.wait(|operator| {
            let running = nodes.iter().find(|node| operator.world.is_up(**node));
            Ok(running.map(|node| format!("{} does not stop", name_of(*node))))
        })
    }

    /// Makes sure that each namespace of the plan exists, and has a topic.
    pub fn declare_topics(&mut self, disasters: &Disasters) -> Done {
        for (namespace, replication) in &disasters.namespaces {
            let topics = self.clients.survival(|survival| survival.topics());
            if topics.iter().any(|topic| topic.namespace_name == *namespace) {
                continue;
            }
            let (topic, define) = admin::define(&self.clients, namespace);
            self.must(&format!(
                "DEFINE NAMESPACE IF NOT EXISTS {namespace} {replication}; USE NAMESPACE {namespace}; \
                 DEFINE DATABASE IF NOT EXISTS {DATABASE}; {define}"
            ))?;
            self.clients
                .survival(|survival| survival.acknowledge_topic(&topic, true));
        }
        Ok(())
    }

    pub fn drop_topic(&mut self, topic: &Topic) -> Done {
        self.clients.survival(|survival| survival.begin_drop(topic));
        // If a response is lost, the repeated statement is refused.
        let _ = self.run(&format!("DROP TOPIC {}", topic.full_name()))?;
        self.clients
            .survival(|survival| survival.acknowledge_topic(topic, false));
        Ok(())
    }
}
