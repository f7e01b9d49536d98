//! Tracks which ranges have checkpointed state on this node. The child of a split has such state before it has a Raft
//! log.

use super::checkpoint::checkpointed_ranges;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use storage::ids::RangeId;
use storage::meta::{MetaError, MetaStore};
use tokio::sync::watch;

/// The ids of the ranges that are stored on this node: those that had a checkpoint at startup, plus the children of
/// later splits.
#[derive(Default)]
pub(super) struct StoredRanges {
    /// Loaded lazily: `None` until the ids are first needed.
    ids: Mutex<Option<BTreeSet<RangeId>>>,
    changed: watch::Sender<()>,
}

impl StoredRanges {
    pub fn get(&self, meta: &MetaStore) -> Result<BTreeSet<RangeId>, MetaError> {
        Ok(match &mut *self.ids.lock() {
            Some(ids) => ids.clone(),
            unknown => unknown.insert(checkpointed_ranges(meta)?).clone(),
        })
    }

    /// Adds ranges. Call it after their checkpoint rows are written.
    pub fn add(&self, added: &[RangeId]) {
        self.ids.lock().iter_mut().for_each(|ids| ids.extend(added));
    }

    /// Removes a range. Call it after its checkpoint rows are removed.
    pub fn remove(&self, id: RangeId) {
        self.ids.lock().iter_mut().for_each(|ids| _ = ids.remove(&id));
    }

    pub fn notify(&self) {
        self.changed.send_replace(());
    }

    pub fn changed(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }
}
