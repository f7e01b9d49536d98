//! What the writer knows of the log of one group.

use super::GroupLogState;
use super::memory_log::{EntryRecord, SharedLog};
use std::collections::BTreeMap;

/// The log of a group on disk. It lacks the jobs that are still queued.
#[derive(Default)]
pub(super) struct DiskGroup {
    /// The same log in memory.
    pub log: SharedLog,
    pub state: GroupLogState,
    /// The segments with entries of the group, by seq, and the index after the last one there. May name too many
    /// segments, never too few.
    pub segments: BTreeMap<u64, u64>,
    /// The newest segment with entries appended since the start. Copies don't count: they don't make a group busy.
    pub last_append: u64,
}

impl DiskGroup {
    /// Records that the segment of an entry is needed.
    pub fn add_entry(&mut self, record: &EntryRecord) {
        let end = self.segments.entry(record.seq).or_default();
        *end = (*end).max(record.id.index + 1);
    }

    /// Sets the state after a job, and forgets segments without entries between its first and its last one.
    pub fn set_state(&mut self, state: GroupLogState) {
        self.state = state;
        self.segments.retain(|_, end| {
            *end = (*end).min(state.next());
            *end > state.first
        });
    }
}
