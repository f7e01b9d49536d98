//! Reads what this node's ranges hold, without starting them, and finds what the catalog has missed of it.
//!
//! A forced recovery may return the catalog to an earlier moment than a range. The range then knows of drops, splits
//! and partitions that the catalog lacks. The old catalog had committed each of them before the range heard of it, so
//! even the uncommitted end of a range's log is good evidence.

use crate::checkpoint::{RangeState, checkpointed_ranges, range_marker};
use crate::command::{RangeCommand, from_columns};
use crate::dropped_topics::DroppedTopics;
use cluster::catalog::{BackupCommand, CatalogCommand, CatalogState, MemberCommand, Topic};
use cluster::raft::RangeHost;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::{NodeId, PartitionId, RangeId, SYSTEM_RANGE, TopicId};
use storage::meta::MetaStore;

/// What the data ranges of a node hold, including the children that their logs will split off.
pub struct Survey(BTreeMap<RangeId, Contents>);

#[derive(Default)]
struct Contents {
    /// The partitions with records, and those in `moved`.
    partitions: BTreeSet<PartitionId>,
    /// The partitions that splits have given to other ranges.
    moved: BTreeSet<PartitionId>,
    last_child: RangeId,
    /// The range whose log creates this one, if this one has no state of its own yet.
    unborn_of: Option<RangeId>,
    dropped: DroppedTopics,
    closed: BTreeSet<TopicId>,
}

impl Survey {
    /// Reads the checkpoints and the Raft logs of all data ranges. None may be running. Blocks on file I/O.
    ///
    /// # Errors
    /// A checkpoint or a log can't be read.
    pub fn read(host: &RangeHost, meta: &MetaStore) -> anyhow::Result<Self> {
        let mut ranges = checkpointed_ranges(meta)?;
        ranges.extend(host.ranges_in_log());
        ranges.remove(&SYSTEM_RANGE);
        let mut survey = BTreeMap::new();
        for range in ranges {
            let state = RangeState::read(meta, range)?;
            let mut contents = Contents {
                partitions: state.partitions.into_keys().collect(),
                moved: from_columns(state.splits.topics, state.splits.indexes).collect(),
                last_child: RangeId(state.splits.last_child),
                unborn_of: None,
                dropped: state.dropped,
                closed: state.closed,
            };
            host.each_command(range, range_marker(meta, range)?.as_deref(), |_, command| {
                let command = RangeCommand::decode(&command.head);
                survey.extend(command.and_then(|command| contents.add(range, command)));
                Ok(())
            })?;
            contents.partitions.extend(&contents.moved);
            survey.insert(range, contents);
        }
        Ok(Self(survey))
    }

    /// Each range, with its parent if the range comes into being only when the parent's log is applied.
    pub fn ranges(&self) -> impl Iterator<Item = (RangeId, Option<RangeId>)> {
        self.0.iter().map(|(range, contents)| (*range, contents.unborn_of))
    }

    /// The topics that have records here, but whose declaration the catalog has missed.
    pub fn missed_topics(&self, catalog: &CatalogState) -> BTreeSet<TopicId> {
        let stored = self.0.values().flat_map(|range| {
            let topics = range.partitions.iter().map(|id| id.topic);
            topics.filter(|topic| !range.dropped.contains(topic))
        });
        let is_missed = |topic: &TopicId| catalog.topic_by_id(*topic).is_none() && !catalog.was_dropped(*topic);
        stored.filter(is_missed).collect()
    }

    /// The topics that the catalog lists, although a range has applied their drop.
    pub fn missed_drops<'c>(&self, catalog: &'c CatalogState) -> impl Iterator<Item = &'c Arc<Topic>> {
        let is_closed = |topic| self.0.values().any(|range| range.closed.contains(&topic));
        catalog
            .topics()
            .filter(move |topic| self.has_deleted(topic.id) || is_closed(topic.id))
    }

    fn has_deleted(&self, topic: TopicId) -> bool {
        self.0.values().any(|range| range.dropped.contains(&topic))
    }

    /// The command that completes one of the [missed drops](Self::missed_drops) among `topics`, if any is left.
    pub fn next_drop(&self, catalog: &CatalogState, topics: &[TopicId]) -> Option<CatalogCommand> {
        let topic = self.missed_drops(catalog).find(|topic| topics.contains(&topic.id))?.id;
        let mut commands = vec![CatalogCommand::DropTopic { topic }];
        // A range deletes a topic only after the backup has saved it.
        if self.has_deleted(topic) {
            commands.push(BackupCommand::Release([topic].into()).into());
        }
        Some(CatalogCommand::Batch(commands))
    }

    /// The next command that tells the catalog of missed ids, ranges or partitions, if any is left. It gives up no
    /// record of a declared topic. `catalog` must be current, and `node` is this node.
    pub fn next_claim(&self, catalog: &CatalogState, node: NodeId) -> Option<MemberCommand> {
        let claim = |range: RangeId, partitions: Vec<PartitionId>| {
            let is_due = !partitions.is_empty() && !catalog.was_given_up(range);
            is_due.then_some(MemberCommand::Claim {
                range,
                node,
                partitions,
            })
        };
        for (&range, contents) in &self.0 {
            if catalog.range(range).is_some_and(|row| catalog.awaits_split(row)) {
                continue;
            }
            // A split moves partitions to a higher range id, so the lower id is the outdated one.
            let is_missed =
                |id: &PartitionId| catalog.stored_topic(id.topic).is_some() && catalog.range_of(*id) < Some(range);
            let held = contents.partitions.iter().copied().filter(is_missed);
            // The child's replica is not on this node. It may have survived elsewhere, or else has to be given up.
            let is_elsewhere = |id: &PartitionId| {
                let mut newer = self.0.range(range..).skip(1);
                catalog.range_of(*id) == Some(range) && newer.all(|(_, other)| !other.partitions.contains(id))
            };
            // A split that the catalog has begun goes on, even if the range has had a later one since.
            let split = catalog.range(range).and_then(|row| row.split.as_ref());
            let goes_on = split.filter(|split| split.child != contents.last_child || self.0.contains_key(&split.child));
            let leaving = BTreeSet::from_iter(goes_on.iter().flat_map(|split| &split.partitions));
            let gone = contents.moved.iter().copied();
            let gone = gone.filter(|id| !leaving.contains(id) && is_elsewhere(id));
            if let Some(claim) = claim(range, held.collect()).or_else(|| claim(contents.last_child, gone.collect())) {
                return Some(claim);
            }
        }
        let has_missed_ids = self.0.keys().any(|range| catalog.predates(*range));
        (has_missed_ids || !self.missed_topics(catalog).is_empty()).then_some(MemberCommand::SkipIds)
    }
}

impl Contents {
    /// Notes the effect of a command of `range`. Returns the child that it splits off, if any.
    fn add(&mut self, range: RangeId, command: RangeCommand) -> Option<(RangeId, Self)> {
        match command {
            RangeCommand::Append(append) => {
                let written = append.items.iter().map(|item| PartitionId::new(item.topic, item.index));
                self.partitions.extend(written);
            }
            RangeCommand::Merged(merged) => {
                for append in merged.heads.iter().filter_map(|head| RangeCommand::decode(head)) {
                    self.add(range, append);
                }
            }
            RangeCommand::DropTopic(topic) => drop(self.dropped.insert(topic..=topic)),
            RangeCommand::DropSpans(spans) => spans.into_iter().for_each(|span| drop(self.dropped.insert(span))),
            RangeCommand::CloseTopic(topic) => drop(self.closed.insert(topic)),
            RangeCommand::SplitOff {
                child,
                voters,
                partitions,
            } if child > self.last_child => {
                self.last_child = child;
                self.moved.extend(&partitions);
                let contents = Self {
                    partitions: partitions.into_iter().collect(),
                    unborn_of: Some(range),
                    ..Self::default()
                };
                return (!voters.is_empty()).then_some((child, contents));
            }
            _ => {}
        }
        None
    }
}
