//! Takes ranges into service on this node, splits them, and removes the ranges that were reassigned to other members.

use super::checkpoint;
use super::command::RangeCommand;
use super::machine::{MachineParts, PartitionMachine, RangeView};
use super::ranges::Ranges;
use cluster::catalog::{Catalog, CatalogCommand, CatalogFailure, MemberCommand, RangeRow, Split};
use cluster::raft::{HostError, ProposeError, Range, RangeHost};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;
use storage::ids::{PartitionId, RangeId};
use storage::meta::MetaError;
use storage::tasks;
use tokio::sync::watch;

/// Makes this node start or stop serving a range. Only the code that assembles the node (`src/node`) uses it.
pub struct Hosting {
    pub(super) ranges: Arc<Ranges>,
    pub(super) catalog: Catalog,
    machines: MachineParts,
    /// The views of the ranges that are starting. `machine` stores a range's view here, and `add_range` takes it out to
    /// serve reads from it.
    starting: Mutex<HashMap<RangeId, Arc<RangeView>>>,
    /// For each range that is being removed from this node, the partitions whose files must be deleted. They can't be
    /// taken from the range's last checkpoint, which may lack the newest partitions.
    leaving: Mutex<HashMap<RangeId, Vec<PartitionId>>>,
}

impl Hosting {
    pub(super) fn new(ranges: Arc<Ranges>, catalog: Catalog, machines: MachineParts) -> Self {
        Self {
            ranges,
            catalog,
            machines,
            starting: Mutex::default(),
            leaving: Mutex::default(),
        }
    }

    /// Creates the state machine of a range from its last checkpoint. Call it once per range.
    pub fn machine(&self, range: RangeId) -> Result<PartitionMachine, MetaError> {
        let mut machine = PartitionMachine::open(range, self.machines.clone())?;
        if let Some(row) = self.catalog.view().range(range) {
            machine.expect_split(row.split_index);
        }
        self.starting.lock().insert(range, machine.view());
        Ok(machine)
    }

    /// Serves a range that was started with the machine from [`Self::machine`]. Needs a tokio runtime.
    ///
    /// # Panics
    /// If [`Self::machine`] was not called for the range.
    pub fn add_range(&self, id: RangeId, range: Range) {
        let view = self.starting.lock().remove(&id);
        let view = view.expect("a range is started with the broker's machine");
        let mut leadership = range.leadership();
        let wakeups = self.machines.wakeups.clone();
        let window_changes = self.machines.window_changes.clone();
        tasks::spawn(
            "reader-wakeups",
            self.machines.stop.clone().run_until_cancelled_owned(async move {
                // Wake the waiting readers whenever the leadership changes, so that they look for the new leader.
                while leadership.changed().await.is_ok() {
                    wakeups.wake_all();
                    window_changes.send_replace(());
                }
            }),
        );
        self.ranges.insert(range, view);
        self.machines.window_changes.send_replace(());
    }

    /// Completes a forced recovery that was run during a split, by making this node the only voter of the split's
    /// child. Does nothing unless [`recover_child`](crate::recover_child) has marked the range `id` as such a child.
    /// Call it before each start of a range.
    ///
    /// # Errors
    /// The metadata store or the log can't be read or written.
    pub async fn finish_recovery(&self, host: &RangeHost, id: RangeId) -> Result<(), HostError> {
        super::recovery::finish(host, &self.machines.meta, id).await
    }

    /// Resolves once this node serves the range.
    pub async fn started(&self, id: RangeId) {
        self.ranges.until_hosted(id).await;
    }

    /// Stops serving a range that was reassigned to other members, and marks it for removal. The range must be stopped.
    ///
    /// # Errors
    /// The metadata store can't be written; nothing has changed.
    pub fn give_up(&self, id: RangeId) -> Result<(), MetaError> {
        checkpoint::give_up(&self.machines.meta, id)?;
        if let Some(replica) = self.ranges.get(id) {
            self.leaving
                .lock()
                .insert(id, replica.view.logs.lock().keys().copied().collect());
        }
        self.ranges.remove(id);
        self.machines.wakeups.wake_all();
        Ok(())
    }

    /// Whether this node ever began to remove its replica of the range. If so, other members hold the range, and this
    /// node never creates its Raft group again.
    ///
    /// # Errors
    /// The metadata store can't be read.
    pub fn was_given_up(&self, id: RangeId) -> Result<bool, MetaError> {
        checkpoint::was_given_up(&self.machines.meta, id)
    }

    /// Deletes the checkpoint and the partition files of a range whose replica this node has given up. Call it once the
    /// range's Raft log is removed. Blocks on file I/O.
    ///
    /// # Errors
    /// The metadata store can't be written. The call may be repeated.
    pub fn forget_range(&self, id: RangeId) -> Result<(), MetaError> {
        let mut partitions = checkpoint::forget_range(&self.machines.meta, id)?;
        let catalog = self.catalog.view();
        partitions.extend(self.leaving.lock().remove(&id).unwrap_or_default());
        self.machines
            .logs
            .drop_moved(partitions, |topic| catalog.topic_by_id(topic).is_some());
        self.machines.stored_ranges.remove(id);
        Ok(())
    }

    /// The ranges that have a checkpoint on this node. Some may have no Raft log yet, such as the new child of a split.
    ///
    /// # Errors
    /// The metadata store can't be read.
    pub fn stored_ranges(&self) -> Result<BTreeSet<RangeId>, MetaError> {
        self.machines.stored_ranges.get(&self.machines.meta)
    }

    /// A signal that fires whenever a replica on this node has applied a split.
    pub fn splits_applied(&self) -> watch::Receiver<()> {
        self.machines.stored_ranges.changed()
    }

    /// Whether this node's replica of `parent` is running, and has given up the partitions of `child` for good.
    pub fn has_applied_split(&self, parent: RangeId, child: RangeId) -> bool {
        self.ranges
            .get(parent)
            .is_some_and(|replica| replica.view.saved_child.load(Acquire) >= child.0)
    }

    /// Makes a range give partitions to its child. The parent refuses commands for these partitions from then on. Safe
    /// to repeat.
    ///
    /// # Errors
    /// The range has no leader, or the outcome is unknown.
    pub async fn split_off(&self, parent: &RangeRow, split: &Split) -> Result<(), ProposeError> {
        let command = RangeCommand::SplitOff {
            child: split.child,
            voters: parent.voters.iter().copied().collect(),
            partitions: split.partitions.clone(),
        };
        self.ranges.propose(parent.id, command).await.map(drop)
    }

    /// Completes a split once the child range works: clients are sent to the child from then on. Safe to repeat.
    ///
    /// # Errors
    /// One of the two ranges or the catalog has no leader, or an outcome is unknown.
    pub async fn finish_split(&self, range: RangeId, child: RangeId) -> Result<(), CatalogFailure> {
        // Commit a no-op (an empty trim) in the child range. Its success proves that a majority of the child's voters
        // has the child's initial state, so the parent may discard its own copy of that state.
        self.ranges.trim(child, Vec::new()).await?;
        let release = RangeCommand::ReleaseChild(child);
        let index = self.ranges.propose_at(range, release).await?.index;
        let finish = MemberCommand::FinishSplit { range, child, index };
        self.catalog.propose(CatalogCommand::Member(finish)).await.map(drop)
    }
}
