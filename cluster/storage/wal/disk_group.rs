//! What the writer knows of the log of one group.

use super::GroupLogState;
use super::memory_log::{EntryRecord, SharedLog};
use std::collections::BTreeMap;

/// The log of a group as it is on disk, without the effects of the jobs that are still queued.
#[derive(Default)]
pub(super) struct DiskGroup {
    /// The group's log in memory.
    pub log: SharedLog,
    pub state: GroupLogState,
    /// The segments that hold entries of the group: for each sequence number, the index after the group's last entry in
    /// that segment. The map may name too many segments, but never too few.
    pub segments: BTreeMap<u64, u64>,
    /// The newest segment to which the group has appended since the start. Entries that were copied forward don't
    /// count, because they don't make a group busy.
    pub last_append: u64,
}

impl DiskGroup {
    /// Records that the segment of an entry is needed.
    pub fn add_entry(&mut self, record: &EntryRecord) {
        let end = self.segments.entry(record.seq).or_default();
        *end = (*end).max(record.id.index + 1);
    }

    /// Sets the group's state after a job, and forgets the segments that no longer hold any of its entries.
    pub fn set_state(&mut self, state: GroupLogState) {
        self.state = state;
        self.segments.retain(|_, end| {
            *end = (*end).min(state.next());
            *end > state.first
        });
    }
}
