//! What clients and operators do. Producers, readers, the members of groups and administrators are
//! [Kafka clients](crate::client). Operators and the workers of queues [call the nodes](crate::endpoints).

mod admin;
mod backups;
mod consumer;
mod declare;
pub mod disasters;
mod fetches;
mod groups;
mod members;
pub mod migration;
pub mod pipeline;
pub mod producer;
mod queues;
mod ranges;
mod reader;
mod replace;
mod roles;
pub mod sequence;
mod share_member;
pub mod statements;
pub mod steady;
mod table;
mod trimmer;
pub mod visits;

use crate::balancer::Balancer;
use crate::endpoints::Endpoints;
use crate::history::Violation;
use crate::invariants::ledger::Register;
use crate::invariants::restores::Restored;
use crate::invariants::stores::Drill;
use crate::net::Sockets;
use crate::plan::backups::Deletion;
use crate::plan::{Access, Plan};
use cluster::catalog::{LackingOffsets, Topic};
use consumer_groups::GroupType;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use strum::VariantArray;
use tokio::sync::watch;
use tokio::task::JoinHandle;

pub use admin::alter_around_absence;
pub use backups::{DROPPED, Operator, SCHEDULE};
pub use consumer::wake_all;
pub use declare::{BACKLOG, declare, declare_backlog, declare_expiring, declare_members};
pub use producer::probe;
pub use ranges::{scratch, split};
pub use reader::{ask_twice, list_offset};
pub use replace::replace;
pub use roles::{change_roles, pause_reassignments};

/// How far the simulation is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Faults befall the store.
    #[default]
    Faults,
    /// They are over: producers end once all is acknowledged that they sent.
    Healed,
    /// All producers have ended: readers end at the high watermark.
    Produced,
}

/// What all clients share.
#[derive(Clone)]
pub struct Clients {
    pub endpoints: Endpoints,
    pub sockets: Sockets,
    pub balancer: Balancer,
    pub plan: Arc<Plan>,
    pub topic: Arc<Topic>,
    /// A compacted topic with one partition.
    pub table: Arc<Topic>,
    /// A topic that administrators alter. They purge its first partition, and reset a share group in the second.
    pub administered: Arc<Topic>,
    pub stage: watch::Receiver<Stage>,
    pub shared: Arc<Shared>,
}

/// What clients tell each other.
#[derive(Default)]
pub struct Shared {
    /// How many records each producer sent to each partition.
    pub sent: Mutex<BTreeMap<(u32, u32), u64>>,
    /// How far each partition was read.
    pub read: Mutex<BTreeMap<u32, i64>>,
    /// The first offset of the compacted topic that was written after it was altered to keep all.
    pub kept_from: Mutex<Option<i64>>,
    /// The end of what was acknowledged in the compacted topic.
    pub table_end: Mutex<i64>,
    /// The copies of both topics from the backup, once they are restored.
    pub restored: Mutex<Option<Restored>>,
    /// Set once the dropped topic is restored: the end of its acknowledged records, and the offsets that the restore
    /// reported as missing.
    pub undone_drop: Mutex<Option<(i64, Vec<LackingOffsets>)>>,
    pub drills: Mutex<Vec<Drill>>,
}

/// Clients at work.
pub struct Working {
    producers: Vec<JoinHandle<()>>,
    readers: Vec<JoinHandle<()>>,
}

impl Clients {
    /// Begins all of it, within the clients' runtime.
    pub fn start(&self) -> Working {
        let mut working = Working {
            producers: Vec::new(),
            readers: Vec::new(),
        };
        if self.plan.access == Access::Balanced {
            for node in 0..self.plan.nodes {
                tokio::spawn(self.balancer.clone().watch(node));
            }
        }
        for partition in 0..self.plan.partitions.min(3) {
            working
                .producers
                .push(tokio::spawn(producer::run_plain(self.clone(), partition)));
        }
        let is_free = |object: &&admin::Object| match object {
            // An object has one writer. During an absence, `alter_around_absence` writes the retention.
            admin::Object::Retention => self.plan.absent.is_none(),
            // The leaders are balanced anew when a topic comes or goes, but must stay put while links are broken.
            admin::Object::Topic => self.plan.links.is_none(),
            _ => true,
        };
        for object in admin::Object::VARIANTS.iter().filter(is_free) {
            working.producers.push(tokio::spawn(admin::run(self.clone(), *object)));
        }
        for producer in 0..self.plan.producers {
            working
                .producers
                .push(tokio::spawn(producer::run(self.clone(), producer)));
        }
        for partition in 0..self.plan.partitions {
            working.readers.push(tokio::spawn(reader::run(self.clone(), partition)));
        }
        for requests in [consumer::Requests::Full, consumer::Requests::Incremental] {
            working
                .readers
                .push(tokio::spawn(consumer::run(self.clone(), requests)));
        }
        working.readers.push(tokio::spawn(table::read(self.clone())));
        for group in 0..self.plan.groups {
            working.producers.push(tokio::spawn(groups::run(self.clone(), group)));
        }
        for number in 0..members::MEMBERS {
            for group_type in [GroupType::Classic, GroupType::Consumer] {
                working
                    .producers
                    .push(tokio::spawn(members::run(self.clone(), group_type, number)));
            }
        }
        working.readers.push(tokio::spawn(queues::run(self.clone())));
        working.producers.push(tokio::spawn(trimmer::run(self.clone())));
        working.producers.push(tokio::spawn(trimmer::purge(self.clone())));
        working.producers.push(tokio::spawn(table::run(self.clone())));
        if self.plan.backup.deletion == Some(Deletion::Pipeline) {
            working.producers.push(tokio::spawn(pipeline::run(self.clone())));
        }
        if self.plan.has_migrators() {
            working.producers.push(tokio::spawn(migration::run(self.clone())));
        }
        working
    }

    /// Has every partition take a batch through every node.
    pub fn probe(&self) -> Vec<JoinHandle<()>> {
        let probe = |node| self.probe_through(node, 0, (0..self.plan.partitions).collect());
        (0..self.plan.nodes).map(probe).collect()
    }

    /// Has these partitions take a batch through one node. Each round has a producer of its own.
    pub fn probe_through(&self, node: usize, round: u32, partitions: Vec<u32>) -> JoinHandle<()> {
        tokio::spawn(producer::probe(self.clone(), Some(node), round, partitions))
    }

    /// Notes a change in the ledger. `request` must end only when the change is acknowledged.
    async fn write<T>(&self, register: Register, value: i64, request: impl Future<Output = T>) -> T {
        let history = &self.endpoints.history;
        history.record(|i| i.ledger.attempt(register, value, history.now()));
        let response = request.await;
        history.record(|i| i.ledger.acknowledge(register, history.now()));
        history.note(format_args!("{register:?} is {value}"));
        response
    }

    fn is_over(&self) -> bool {
        *self.stage.borrow() >= Stage::Healed
    }

    /// Reports a violation: `client` has received a response that no client may get.
    pub fn wrong(&self, client: &str, what: String) {
        self.endpoints.history.violate(Violation {
            invariant: "answers",
            what: format!("{client}: {what}"),
        });
    }
}

impl Working {
    pub fn have_produced(&self) -> bool {
        self.producers.iter().all(JoinHandle::is_finished)
    }

    pub fn have_read(&self) -> bool {
        self.readers.iter().all(JoinHandle::is_finished)
    }
}
