//! Applies a split: partitions leave the range, and become the first checkpoint of a new range, the child. No record is
//! copied, because logs belong to partitions and not to ranges. A split has three steps:
//!
//! 1. `SplitOff`: the parent refuses further commands for the partitions. It keeps their state as the child's initial
//!    state.
//! 2. The next checkpoint moves the partitions' rows from the parent to the child, in one write.
//! 3. `ReleaseChild`: a majority of the child's voters has the initial state, so the parent discards its copy.
//!
//! A lagging replica may miss the split, and get a snapshot of the parent instead. A snapshot from before
//! `ReleaseChild` contains the child's initial state, and the replica starts the child from it. With a later snapshot,
//! the replica deletes the partitions, and joins the child as a new replica.

use super::install::WantedLogs;
use super::{LogEnds, Partition, PartitionMachine, RangeView};
use crate::checkpoint::CheckpointRows;
use crate::command::{from_columns, to_columns};
use crate::queues::{QueuePartition, Window};
use crate::stored_ranges::StoredRanges;
use cluster::raft::child_marker;
use proto::SplitRow;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};
use storage::ids::{NodeId, PartitionId, RangeId, TopicId};
use storage::machine::{EntryPosition, LogIndex};
use storage::planted::{self, Bug};

/// What a range remembers of its splits: the newest child range, and the children whose initial state still has to be
/// saved in a checkpoint.
#[derive(Default)]
pub(super) struct Splits {
    /// The state of the range's newest split, in the form that checkpoints store. The row's list of moved partitions is
    /// left empty here: in memory, that list is kept in `RangeView::moved`.
    row: SplitRow,
    /// Whether the field `row` or the list of partitions that splits have moved away has changed since the last
    /// checkpoint.
    pub(super) is_changed: bool,
    /// The Raft log index of the range's last split, as the catalog showed it when this replica was started.
    known_index: LogIndex,
    /// The child ranges whose initial state may not be in a durable checkpoint yet. There can be several, because a
    /// replay can apply several splits before the next checkpoint.
    unsaved: Vec<Child>,
}

/// A range's newest split; all zero if it has none.
#[derive(Clone, Copy, Default)]
pub(crate) struct LastSplit {
    pub child: RangeId,
    /// The index of the split's latest step in the Raft log.
    pub index: LogIndex,
    /// Whether the range still has the child's initial state.
    pub holds_child: bool,
}

struct Child {
    id: RangeId,
    marker: Vec<u8>,
    partitions: Vec<Partition>,
    windows: Vec<(QueuePartition, Window)>,
}

/// The new child ranges of a split, while the parent's checkpoint is writing their initial state.
pub(super) struct NewChildren {
    ids: Vec<RangeId>,
    last_child: RangeId,
    view: Arc<RangeView>,
    stored_ranges: Arc<StoredRanges>,
}

impl NewChildren {
    /// Lets the new child ranges start on this node. Call it once the parent's checkpoint is durable, and the logs of
    /// the partitions that the checkpoint has deleted are dropped.
    pub(super) fn announce(self) {
        if self.view.saved_child.load(Acquire) < self.last_child.0 {
            // Register the children as stored on this node before raising `saved_child`, which lets them start. The
            // order matters if a child has already been split again: the grandchild must wait for that child, and does
            // so only if the child is registered.
            self.stored_ranges.add(&self.ids);
            self.view.saved_child.store(self.last_child.0, Release);
            self.stored_ranges.notify();
        }
    }
}

impl Splits {
    pub(super) fn last_child(&self) -> RangeId {
        RangeId(self.row.last_child)
    }

    pub(super) fn index(&self) -> LogIndex {
        LogIndex(self.row.index).max(self.known_index)
    }
}

impl PartitionMachine {
    /// Sets the [split index](storage::machine::Machine::split_index), the Raft log index of the range's last split.
    /// `index` comes from the catalog, which may know of a split that this replica has not applied yet.
    pub(crate) fn expect_split(&mut self, index: LogIndex) {
        self.splits.known_index = index;
    }

    pub(super) fn split_off(
        &mut self,
        at: EntryPosition,
        child: RangeId,
        voters: BTreeSet<NodeId>,
        mut ids: Vec<PartitionId>,
    ) {
        // Ignore a duplicate: the range's leader keeps proposing the split until the catalog has recorded its result.
        if child <= self.splits.last_child() {
            return;
        }
        ids.retain(|id| !self.view.dropped.lock().contains(&id.topic));
        // Mark the partitions as moved before removing their logs. In the other order, a concurrent reader could find
        // neither the mark nor a log, and would report the partition as empty.
        let moved = self.view.moved.load().iter().chain(&ids).copied().collect();
        self.view.moved.store(Arc::new(moved));
        let mut partitions: Vec<Partition> = ids.iter().filter_map(|id| self.partitions.remove(id)).collect();
        let mut snapshot = CheckpointRows::new(child, Vec::new());
        for partition in &mut partitions {
            self.producers -= partition.producers.len();
            if planted::has(Bug::SplitForgetsProducers) {
                partition.producers = Default::default();
            }
            partition.add_to_snapshot(&mut snapshot);
            self.view.logs.lock().remove(&partition.log.id());
        }
        let mut windows = self
            .view
            .windows
            .lock()
            .extract(|id| self.view.moved.load().contains(&id));
        windows.retain(|_| !planted::has(Bug::SplitForgetsWindows));
        for (target, window) in &windows {
            snapshot.window(*target, Some(window));
        }
        self.view.topics.lock().extend(ids.iter().map(|id| id.topic));
        self.to_wake.extend(ids);
        let passed = SplitRow {
            last_child: child.0,
            index: at.index.0,
            ..SplitRow::default()
        };
        self.splits.is_changed = true;
        if voters.is_empty() {
            let discarded = partitions.iter().map(|partition| partition.log.id());
            self.unsaved.dropped_partitions.extend(discarded);
            return self.set_last_split(passed);
        }
        let marker = child_marker(at.term, voters);
        self.set_last_split(SplitRow {
            child_marker: marker.clone().into(),
            child_snapshot: snapshot.into_snapshot(self.parts.meta.version()),
            ..passed
        });
        self.splits.unsaved.push(Child {
            id: child,
            marker,
            partitions,
            windows,
        });
    }

    pub(super) fn release_child(&mut self, at: EntryPosition, child: RangeId) {
        if child == self.splits.last_child() {
            self.set_last_split(SplitRow {
                last_child: child.0,
                index: at.index.0,
                ..SplitRow::default()
            });
            self.splits.is_changed = true;
        }
    }

    fn set_last_split(&mut self, row: SplitRow) {
        *self.view.last_split.lock() = LastSplit {
            child: RangeId(row.last_child),
            index: LogIndex(row.index),
            holds_child: !row.child_marker.is_empty(),
        };
        self.splits.row = row;
    }

    /// Whether a split has given the partition to another range.
    pub(super) fn has_given_away(&self, id: PartitionId) -> bool {
        self.view.moved.load().contains(&id) && !planted::has(Bug::SplitKeepsAppending)
    }

    /// Forgets which partitions of a dropped topic were given to other ranges by splits.
    pub(super) fn forget_moved(&mut self, topic: TopicId) {
        let moved = self.view.moved.load();
        let kept: BTreeSet<PartitionId> = moved.iter().filter(|id| id.topic != topic).copied().collect();
        self.splits.is_changed |= kept.len() < moved.len();
        self.view.moved.store(Arc::new(kept));
    }

    pub(super) fn restore_splits(&mut self, mut row: SplitRow) {
        let moved = from_columns(std::mem::take(&mut row.topics), std::mem::take(&mut row.indexes));
        self.view.moved.store(Arc::new(moved.collect()));
        self.set_last_split(row);
    }

    /// Adds the `SplitRow` to `rows`, if the range has ever split.
    pub(super) fn add_splits(&self, rows: &mut CheckpointRows) {
        if self.splits.row.last_child > 0 {
            let (topics, indexes) = to_columns(self.view.moved.load().iter());
            rows.splits(&SplitRow {
                topics,
                indexes,
                ..self.splits.row.clone()
            });
        }
    }

    /// Adds the pending splits to a checkpoint: moves the rows of the split-off partitions from this range to its new
    /// child ranges. Skips the children that a durable checkpoint already has.
    pub(super) fn save_children(&mut self, rows: &mut CheckpointRows, ends: &mut LogEnds) -> NewChildren {
        // Forget only the child ranges that a durable checkpoint already has. The others must be kept even after this
        // call, because a snapshot can supersede this checkpoint before it is written.
        let saved = RangeId(self.view.saved_child.load(Acquire));
        self.splits.unsaved.retain(|child| child.id > saved);
        for child in &self.splits.unsaved {
            let mut child_rows = CheckpointRows::new(child.id, child.marker.clone());
            for Partition {
                log, producers, end, ..
            } in &child.partitions
            {
                let id = log.id();
                let log_end = log.log_end();
                rows.drop_partition(id);
                child_rows.log(id, &log.checkpoint());
                child_rows.applied_end(id, *end, log_end);
                child_rows.producers(id, producers);
                ends.push((log.clone(), log_end));
            }
            for (target, window) in &child.windows {
                child_rows.window(*target, Some(window));
            }
            rows.append(child_rows);
        }
        NewChildren {
            ids: self.splits.unsaved.iter().map(|child| child.id).collect(),
            last_child: self.splits.last_child(),
            view: self.view.clone(),
            stored_ranges: self.parts.stored_ranges.clone(),
        }
    }

    /// If a restored snapshot includes a split that this replica has missed, returns the initial state of that split's
    /// child range, and adds the child to `children`. Call this after restoring a snapshot.
    ///
    /// `passed` is the newest child that this replica knew before the snapshot. Returns `None` if the snapshot has no
    /// newer child, or if `ReleaseChild` has already discarded the child's state.
    pub(super) fn unreleased_child(
        &self,
        passed: RangeId,
        children: &mut NewChildren,
    ) -> io::Result<Option<(CheckpointRows, WantedLogs)>> {
        let child = self.splits.last_child();
        let row = &self.splits.row;
        if child <= passed || row.child_marker.is_empty() {
            return Ok(None);
        }
        let mut rows = CheckpointRows::new(child, row.child_marker.to_vec());
        let state = rows.add_snapshot(&row.child_snapshot, self.parts.meta.version())?;
        let partitions = state.partitions.into_iter();
        let wanted = partitions.map(|(id, (checkpoint, _))| (id, self.parts.logs.partition(id), checkpoint));
        children.ids.push(child);
        Ok(Some((rows, wanted.collect())))
    }
}
