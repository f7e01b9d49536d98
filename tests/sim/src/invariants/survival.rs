//! What was acknowledged survives a disaster. There are two exceptions: what no survivor had committed when several
//! members were lost, and what the operator has given up with a command that named it.
//!
//! Each record and each committed offset is a *serial*: a number that rises in the whole simulation. Topics are known
//! by their full names, which are never used twice.

use super::{Checked, check};
use crate::history::Violation;
use cluster::catalog::{CatalogState, Topic};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::NodeId;

const NAME: &str = "survival";
/// Name of the invariant that leader epochs never fall, and that an offset is reused only in a higher one.
const EPOCHS: &str = "epochs";

/// A record in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    pub serial: i64,
    /// The leader epoch. For an acknowledged record, the one that the producer knew, which may be too low.
    pub epoch: i32,
}

/// The records of a partition, by offset.
pub type Records = BTreeMap<i64, Record>;

/// What a member had applied at one moment.
pub struct Witness {
    pub node: NodeId,
    pub catalog: Arc<CatalogState>,
    /// Topics and serials.
    pub records: BTreeSet<(String, i64)>,
    /// The committed offset for each topic and group.
    pub commits: BTreeMap<(String, String), i64>,
}

/// An acknowledged record.
#[derive(Clone, Debug)]
struct Written {
    partition: u32,
    offset: i64,
    record: Record,
    may_be_lost: bool,
}

/// What clients were told about a topic.
#[derive(Clone, Default)]
pub struct TopicHistory {
    /// Only the names and the number of partitions are set.
    pub topic: Arc<Topic>,
    /// `None` while it is unknown whether the topic exists.
    exists: Option<bool>,
    /// Whether a client has asked to drop the topic. Its contents then need not survive.
    is_given_up: bool,
    written: Vec<Written>,
    /// The least committed offset that each group must have in partition 0.
    pub commits: BTreeMap<String, i64>,
    /// The highest leader epoch that clients have seen in each partition.
    epochs: BTreeMap<u32, i32>,
}

#[derive(Default)]
pub struct Survival {
    topics: BTreeMap<String, TopicHistory>,
    last_serial: i64,
}

impl Survival {
    pub fn next_serial(&mut self) -> i64 {
        self.last_serial += 1;
        self.last_serial
    }

    /// The topics that surely exist.
    pub fn topics(&self) -> Vec<Arc<Topic>> {
        let existing = self.topics.values().filter(|history| history.exists == Some(true));
        existing.map(|history| history.topic.clone()).collect()
    }

    /// The serials of the acknowledged records in the topics that surely exist.
    pub fn serials(&self) -> Vec<i64> {
        let existing = self.topics.values().filter(|history| history.exists == Some(true));
        let written = existing.flat_map(|history| &history.written);
        written.map(|written| written.record.serial).collect()
    }

    pub fn history(&self, topic: &Topic) -> TopicHistory {
        self.topics[&topic.full_name()].clone()
    }

    fn of(&mut self, topic: &Topic) -> &mut TopicHistory {
        self.topics.entry(topic.full_name()).or_default()
    }

    /// A client is about to declare or restore a topic.
    pub fn begin_define(&mut self, topic: &Arc<Topic>) {
        self.of(topic).topic = topic.clone();
    }

    /// A client is about to drop a topic.
    pub fn begin_drop(&mut self, topic: &Topic) {
        let history = self.of(topic);
        history.exists = None;
        history.is_given_up = true;
    }

    /// The declaration or the drop of a topic is acknowledged.
    pub fn acknowledge_topic(&mut self, topic: &Topic, exists: bool) {
        self.of(topic).exists = Some(exists);
    }

    pub fn acknowledge_record(&mut self, topic: &Topic, partition: u32, offset: i64, record: Record) {
        let history = self.of(topic);
        let epoch = history.epochs.entry(partition).or_default();
        *epoch = record.epoch.max(*epoch);
        history.written.push(Written {
            partition,
            offset,
            record,
            may_be_lost: false,
        });
    }

    pub fn acknowledge_commit(&mut self, topic: &Topic, group: &str, serial: i64) {
        self.of(topic).commits.insert(group.to_owned(), serial);
    }

    /// The operator gives up the records of a topic that `is_named` selects by partition, offset and serial.
    pub fn give_up_records(&mut self, topic: &str, is_named: impl Fn(u32, i64, i64) -> bool) {
        for written in self
            .topics
            .get_mut(topic)
            .into_iter()
            .flat_map(|history| &mut history.written)
        {
            written.may_be_lost |= is_named(written.partition, written.offset, written.record.serial);
        }
    }

    /// The operator gives up the committed offset of a group.
    pub fn give_up_commit(&mut self, topic: &Topic, group: &str) {
        self.of(topic).commits.remove(group);
    }

    /// Only what one of the `survivors` had must survive.
    pub fn keep_only(&mut self, survivors: &[&Witness]) {
        for (name, history) in &mut self.topics {
            for written in &mut history.written {
                let key = (name.clone(), written.record.serial);
                written.may_be_lost |= !survivors.iter().any(|survivor| survivor.records.contains(&key));
            }
            for (group, least) in &mut history.commits {
                let key = (name.clone(), group.clone());
                let held = survivors.iter().filter_map(|survivor| survivor.commits.get(&key));
                *least = held.max().map_or(-1, |held| *held.min(least));
            }
        }
    }

    /// The store continues from the catalog of `chosen`, or from a somewhat later one. A topic that this catalog lacks
    /// may be gone. But if `chosen` has records of it, the recovery must have `named` it.
    pub fn rewind_catalog(&mut self, chosen: &Witness, named: &BTreeSet<String>) {
        for (name, history) in &mut self.topics {
            let is_listed = chosen.catalog.topics().any(|topic| topic.full_name() == *name);
            let has_records = chosen.records.iter().any(|(topic, _)| topic == name);
            let must_stay = is_listed || has_records && !named.contains(name);
            history.exists = history.exists.filter(|exists| *exists && must_stay);
        }
    }

    /// Checks the topics that the store lists, and learns the outcome of all unknown declarations. Returns the topics
    /// that are listed although a client has asked to drop them.
    pub fn list(&mut self, catalog: &CatalogState) -> Result<Vec<Arc<Topic>>, Violation> {
        let listed: BTreeSet<String> = catalog.topics().map(|topic| topic.full_name()).collect();
        for (name, history) in &mut self.topics {
            let is_listed = listed.contains(name);
            check(NAME, history.exists.replace(is_listed) != Some(!is_listed), || {
                let state = if is_listed { "back" } else { "gone" };
                format!("the topic {name} is {state}")
            })?;
        }
        let undropped = self
            .topics
            .values()
            .filter(|history| history.is_given_up && history.exists == Some(true));
        Ok(undropped.map(|history| history.topic.clone()).collect())
    }
}

impl TopicHistory {
    /// Checks all records of a partition, which were read after this history was copied.
    pub fn check_records(&self, partition: u32, stored: &Records) -> Checked {
        let name = self.topic.full_name();
        for written in self.written.iter().filter(|written| written.partition == partition) {
            let Written { offset, record, .. } = written;
            let found = stored.get(offset);
            if found.is_some_and(|found| found.serial == record.serial) {
                continue;
            }
            check(NAME, written.may_be_lost || self.is_given_up, || {
                format!("{name}/{partition} has lost {record:?} at offset {offset}, and has {found:?} there")
            })?;
            check(EPOCHS, found.is_none_or(|found| found.epoch > record.epoch), || {
                format!("{name}/{partition} reuses offset {offset} of {record:?} for {found:?}")
            })?;
        }
        Ok(())
    }

    /// Checks the leader epoch that a new client has found.
    pub fn check_epoch(&self, partition: u32, epoch: i32) -> Checked {
        let seen = self.epochs.get(&partition).copied().unwrap_or(0);
        check(EPOCHS, epoch >= seen, || {
            let name = self.topic.full_name();
            format!("the leader epoch of {name}/{partition} has fallen from {seen} to {epoch}")
        })
    }

    /// Checks a committed offset, which is -1 if the group has none.
    pub fn check_commit(&self, group: &str, offset: i64) -> Checked {
        let least = self.commits[group];
        check(NAME, offset >= least || self.is_given_up, || {
            let name = self.topic.full_name();
            format!("the group {group} is at {offset} in {name}, but had committed {least}")
        })
    }
}
