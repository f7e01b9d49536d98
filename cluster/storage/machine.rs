//! The interface between a range's log and its state machine.
//!
//! A machine holds its state in memory, and its record data in files that are not synced at once. The write-ahead log
//! makes both durable. A checkpoint advances the position up to which the log is no longer needed:
//!
//! ```text
//!   checkpoint <= applied <= committed <= log end
//! ```
//!
//! After a crash the machine has the state of its last checkpoint, and the log is replayed from there.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;

/// A command for the log: a small head in the machine's own encoding, and bulk parts by reference.
///
/// The log copies the bytes at most once. Reading returns slices of one buffer. Cloning copies
/// references only.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug, derive_more::Display)]
#[debug("{self}")]
#[display("Payload({} bytes in {} parts)", self.size(), parts.len())]
pub struct Payload {
    /// The command in the machine's encoding; refers to parts by number.
    pub head: Bytes,
    /// Bulk bytes (record batches), in the order the head names them.
    pub parts: Arc<[Bytes]>,
    /// Where this node's write-ahead log has the parts on disk. It is set only for [`Machine::apply`], and only if a
    /// part is large. The location differs between replicas.
    #[serde(skip)]
    pub stored: Option<StoredParts>,
}

/// The location of a command's parts in the write-ahead log. The parts follow each other without gaps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredParts {
    /// The sequence number of the log segment.
    pub segment: u64,
    /// Position of the first part in the segment.
    pub position: u32,
}

impl Payload {
    /// A command without bulk parts.
    pub fn head(head: impl Into<Bytes>) -> Self {
        Self::new(head, [])
    }

    /// A command with bulk parts.
    pub fn new(head: impl Into<Bytes>, parts: impl Into<Arc<[Bytes]>>) -> Self {
        Self {
            head: head.into(),
            parts: parts.into(),
            stored: None,
        }
    }

    /// Whether the command appends records. Only such commands have parts.
    pub fn has_records(&self) -> bool {
        !self.parts.is_empty()
    }

    /// Bytes of head and parts together.
    pub fn size(&self) -> usize {
        self.head.len() + self.parts.iter().map(Bytes::len).sum::<usize>()
    }
}

/// What a command uses disk space for. As a disk fills up, it refuses the variants in reverse order: `Records` first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SpaceUse {
    /// The command frees space, or a deletion has to wait for the command.
    Deletion,
    /// The command keeps the store running and secure, and adds little state.
    Maintenance,
    /// The command replaces existing state of clients.
    Update,
    /// The command adds new state of clients.
    Growth,
    /// The command appends records.
    Records,
}

/// The disk space that a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpaceNeed {
    pub purpose: SpaceUse,
    /// The size of the command, plus the size of the state that the next checkpoint writes again because of the
    /// command.
    pub bytes: u64,
}

impl SpaceNeed {
    /// The need of a command that causes no writes beyond its own size.
    pub fn of(command: &Payload, purpose: SpaceUse) -> Self {
        let bytes = command.size() as u64;
        Self { purpose, bytes }
    }

    /// The need of two commands together.
    pub fn and(self, other: Self) -> Self {
        Self {
            purpose: self.purpose.max(other.purpose),
            bytes: self.bytes + other.bytes,
        }
    }
}

/// Estimates the disk space that a command without records needs. It may be called while the machine applies entries.
pub type SpaceEstimator = Box<dyn Fn(&Payload) -> SpaceNeed + Send + Sync>;

/// The number of an entry in a range's Raft log. It has nothing to do with the offsets of records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogIndex(pub u64);

/// The position of an entry in the range's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryPosition {
    pub index: LogIndex,
    /// Raft term of the entry: the leader epoch of what it appends.
    pub term: u64,
    /// The least number of replicas that had the entry when it was committed. All replicas compute the same value.
    pub quorum: u32,
}

/// The error for data that this build is too old to read. The data is not damaged. If the data is a committed command,
/// no later entry may be applied, or the replica would diverge.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("written by a newer version of tessaridb: upgrade this node ({0})")]
pub struct NewerVersion(pub String);

/// The state machine of a range.
///
/// Contract: `apply` is called once per normal entry, in log order, by one task. It must depend only on the state and
/// its arguments, never on a clock or randomness, so that all replicas compute the same state. After a restart, entries
/// after the last durable checkpoint are applied again to the state of that checkpoint.
pub trait Machine: Send + 'static {
    /// Applies one committed command and returns the proposer's response. Never panics: invalid commands get an encoded
    /// refusal.
    ///
    /// # Errors
    /// The command is of a newer version. This node then stops writing. Its log is kept, so that the upgraded program
    /// can continue from it.
    fn apply(&mut self, at: EntryPosition, command: Payload) -> Result<Bytes, NewerVersion>;

    /// Whether a command may delete data that the last checkpoint refers to. Before such a command is applied, the log
    /// records on disk that it is committed. A restart can then repeat the command without the other members, which may
    /// be waiting for this node's data.
    fn deletes(&self, command: &Payload) -> bool {
        let _ = command;
        false
    }

    /// The space estimator for this machine's commands. The estimator is called only while a disk is full.
    fn space_estimator(&self) -> SpaceEstimator {
        Box::new(|command| SpaceNeed::of(command, SpaceUse::Maintenance))
    }

    /// Called after a run of `apply` calls, before the task waits for more entries. Publishes watermarks and wakes
    /// readers.
    fn applied(&mut self) {}

    /// The index of the last entry that gave a part of the state to another range; 0 if there is none.
    ///
    /// The range purges its log up to this index. A new replica refuses entries and snapshots from before the index, so
    /// its machine must report the index even before it has applied that entry.
    fn split_index(&self) -> LogIndex {
        LogIndex(0)
    }

    /// Whether the next checkpoint should be taken at once.
    fn needs_checkpoint(&self) -> bool {
        false
    }

    /// A hash of the state, which members compare. It must leave out whatever may differ between replicas.
    fn digest(&self) -> Option<u64> {
        None
    }

    /// The marker of the last durable checkpoint (log id and membership, opaque to the machine); `None` before the
    /// first.
    fn recovered(&self) -> Option<Vec<u8>>;

    /// Collects what must be written so that the current state survives a crash, together with `marker`, which
    /// `recovered` returns afterwards. Called between applies; must be quick. The returned job runs on the blocking
    /// pool while further entries are applied.
    fn checkpoint(&mut self, marker: Vec<u8>) -> CheckpointJob;

    /// The current state without bulk data, in a versioned encoding, for another member. Called between applies; must
    /// be quick.
    fn snapshot(&mut self) -> io::Result<Bytes>;

    /// Replaces the state by another member's snapshot. The job fetches the data that the snapshot leaves out, then
    /// makes everything durable atomically, together with `marker`. Nothing is applied until the job is done. A crash
    /// before that leaves the last checkpoint.
    fn install(&mut self, snapshot: Bytes, marker: Vec<u8>, fetch: Box<dyn BulkFetcher>) -> io::Result<CheckpointJob>;

    /// The source of the data that this machine's snapshots leave out; `None` if they are complete.
    fn bulk(&self) -> Option<Arc<dyn BulkSource>> {
        None
    }
}

/// How much data a replica of a range stores, and how much traffic it serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeUsage {
    /// Bytes of records in all partitions.
    pub bytes: u64,
    /// Bytes of records in the largest partition.
    pub largest_bytes: u64,
    /// Bytes per second that clients write and read. `None` until the member has led the range for some time.
    pub traffic: Option<u64>,
    /// Bytes per second that clients write and read in the busiest partition.
    pub largest_traffic: u64,
}

/// Serves bulk data to other members in chunks, while the machine keeps applying entries.
pub trait BulkSource: Send + Sync + 'static {
    /// Reads the chunk that `chunk` names (the machine's encoding). May block. After an error the caller asks another
    /// member.
    fn read(&self, chunk: &[u8]) -> io::Result<Bytes>;

    /// How much data this replica stores, and how much traffic it serves. Must be quick.
    fn usage(&self) -> RangeUsage {
        RangeUsage::default()
    }

    /// Whether any of this replica's data is known to be damaged. Must be quick.
    fn is_damaged(&self) -> bool {
        false
    }
}

/// Fetches chunks from other members. Blocks.
pub trait BulkFetcher: Send {
    /// Fetches the chunk that `chunk` names from another member. Returns `None` if the fetch had to wait, or if that
    /// member does not have the chunk. Call this again if the chunk is still needed: the fetcher pauses as necessary,
    /// and tries the members one after another.
    ///
    /// # Errors
    ///
    /// `Interrupted` if the range is stopping, `NotFound` if there is no other member.
    fn fetch(&mut self, chunk: Bytes) -> io::Result<Option<Bytes>>;

    /// Rejects the last chunk as invalid, so that the next request goes to another member. Fails like [`Self::fetch`].
    fn refuse(&mut self, why: &io::Error) -> io::Result<()>;
}

/// Makes a checkpoint durable. An error ends the node's writes for good: a failed sync is never retried.
pub type CheckpointJob = Box<dyn FnOnce() -> io::Result<()> + Send>;
