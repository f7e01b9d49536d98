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

use crate::ids::NodeId;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;

/// A command in a range's log. It consists of a small `head`, which the state machine encodes, and of `parts`, the
/// record batches, which are shared by reference.
///
/// Writing a payload to the log copies its bytes at most once. A payload that is read from the log consists of slices
/// of one buffer. Cloning copies only references.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug, derive_more::Display)]
#[debug("{self}")]
#[display("Payload({} bytes in {} parts)", self.size(), parts.len())]
pub struct Payload {
    /// The command without its record batches, in the state machine's encoding. It refers to the batches by their index
    /// in `parts`.
    pub head: Bytes,
    /// The command's record batches, in the order in which the `head` field refers to them.
    pub parts: Arc<[Bytes]>,
    /// The location of the command's record batches in this node's write-ahead log. With it, the state machine can
    /// leave them there as extents instead of copying them. Set only for [`Machine::apply`], and only if a batch is
    /// large. The location differs between replicas.
    #[serde(skip)]
    pub stored: Option<StoredParts>,
}

/// The location of a command's record batches in the write-ahead log. The batches follow each other without gaps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredParts {
    /// The sequence number of the write-ahead log segment.
    pub segment: u64,
    /// The byte position of the command's first record batch in the segment file.
    pub position: u32,
}

impl Payload {
    /// A command without record batches.
    pub fn head(head: impl Into<Bytes>) -> Self {
        Self::new(head, [])
    }

    /// A command with the record batches `parts`.
    pub fn new(head: impl Into<Bytes>, parts: impl Into<Arc<[Bytes]>>) -> Self {
        Self {
            head: head.into(),
            parts: parts.into(),
            stored: None,
        }
    }

    /// Whether the command appends records, that is, whether it carries record batches.
    pub fn has_records(&self) -> bool {
        !self.parts.is_empty()
    }

    /// The command's size in bytes, including its record batches.
    pub fn size(&self) -> usize {
        self.head.len() + self.parts.iter().map(Bytes::len).sum::<usize>()
    }
}

/// What a command uses disk space for. The variants are in order of priority: as the disk fills up, a node refuses
/// `Records` first, and `Deletion` never.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SpaceUse {
    /// The command frees space, or it must be applied before a deletion can proceed.
    Deletion,
    /// The command is needed to keep the store running or secure, and adds little state.
    Maintenance,
    /// The command overwrites state that is already stored for clients, and so needs little additional space.
    Update,
    /// The command stores additional state for clients, other than records.
    Growth,
    /// The command appends records.
    Records,
}

/// The disk space that a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpaceNeed {
    pub purpose: SpaceUse,
    /// The size of the command in bytes, plus the size of any existing state that it changes. That state counts because
    /// the next checkpoint must rewrite it.
    pub bytes: u64,
}

impl SpaceNeed {
    /// The disk space for a command that needs no more space than its own size.
    pub fn of(command: &Payload, purpose: SpaceUse) -> Self {
        let bytes = command.size() as u64;
        Self { purpose, bytes }
    }

    /// The disk space that two commands need together.
    pub fn and(self, other: Self) -> Self {
        Self {
            purpose: self.purpose.max(other.purpose),
            bytes: self.bytes + other.bytes,
        }
    }
}

/// A function that estimates the disk space for a command that carries no records. It may be called concurrently with
/// `Machine::apply`.
pub type SpaceEstimator = Box<dyn Fn(&Payload) -> SpaceNeed + Send + Sync>;

/// Combines commands with records, so that they share one entry of the log. It may be called concurrently with
/// `Machine::apply`.
pub trait CommandMerger: Send + Sync + 'static {
    /// Whether all members can apply a merged command.
    fn is_supported(&self) -> bool;

    /// Returns a command with the same effect as `commands` in this order.
    fn merge(&self, commands: &[Payload]) -> Payload;

    /// Divides the response to a merged command into the responses to its commands.
    fn split(&self, response: Bytes) -> Vec<Bytes>;
}

/// The number of an entry in a range's Raft log. It has nothing to do with the offsets of records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogIndex(pub u64);

/// The position of an entry in the range's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryPosition {
    pub index: LogIndex,
    /// The entry's Raft term, which is also the leader epoch of the records that the entry appends.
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
    /// Applies one committed command, and returns the response for its proposer. Never panics: for an invalid command,
    /// the response is an encoded refusal.
    ///
    /// # Errors
    /// The command's version is newer than this program supports. This node then stops writing. Its log is kept, so
    /// that the upgraded program can continue from it.
    fn apply(&mut self, at: EntryPosition, command: Payload) -> Result<Bytes, NewerVersion>;

    /// Whether a command may delete data that the last checkpoint refers to.
    ///
    /// After a crash, the node restarts from that checkpoint with the data missing, so it must replay the deletion. It
    /// can't wait for other members to confirm the commit, because they may be waiting to fetch data from this node. So
    /// the commit index is synced to disk before such a command is applied.
    fn deletes(&self, command: &Payload) -> bool {
        let _ = command;
        false
    }

    /// The merger for this machine's commands. `None` if each command needs its own entry.
    fn merger(&self) -> Option<Arc<dyn CommandMerger>> {
        None
    }

    /// The space estimator for this machine's commands. The estimator is called only while a disk is full.
    fn space_estimator(&self) -> SpaceEstimator {
        Box::new(|command| SpaceNeed::of(command, SpaceUse::Maintenance))
    }

    /// Called after a run of `apply` calls, before the task waits for more entries. Publishes watermarks and wakes
    /// readers.
    fn applied(&mut self) {}

    /// The index of the entry with the range's last split; 0 if there is none.
    ///
    /// The range purges its Raft log up to this index. A new replica uses the index to refuse entries and snapshots
    /// from before the split. The state machine of a new replica must therefore report the index even before it has
    /// applied the split's entry.
    fn split_index(&self) -> LogIndex {
        LogIndex(0)
    }

    /// Whether another member's snapshot lacks the split at `index`. After a forced recovery, a later snapshot may.
    fn lacks_split(&self, snapshot: &[u8], index: LogIndex) -> bool {
        let _ = (snapshot, index);
        false
    }

    /// Whether the next checkpoint should be taken at once.
    fn needs_checkpoint(&self) -> bool {
        false
    }

    /// A hash of the state. Members compare these hashes to detect replicas that have diverged. The hash must leave out
    /// whatever may legitimately differ between replicas.
    fn digest(&self) -> Option<u64> {
        None
    }

    /// The `marker` that was saved with the last durable checkpoint; `None` if there is no checkpoint yet. The marker
    /// encodes the checkpoint's Raft log id and membership. The state machine does not interpret it.
    fn recovered(&self) -> Option<Vec<u8>>;

    /// Prepares a checkpoint: collects what must be written so that the current state survives a crash. `marker` (the
    /// log id and membership) is saved with it, and `recovered` returns it afterwards. Called between `apply` calls;
    /// must be quick. The returned job writes the checkpoint on the blocking pool while further entries are applied.
    fn checkpoint(&mut self, marker: Vec<u8>) -> CheckpointJob;

    /// Encodes the current state, without the records, as a snapshot for another member. The encoding is versioned.
    /// Called between `apply` calls; must be quick.
    fn snapshot(&mut self) -> io::Result<Bytes>;

    /// Returns a job that fetches the records of a snapshot, but leaves the applied state as it is. The snapshot is
    /// newer than that state. No entry is applied and no checkpoint is written until the job has ended.
    ///
    /// The job may give up with `Interrupted`. However far it got, the machine must afterwards be able to apply its
    /// next entry, or to install any snapshot.
    ///
    /// # Errors
    /// The snapshot does not continue the applied state, whose last entry has the term `applied_term`. The node stops.
    fn prefetch(
        &mut self,
        snapshot: Bytes,
        applied_term: u64,
        fetch: Box<dyn BulkFetcher>,
    ) -> io::Result<CheckpointJob> {
        let _ = (snapshot, applied_term, fetch);
        Ok(Box::new(|| Ok(())))
    }

    /// Returns a job that replaces the state by another member's snapshot. The job fetches any records that are
    /// still missing. It then makes everything durable atomically, together with `marker` (the log id and membership).
    /// No entry is applied until the job is done. After a crash during the job, the node restarts from its previous
    /// checkpoint.
    fn install(&mut self, snapshot: Bytes, marker: Vec<u8>, fetch: Box<dyn BulkFetcher>) -> io::Result<CheckpointJob>;

    /// The reader from which other members fetch this machine's records, which its snapshots leave out. `None` if the
    /// snapshots contain all data.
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

/// Serves chunks of records to other members that are installing a snapshot, because a snapshot contains no records. It
/// works while the state machine keeps applying entries.
pub trait BulkSource: Send + Sync + 'static {
    /// Reads a chunk of about `max_bytes` for another member. `query` says which one, in an encoding that the state
    /// machine defines. May block. After an error, the requesting member tries a different member.
    fn read(&self, query: &[u8], max_bytes: usize) -> io::Result<Bytes>;

    /// How much data this replica stores, and how much traffic it serves. Must be quick.
    fn usage(&self) -> RangeUsage {
        RangeUsage::default()
    }

    /// Whether any of this replica's data is known to be damaged. Must be quick.
    fn is_damaged(&self) -> bool {
        false
    }
}

/// The most chunks that one request names.
pub const MAX_CHUNK_QUERIES: usize = 256;

/// Fetches the records of a snapshot from other members. Several requests may be in flight. The fetcher limits their
/// rate and their bytes. Its calls block, and fail with `Interrupted` when the caller must give up.
pub trait BulkFetcher: Send {
    /// The members to ask, beginning with the best one for the next request.
    fn sources(&self) -> Vec<NodeId>;

    /// The member that has sent the snapshot, if known.
    fn leader(&self) -> Option<NodeId> {
        None
    }

    /// Starts a request for at least one chunk. The caller chooses the `id`. See [`BulkSource::read`] for `queries`.
    fn send(&mut self, id: u64, source: NodeId, queries: Vec<Bytes>);

    /// Waits briefly for a request to end. Returns its id, and the chunks for a prefix of its queries. The prefix is
    /// empty if the source could not serve the first query.
    fn receive(&mut self) -> io::Result<Option<(u64, Vec<Bytes>)>>;

    /// Pauses because no source has delivered some chunk. `failures` counts these calls since the last progress.
    /// Afterwards there may be more sources.
    fn back_off(&mut self, failures: u32) -> io::Result<()>;
}

/// Makes a checkpoint durable. An error ends the node's writes for good: a failed sync is never retried.
pub type CheckpointJob = Box<dyn FnOnce() -> io::Result<()> + Send>;
