//! Kafka semantics over ranges: append, read, list offsets, reader positions, retention.
//!
//! The single entry point for protocol servers and group coordinators. It knows offsets and partitions, but no wire
//! formats.
//!
//! ```text
//!   protocol server --> Broker::append --> Range::submit --> log --> PartitionMachine::apply --> PartitionLog::append
//!                   --> Broker::read   <------------------------------ PartitionLog::read
//! ```
//!
//! Requests for partitions that another member leads are forwarded to it.
//!
//! Start order, for the composition root:
//!
//! 1. open the metadata store; pass its [`log_checkpoints`] to [`Logs::open`](partition_log::Logs::open);
//! 2. start the system range, and with it the catalog;
//! 3. [`Broker::start`];
//! 4. for each range of the catalog that this node holds, now and later: start the range with [`Broker::machine`], then
//!    call [`Broker::add_range`].
//!
//! Stop order: protocol servers, [`Broker::stop`], ranges, logs.

mod append;
mod batch_run;
mod checkpoint;
mod command;
mod compaction;
mod declare;
mod encoding;
mod fetch;
mod machine;
mod offset_query;
mod positions;
mod producers;
mod quota;
mod ranges;
mod read;
mod readers;
mod remote;
mod remote_wait;
mod repair;
mod retention;
mod scrub;
mod snapshot;
mod space;
mod topics;
mod wakeups;
mod warm;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use cluster::catalog::Catalog;
use cluster::clock::Clock;
use cluster::forward::Forward;
use cluster::ids::{NodeId, PartitionId, RangeId};
use cluster::meta::MetaStore;
use cluster::raft::ProposeError;
use cluster::routes::Routes;
use metrics::BrokerMetrics;
use partition_log::{Logs, Offset, ReadError};
use ranges::Ranges;
use record::BatchHeader;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use wakeups::Wakeups;

pub use append::AppendTotals;
pub use batch_run::{BatchQuery, BatchRun};
pub use checkpoint::{forget_range, given_up, log_checkpoints, range_marker, replay_trims};
pub use cluster::peer::proto::Position;
pub use declare::{DeclarationTarget, LiveMembers};
pub use fetch::{FetchFrom, Fetched};
pub use machine::PartitionMachine;
pub use offset_query::{OffsetQuery, OffsetQueryResult, PartitionQuery};
pub use positions::{GroupMetadata, Reader, StoredPosition};
pub use quota::Account;
pub use ranges::admit;
pub use remote::{RemoteFetch, RemoteFetchPart, RemoteFetchRequest};
pub use repair::read_chunk;
pub use scrub::{ScrubConfig, ScrubProgress};
pub use wakeups::Subscription;
pub use warm::{ColdRead, DiskAccess, MAX_WARM_PASSES};

/// A batch that passed `record::validate` and may be stored.
#[derive(Clone, Debug)]
pub struct AppendBatch {
    /// The target partition.
    pub partition: PartitionId,
    /// The range that holds the partition (from the catalog row).
    pub range: RangeId,
    /// The batch's parsed header.
    pub header: BatchHeader,
    /// The whole batch, a slice of the request's frame.
    pub bytes: Bytes,
    /// The topic uses the broker's append time (`LogAppendTime`).
    pub log_append_time: bool,
    /// The producer may have written to an earlier topic of this name. If the partition does not know it, any first
    /// sequence is accepted.
    pub resumes: bool,
}

/// The result of a stored batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// Offset of its first record. For a repeat, the offset of the original.
    pub base_offset: Offset,
    /// The append time if the topic uses it, else -1.
    pub log_append_time: i64,
    /// The append time, in milliseconds since the epoch.
    pub append_ms: i64,
    /// The partition's log start.
    pub log_start: Offset,
}

/// Why a batch was not stored, or may not have been.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// Not proposed, or the outcome is unknown: see the class of the inner error.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// Invalid: the sequence is neither the next one nor a repeat (Kafka 45).
    #[error("out of order sequence {got}, expected {expected}")]
    OutOfOrderSequence {
        /// The expected sequence.
        expected: i32,
        /// The sequence received.
        got: i32,
    },
    /// Invalid: a newer epoch of this producer has written (Kafka 47).
    #[error("producer epoch {got} is fenced by epoch {current}")]
    InvalidProducerEpoch {
        /// The current epoch.
        current: i16,
        /// The epoch received.
        got: i16,
    },
    /// Invalid: a repeat of a batch so old that its offset is no longer known (Kafka 45).
    #[error("duplicate of a batch older than the producer's last five")]
    DuplicateSequence,
    /// Rejected: the partition was dropped.
    #[error("the partition was dropped")]
    Gone,
}

/// A change of what is stored about a reader, applied atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PositionChange {
    /// Sets a position.
    Set(PartitionId, Position),
    /// Sets a position if its offset is still the given one (`None`: there was no position). Otherwise the whole change
    /// is refused.
    SetIf(PartitionId, Option<Offset>, Position),
    /// Deletes one partition's position.
    Delete(PartitionId),
    /// Sets the metadata of the reader's group.
    SetGroup(GroupMetadata),
    /// Sets the metadata if the stored generation is still the given one. Otherwise the whole change is refused.
    SetGroupIf(i32, GroupMetadata),
    /// Deletes the metadata of the reader's group.
    DeleteGroup,
    /// Deletes everything that is stored about the reader.
    DeleteAll,
    /// Charges the reader's memory to an account from now on, unless the reader has positions already.
    ChargeTo(Account),
}

/// Why positions could not be changed or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PositionError {
    /// See the class of the inner error.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// Invalid: the reader's position was changed concurrently.
    #[error("the reader's position was changed by another client")]
    Moved,
    /// Invalid: the positions would take more memory than their account may have.
    #[error("too many positions are stored for this user; delete unused readers or groups")]
    NoRoom,
    /// Invalid: there is no such namespace.
    #[error("the namespace does not exist")]
    NoNamespace,
}

/// Why a partition can't be read on this node.
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    /// Rejected: this node does not lead the partition, or does not know yet that it does.
    #[error("this node does not lead the partition")]
    NotLeader,
    /// Invalid: the caller's leader epoch is older than the current one (Kafka 74).
    #[error("the leader epoch is older than the current one")]
    FencedEpoch,
    /// Rejected: the caller's leader epoch is newer than this node's (Kafka 75).
    #[error("this node does not know the leader epoch yet")]
    UnknownEpoch,
    /// The log could not be read.
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// A partition's offsets and size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct PartitionOffsets {
    pub log_start: Offset,
    pub high_watermark: Offset,
    pub log_end: Offset,
    /// The current leader epoch (term) of the partition's range.
    pub leader_epoch: i32,
    pub size: u64,
}

impl PartitionOffsets {
    /// Number of messages that a reader at `position` has yet to read; `None`: a reader without a position.
    pub fn unread(&self, position: Option<Offset>) -> i64 {
        let next = position.unwrap_or(0).max(self.log_start);
        (self.high_watermark - next).max(0)
    }

    pub(crate) fn out_of_range(&self, requested: Offset) -> AccessError {
        AccessError::Read(ReadError::OutOfRange {
            requested,
            log_start: self.log_start,
            log_end: self.log_end,
        })
    }

    /// Checks the caller's leader epoch (KIP-320). -1: unknown, accepted.
    pub fn check_epoch(&self, known: i32) -> Result<(), AccessError> {
        match known.cmp(&self.leader_epoch) {
            _ if known < 0 => Ok(()),
            std::cmp::Ordering::Equal => Ok(()),
            std::cmp::Ordering::Less => Err(AccessError::FencedEpoch),
            std::cmp::Ordering::Greater => Err(AccessError::UnknownEpoch),
        }
    }
}

/// Why records could not be deleted.
#[derive(Debug, thiserror::Error)]
pub enum DeleteError {
    /// Not the leader, or the offset is out of range.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// See the class of the inner error.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// The broker's limits and intervals.
#[derive(Clone, Debug)]
pub struct BrokerConfig {
    /// How long a request waits for a range that is starting or electing. Default 3 s.
    pub range_wait: Duration,
    /// Interval between retention runs. Default 30 s.
    pub retention_interval: Duration,
    /// Approximate limit on the memory of all positions in one coordinator range, in bytes. One account gets half of what
    /// the others leave. Default 256 MiB.
    pub max_position_bytes: u64,
    /// A member that catches up makes its progress durable after fetching this many bytes. Default 256 MiB.
    pub transfer_step_bytes: usize,
    /// The pace of the scrubber.
    pub scrub: ScrubConfig,
}

impl Default for BrokerConfig {
    fn default() -> Self {
        Self {
            range_wait: Duration::from_secs(3),
            retention_interval: Duration::from_secs(30),
            max_position_bytes: 256 << 20,
            transfer_step_bytes: 256 << 20,
            scrub: ScrubConfig::default(),
        }
    }
}

/// Dependencies of a broker.
pub struct BrokerParts {
    /// This node.
    pub node: NodeId,
    /// The catalog, its system range started.
    pub catalog: Catalog,
    /// The leader of each range.
    pub routes: Routes,
    /// Forwards to ranges that other members lead. Create it with [`admit`].
    pub forward: Forward,
    /// The partition logs, opened with [`log_checkpoints`] of `meta`.
    pub logs: Arc<Logs>,
    /// The metadata store.
    pub meta: Arc<MetaStore>,
    /// Lists the members that should know a declaration before it is answered.
    pub live_members: LiveMembers,
    /// The clock for record timestamps and retention.
    pub clock: Arc<Clock>,
    /// Limits and intervals.
    pub config: BrokerConfig,
}

/// The broker. Share it behind an `Arc`.
///
/// Methods that take a topic and a partition number treat an unknown number as a partition that this node does not
/// lead.
pub struct Broker {
    node: NodeId,
    catalog: Catalog,
    logs: Arc<Logs>,
    meta: Arc<MetaStore>,
    config: BrokerConfig,
    ranges: Ranges,
    routes: Routes,
    forward: Forward,
    live: LiveMembers,
    clock: Arc<Clock>,
    wakeups: Arc<Wakeups>,
    metrics: Arc<BrokerMetrics>,
    append_totals: Arc<AppendTotals>,
    scrub_progress: Arc<ScrubProgress>,
    cold_reads: Semaphore,
    /// Producer ids allocated from the catalog and not yet issued.
    producer_ids: tokio::sync::Mutex<std::ops::Range<i64>>,
    stop: CancellationToken,
}

impl Broker {
    /// Starts the broker and its background tasks, within a tokio runtime. Ranges are added later.
    pub fn start(parts: BrokerParts) -> Arc<Self> {
        let broker = Arc::new(Self {
            routes: parts.routes,
            forward: parts.forward,
            live: parts.live_members,
            clock: parts.clock,
            node: parts.node,
            catalog: parts.catalog,
            logs: parts.logs,
            meta: parts.meta,
            ranges: Ranges::default(),
            wakeups: Arc::default(),
            metrics: Arc::default(),
            append_totals: Arc::default(),
            scrub_progress: Arc::default(),
            cold_reads: Semaphore::new(warm::MAX_COLD_READS),
            producer_ids: tokio::sync::Mutex::new(0..0),
            stop: CancellationToken::new(),
            config: parts.config,
        });
        tokio::spawn(retention::run(Arc::downgrade(&broker), broker.stop.clone()));
        tokio::spawn(compaction::run(Arc::downgrade(&broker), broker.stop.clone()));
        let stop = || broker.stop.clone();
        tokio::spawn(stop().run_until_cancelled_owned(scrub::Scrubber::of(&broker).run()));
        tokio::spawn(stop().run_until_cancelled_owned(space::run(Arc::downgrade(&broker))));
        broker.serve_members();
        broker
    }

    /// Stops the broker's tasks. Commands that were submitted are still answered.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// The leader of each range, on this node and on others.
    pub fn routes(&self) -> &Routes {
        &self.routes
    }

    /// Forwards to other members.
    pub fn forward(&self) -> &Forward {
        &self.forward
    }

    /// The catalog.
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// The cluster's time, in milliseconds since the epoch.
    pub fn now_ms(&self) -> i64 {
        self.clock.now_ms()
    }

    /// A time that has passed for certain, even if a member's clock is wrong. Use it to delete by age.
    pub fn passed_ms(&self) -> i64 {
        self.clock.surely_passed_ms()
    }

    /// The broker's metrics.
    pub fn metrics(&self) -> &BrokerMetrics {
        &self.metrics
    }

    /// The appends of clients through this node.
    pub fn append_totals(&self) -> Arc<AppendTotals> {
        self.append_totals.clone()
    }

    /// How far the scrubber is in its round.
    pub fn scrub_progress(&self) -> Arc<ScrubProgress> {
        self.scrub_progress.clone()
    }

    /// A subscription that resolves when any of `partitions` may have changed since it was created. Subscribe, check
    /// again, then wait: so no wake-up is lost. An idle subscription costs nothing.
    pub fn subscribe(&self, partitions: &[PartitionId]) -> Subscription {
        self.wakeups.subscribe(partitions)
    }

    /// Number of waiting subscriptions. One to few partitions counts once per partition.
    pub fn waiting(&self) -> usize {
        self.wakeups.waiting()
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}
