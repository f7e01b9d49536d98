//! Takes ranges into service on this node, and removes those that have moved away.

use super::checkpoint;
use super::machine::{MachineParts, PartitionMachine, RangeView};
use super::ranges::{Ranges, partitions_of};
use cluster::catalog::Catalog;
use cluster::ids::RangeId;
use cluster::meta::MetaError;
use cluster::raft::Range;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// Starts and ends the service of ranges. Only the composition root uses it.
pub struct Hosting {
    ranges: Arc<Ranges>,
    catalog: Catalog,
    machines: MachineParts,
    /// State views of machines whose range is not yet added.
    starting: Mutex<HashMap<RangeId, Arc<RangeView>>>,
}

impl Hosting {
    pub(super) fn new(ranges: Arc<Ranges>, catalog: Catalog, machines: MachineParts) -> Self {
        let starting = Mutex::default();
        Self {
            ranges,
            catalog,
            machines,
            starting,
        }
    }

    /// Creates the state machine of a range from its last checkpoint. Call it once per range.
    pub fn machine(&self, range: RangeId) -> Result<PartitionMachine, MetaError> {
        let machine = PartitionMachine::open(range, self.machines.clone())?;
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
        let (mut leadership, wakeups) = (range.leadership(), self.machines.wakeups.clone());
        tokio::spawn(self.machines.stop.clone().run_until_cancelled_owned(async move {
            // Waiting readers must look for the new leader.
            while leadership.changed().await.is_ok() {
                wakeups.wake_all();
            }
        }));
        self.ranges.insert(range, view);
    }

    /// Stops serving a range that has moved to other members, and marks it for removal. The range must be stopped.
    ///
    /// # Errors
    /// The metadata store can't be written; nothing has changed.
    pub fn give_up(&self, id: RangeId) -> Result<(), MetaError> {
        checkpoint::give_up(&self.machines.meta, id)?;
        self.ranges.remove(id);
        self.machines.wakeups.wake_all();
        Ok(())
    }

    /// Whether this node ever gave up the range. Other members hold it then, and it is never bootstrapped here again.
    ///
    /// # Errors
    /// The metadata store can't be read.
    pub fn was_given_up(&self, id: RangeId) -> Result<bool, MetaError> {
        checkpoint::was_given_up(&self.machines.meta, id)
    }

    /// Removes the rows and files of a range that was given up, after its log was removed. Blocks on files.
    ///
    /// # Errors
    /// The metadata store can't be written. The call may be repeated.
    pub fn forget_range(&self, id: RangeId) -> Result<(), MetaError> {
        let mut partitions = checkpoint::forget_range(&self.machines.meta, id)?;
        let catalog = self.catalog.view();
        // Include partitions that are in no checkpoint yet.
        partitions.extend(partitions_of(&catalog, id).map(|(_, id)| id));
        self.machines
            .logs
            .drop_moved(partitions, |topic| catalog.topic_by_id(topic).is_some());
        Ok(())
    }
}
