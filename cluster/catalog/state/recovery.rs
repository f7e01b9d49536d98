//! The commands that end a disaster: they give up lost ranges, and record what a forced recovery has missed.
//!
//! A forced recovery returns the catalog and each range to a different moment. A range may then hold partitions that
//! the catalog assigns to another range, or does not know. The catalog follows the range that has the records.

use super::CatalogState;
use crate::backup::BackupCommand;
use crate::error::CatalogError;
use crate::gaps::GAPS_VERSION;
use crate::model::{RangeRow, Topic};
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::{NodeId, PartitionId, RangeId, TopicId};
use storage::planted::{self, Bug};

/// The store version that has the commands of this module, and records the former voters of ranges.
pub(crate) const RECOVERY_VERSION: u32 = 3;
/// The store version from which a new incarnation skips ids.
pub(super) const SKIPPED_IDS_VERSION: u32 = 2;
/// More topics, queues or users than an outdated catalog can have missed.
const SKIPPED_IDS: u64 = 1 << 32;
/// The same for namespaces and databases, which have only 2³¹ ids.
const SKIPPED_SCOPE_IDS: u32 = 1 << 20;
/// The same for ranges.
const SKIPPED_RANGE_IDS: u32 = 10_000;
/// The same for members.
const SKIPPED_BROKER_IDS: i32 = 1000;

impl CatalogState {
    /// Whether all members know the commands `RecordReplicas`, `GiveUpRange`, `Claim`, `ResetSplitIndex` and `SkipIds`.
    pub fn has_recovery_commands(&self) -> bool {
        self.store_version >= RECOVERY_VERSION
    }

    /// Whether only dropped members have replicas of the range, and none of them responds.
    pub fn is_lost(&self, row: &RangeRow) -> bool {
        if !self.has_recovery_commands() {
            return row.lost;
        }
        let is_gone = |node| self.is_excluded(node) || row.lost && self.is_banned(node);
        row.holders().all(is_gone)
    }

    /// A member that `runs` and has a replica of a range without a leader, if `unsafe-recover` there could still
    /// continue the range. During a move, the catalog can't tell who has the records.
    pub fn remaining_replica(&self, row: &RangeRow, runs: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let is_settled = row.former_voters.as_ref().map_or(!row.moved, BTreeSet::is_empty);
        let undeclared = row.holders().filter(|node| !self.is_excluded(*node));
        let (running, silent): (Vec<_>, Vec<_>) = undeclared.partition(|node| runs(*node));
        running.first().copied().filter(|_| is_settled && !silent.is_empty())
    }

    /// The highest term that a command has told a range to exceed. A range without a leader may be that far.
    pub fn highest_min_term(&self) -> u64 {
        self.ranges().map(|row| row.min_term).fold(self.retired_term, u64::max)
    }

    /// The id that the next topic will get.
    pub fn next_topic_id(&self) -> TopicId {
        TopicId(self.next.topic)
    }

    /// Whether an operator has given up this range, so that its remaining replicas are to be deleted.
    pub fn was_given_up(&self, range: RangeId) -> bool {
        self.given_up.contains(&range)
    }

    /// After a forced recovery, the catalog may be older than the data ranges. A new declaration must not get the id of
    /// one that the catalog has missed, or it would inherit its records, queue windows or groups.
    pub(super) fn skip_missed_ids(&mut self) {
        self.next.topic += SKIPPED_IDS;
        self.next.user += SKIPPED_IDS;
        self.queues.skip_ids(SKIPPED_IDS);
        self.next.namespace = self.next.namespace.saturating_add(SKIPPED_SCOPE_IDS);
        self.next.database = self.next.database.saturating_add(SKIPPED_SCOPE_IDS);
        if self.has_recovery_commands() && !planted::has(Bug::ReusesIds) {
            self.next.range += SKIPPED_RANGE_IDS;
            self.next.broker += SKIPPED_BROKER_IDS;
        }
    }

    pub(super) fn mark_lost(&mut self, range: RangeId) {
        self.change_range(range, |row| row.lost = true);
        // In older stores, the mark also gave up data.
        if !self.has_recovery_commands() {
            self.stop_keeping_in(range);
            self.place_store_groups();
        }
    }

    /// Replaces a range by an empty one, whose terms exceed `min_term`. Succeeds if that was done before.
    pub(super) fn give_up_range(&mut self, range: RangeId, min_term: u64) -> Result<(), CatalogError> {
        if self.was_given_up(range) {
            return Ok(());
        }
        self.abort_restores_in(range)?;
        let row = self.find_range(range)?.clone();
        if let Some(parent) = row.ancestors.last().filter(|_| self.awaits_split(&row)) {
            self.end_split_of(*parent);
        }
        self.end_split_of(range);
        self.change_range(range, |row| row.lost = true);
        self.stop_keeping_in(range);
        let partitions = self.partitions_in(range);
        if !partitions.is_empty() {
            let successor = self.create_range(row.replication);
            let successor = successor.ok_or_else(|| CatalogError::InvalidValue("no member can hold a range".into()))?;
            self.change_range(successor, |successor| {
                // Like the child of a split, it must wait on each member until the old replica has left the partitions.
                successor.ancestors = [&row.ancestors[..], &[range]].concat();
                successor.min_term = min_term.max(row.min_term);
            });
            self.move_partitions(&partitions, successor);
            partitions.iter().for_each(|partition| self.rewind_queues(*partition));
            if self.store_version >= GAPS_VERSION {
                self.add_gaps(&partitions)?;
            }
        }
        for mut namespace in Vec::from_iter(self.namespaces().filter(|row| row.coordinator == range).cloned()) {
            let changed = Arc::make_mut(&mut namespace);
            changed.coordinator = self.pick_coordinator_range(changed.replication)?;
            changed.has_replicated_groups = true;
            self.namespaces.insert(namespace.name.clone(), namespace);
        }
        self.ranges.remove(&range);
        self.place_store_groups();
        self.forget_former_range(range, |_| true);
        self.given_up.insert(range);
        // A topic that is declared again does not fall below the epochs of its predecessor.
        self.retired_term = self.retired_term.max(min_term);
        Ok(())
    }

    /// Lets partitions continue behind all their earlier offsets. A migration writes its own offsets again instead.
    fn add_gaps(&mut self, partitions: &[PartitionId]) -> Result<(), CatalogError> {
        for partitions in partitions.chunk_by(|one, next| one.topic == next.topic) {
            if let Some(topic) = self
                .topic_by_id(partitions[0].topic)
                .filter(|topic| !topic.is_restoring)
            {
                let mut topic = Topic::clone(topic);
                for partition in partitions {
                    topic.gaps.add(partition.index, self.next.producer_id)?;
                }
                self.put_stored_topic(topic);
            }
        }
        Ok(())
    }

    /// Ends the restores that have a partition in a lost range. They would not write its records again. A
    /// migration would, because it compares the ends of its partitions before it finishes.
    fn abort_restores_in(&mut self, range: RangeId) -> Result<(), CatalogError> {
        let is_in_range = |id: TopicId| {
            self.topic_by_id(id)
                .is_some_and(|topic| topic.partitions.contains(&range))
        };
        let affected = self
            .running_bucket_restores()
            .filter(|restore| restore.topics.iter().any(|(_, id)| is_in_range(*id)));
        for id in Vec::from_iter(affected.map(|restore| restore.spec.id)) {
            let why = format!("range {range} had some of the restored records, and was given up. Repeat the restore");
            self.apply_backup_command(BackupCommand::AbortRestore { id, why })?;
        }
        Ok(())
    }

    /// Assigns `partitions` to `range`, of which `node` has a replica or a parent's replica. Adds the range and the
    /// partitions if the catalog has missed them.
    pub(super) fn claim(&mut self, range: RangeId, node: NodeId, ids: &[PartitionId]) -> Result<(), CatalogError> {
        if self.was_given_up(range) {
            return Err(CatalogError::InvalidValue(format!("range {range} was given up")));
        }
        if self.predates(range) {
            self.skip_missed_ids();
            self.next.range = self.next.range.max(range.0 + 1);
        }
        let owners = BTreeSet::from_iter(ids.iter().filter_map(|id| self.range_of(*id)));
        for owner in owners.iter().filter(|owner| **owner != range) {
            self.end_split_of(*owner);
            // The split's index is unknown, but it is higher. A parent that has missed the split notices that.
            if *owner < range {
                self.change_range(*owner, |row| row.split_index.0 += 1);
            }
        }
        if self.range(range).is_none() {
            let parent = ids.iter().find_map(|id| self.range(self.range_of(*id)?));
            let mut row = parent.map(|parent| self.child_of(parent)).unwrap_or_default();
            row.id = range;
            row.moved = true;
            row.voters = vec![node];
            row.leader = None;
            row.former_voters = parent.map(|parent| parent.holders().filter(|other| *other != node).collect());
            self.ranges.insert(range, Arc::new(row));
        }
        for id in ids {
            if let Some(topic) = self.stored_topic(id.topic).filter(|_| self.range_of(*id).is_none()) {
                let mut topic = Topic::clone(topic);
                if self.topic_by_id(id.topic).is_some() {
                    self.grow_queues(id.topic, id.index + 1)?;
                }
                self.place_partitions(&mut topic, id.index + 1);
                self.put_stored_topic(topic);
            }
        }
        self.move_partitions(ids, range);
        Ok(())
    }

    /// Completes the range's split, if it has one in progress.
    fn end_split_of(&mut self, range: RangeId) {
        let Some(row) = self.range(range) else { return };
        if let Some(split) = &row.split {
            self.finish_split(range, split.child, row.split_index);
        }
    }
}
