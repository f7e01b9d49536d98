//! What the writer of the write-ahead log knows about the log of one Raft group.

use super::GroupLogState;
use super::memory_log::{EntryRecord, SharedLog};
use std::collections::BTreeMap;

/// The log of a Raft group as it is on disk, without the writes that are still queued.
#[derive(Default)]
pub(super) struct DiskGroup {
    /// The group's log in memory.
    pub log: SharedLog,
    pub state: GroupLogState,
    /// The WAL segments that hold entries of the Raft group. Maps a segment's sequence number to the index after the
    /// group's last entry in that segment. It may include segments that no longer hold such entries, but never omits
    /// one that does.
    pub segments: BTreeMap<u64, u64>,
    /// The sequence number of the newest segment to which the Raft group has appended since the node started. Used to
    /// find idle groups. Copying old entries forward to a newer segment does not update it.
    pub last_append: u64,
}

impl DiskGroup {
    /// Notes that the Raft group needs the write-ahead log segment that contains the entry `record`.
    pub fn add_entry(&mut self, record: &EntryRecord) {
        let end = self.segments.entry(record.seq).or_default();
        *end = (*end).max(record.id.index + 1);
    }

    /// Sets the Raft group's on-disk state after a write, and forgets the segments that no longer hold any of its
    /// entries.
    pub fn set_state(&mut self, state: GroupLogState) {
        self.state = state;
        self.segments.retain(|_, end| {
            *end = (*end).min(state.next());
            *end > state.first
        });
    }
}
