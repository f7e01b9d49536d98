//! Kafka semantics over ranges: append, read, list offsets, committed offsets, retention.
//!
//! This crate is the single entry point for protocol servers and group coordinators. It knows offsets and partitions,
//! but no wire formats.
//!
//! ```text
//!   protocol server --> Appender::append --> Range::submit --> log --> PartitionMachine::apply --> PartitionLog::append
//!                   --> LocalReader::fetch <---------------------------- PartitionLog::read
//! ```
//!
//! A request for a partition that another member leads is forwarded to that member.
//!
//! The node starts the parts in this order:
//!
//! 1. open the metadata store; pass its [`log_checkpoints`] to [`Logs::open`](partition_log::Logs::open);
//! 2. start the system range, and with it the catalog;
//! 3. [`Broker::start`];
//! 4. for each range of the catalog that this node holds, now and later: start the range with [`Hosting::machine`],
//!    then call [`Hosting::add_range`].
//!
//! Stop order: protocol servers, [`Broker::stop`], ranges, logs.

mod append;
mod backup_access;
mod checkpoint;
mod chunk_sources;
mod command;
mod committed_offsets;
mod declare;
mod deleter;
mod dropped_topics;
pub mod entry_ids;
mod follower_reads;
mod hosting;
mod kept;
mod machine;
mod maintenance;
mod missed_splits;
mod producer_ids;
mod producers;
pub mod queues;
mod ranges;
mod reads;
mod recompressor;
mod recovery;
mod remote;
mod snapshot;
mod stored_ranges;
mod survey;
mod usage;
pub mod work;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use cluster::catalog::Account;
use cluster::catalog::Catalog;
use cluster::forward::Forward;
use cluster::raft::ProposeError;
use cluster::routes::Routes;
use cluster::timing::Timing;
use machine::MachineParts;
use maintenance::compaction::Compactor;
use maintenance::repair::Repairer;
use maintenance::retention::Retention;
use maintenance::scrub::Scrubber;
use maintenance::space::SpaceWatch;
use maintenance::storage_quotas::StorageMeter;
use maintenance::throttle::Throttle;
use metrics::BrokerMetrics;
use parking_lot::Mutex;
use partition_log::{Logs, Offset, ReadError};
use proto::DelayedRetention;
use queues::Queues;
use record::BatchHeader;
use remote::MemberServer;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use storage::clock::Clock;
use storage::ids::{NodeId, PartitionId, RangeId, TopicId};
use storage::meta::MetaStore;
use storage::tasks;
use tokio_util::sync::CancellationToken;

pub use append::{AppendTotals, Appender, MAX_AHEAD_MS};
pub use backup_access::{BackupAccess, ChangedReaders, LedRange};
pub use checkpoint::{decode_clock, encode_clock, forget_range, given_up, log_checkpoints, range_marker, replay_trims};
pub use command::{decode_account, encode_account};
pub use committed_offsets::store::OffsetStore;
pub use committed_offsets::{ConsumerOffsets, MemberRows, StoredOffset, VERBATIM_COMMITS_VERSION};
pub use declare::{DeclarationTarget, Declarations, LiveMembers};
pub use deleter::Deleter;
pub use follower_reads::{FollowerReads, FollowerWatch};
pub use hosting::Hosting;
pub use kept::FinalOffsets;
pub use machine::PartitionMachine;
pub use maintenance::repair::read_chunk;
pub use maintenance::scrub::{ScrubConfig, ScrubProgress};
pub use maintenance::storage_quotas::StorageUse;
pub use partition_log::{DiskAccess, ReadLimit};
pub use producer_ids::ProducerIds;
pub use proto::{AppendClockRow, CommittedOffset, GroupMetadata, StoredBatch};
pub use ranges::{LeaderLocation, Ranges, command_check};
pub use reads::batch_run::{BatchQuery, BatchRun};
pub use reads::changes::ChangeTracker;
pub use reads::fetch::{FetchFrom, Fetched};
pub use reads::local::LocalReader;
pub use reads::offset_query::{OffsetMatch, OffsetQuery, OffsetQueryResult, PartitionQuery};
pub use reads::pass::{EarlierReads, ReadPass};
pub use reads::queries::Queries;
pub use reads::record_watch::RecordWatch;
pub use reads::wakeups::Subscription;
pub use recompressor::{Recompressor, can_recompress, topic_encoding};
pub use recovery::recover_child;
pub use remote::{RemoteFetch, RemoteFetchPart, RemoteFetchRequest, RemoteReader, RemoteSession};
pub use survey::Survey;

/// A batch that passed `record::validate` and may be stored.
#[derive(Clone, Debug)]
pub struct AppendBatch {
    pub partition: PartitionId,
    /// The range that holds the partition, according to the caller's view of the catalog. If the catalog has meanwhile
    /// assigned the partition to another range, the append goes to that range.
    pub range: RangeId,
    /// The batch's parsed header.
    pub header: BatchHeader,
    /// The whole batch, a slice of the request's frame.
    pub bytes: Bytes,
    /// Whether the topic uses the broker's append time (`LogAppendTime`).
    pub log_append_time: bool,
    /// Whether the producer may have written to an earlier, dropped topic of the same name. Such a producer continues
    /// its old sequence numbers, so the partition must accept any first sequence from it, not only 0.
    pub resumes: bool,
}

/// The result of a successful append of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// The offset of the batch's first record. For a retry, this is the offset of the original batch.
    pub base_offset: Offset,
    /// The append time if the topic's timestamp type is `LogAppendTime`, else -1.
    pub log_append_time: i64,
    /// The append time, in milliseconds since the epoch.
    pub append_ms: i64,
    /// The time part of the [Redis ids](entry_ids) of the batch's records.
    pub id_ms: i64,
    /// The partition's log start.
    pub log_start: Offset,
}

/// Why a batch was not stored, or may not have been.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The batch was not proposed, or the outcome is unknown. The inner error says which.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// Invalid: the batch's sequence number neither follows the producer's last batch nor repeats an earlier one (Kafka
    /// error 45).
    #[error("out of order sequence {got}, expected {expected}")]
    OutOfOrderSequence {
        expected: i32,
        /// The first sequence number of the refused batch.
        got: i32,
    },
    /// Invalid: a newer epoch of this producer has written (Kafka 47).
    #[error("producer epoch {got} is fenced by epoch {current}")]
    InvalidProducerEpoch {
        /// The producer's newest epoch that the partition knows.
        current: i16,
        /// The epoch of the refused batch.
        got: i16,
    },
    /// Invalid: the producer has resent a batch so old that its offset is no longer known (Kafka error 45).
    #[error("duplicate of a batch older than the producer's last five")]
    DuplicateSequence,
    /// Rejected: the partition was dropped.
    #[error("the partition was dropped")]
    Gone,
    /// Rejected: the batch would be acknowledged by fewer replicas than the topic's `min.insync.replicas` (Kafka error
    /// 19).
    #[error("the partition has too few replicas for min.insync.replicas; try again when its new replicas are complete")]
    NotEnoughReplicas,
    /// Rejected: the topic's database or namespace has reached its storage quota (Kafka 56).
    #[error("the database or its namespace has reached its storage quota; delete records, or have the quota raised")]
    StorageQuota,
}

/// An atomic change to the stored state of a reader (a consumer group or a TessariQL consumer).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReaderChange {
    /// Sets a committed offset.
    Set(PartitionId, CommittedOffset),
    /// Sets a committed offset only if the stored offset equals the second field, where `None` means that no offset is
    /// stored. Otherwise this change and all changes sent with it are refused.
    SetIf(PartitionId, Option<Offset>, CommittedOffset),
    /// Deletes one partition's committed offset.
    Delete(PartitionId),
    /// Sets the metadata of the reader's group.
    SetGroup(GroupMetadata),
    /// Sets the group's metadata only if the group's stored generation equals the given number. Otherwise this change
    /// and all changes sent with it are refused.
    SetGroupIf(i32, GroupMetadata),
    /// Stores the encoded state of the group member with this id. `None` deletes the member from the reader's group.
    SetMember(String, Option<Bytes>),
    /// Deletes all members of the reader's group.
    DeleteMembers,
    /// Deletes the metadata of the reader's group. If the group has members, the whole change is refused.
    DeleteGroup,
    /// Deletes everything that is stored about the reader. If its group has members, the whole change is refused.
    DeleteAll,
    /// Charges the reader's memory to this account from now on. Takes effect only if the reader has no committed
    /// offsets yet, or if the same command makes its offsets take more memory.
    ChargeTo(Account),
}

impl ReaderChange {
    /// The topic in which this change sets a committed offset, if it sets one.
    fn committed_topic(&self) -> Option<TopicId> {
        match self {
            Self::Set(partition, _) | Self::SetIf(partition, ..) => Some(partition.topic),
            _ => None,
        }
    }
}

/// Why committed offsets could not be changed or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OffsetStoreError {
    /// The proposal or the read barrier failed. The inner error says whether a change may still take effect.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// Invalid: the reader's committed offset was changed concurrently.
    #[error("the reader's committed offset was changed by another client")]
    Conflict,
    /// Invalid: the committed offsets would exceed their account's memory limit.
    #[error("too many committed offsets are stored for this user; delete unused readers or groups")]
    NoCapacity,
    /// Invalid: the catalog lists these topics, but the coordinator range has dropped them, and has ignored their
    /// offsets. The changes in other topics have taken effect. This happens only if a forced recovery has lost a drop.
    #[error("the topic was dropped before a forced recovery, and can't keep committed offsets: drop it again")]
    LostDrop(BTreeSet<TopicId>),
    /// Invalid: there is no such database.
    #[error("the database does not exist")]
    NoDatabase,
    /// Rejected: the change needs this store version, and this member's catalog has not reached it.
    #[error("the committed offsets need store version {0}; complete the upgrade")]
    NeedsStoreVersion(u32),
}

/// Why a partition can't be read on this node.
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    /// Rejected: this node does not lead the partition, or does not know yet that it is the leader.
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
pub struct PartitionOffsets {
    pub log_start: Offset,
    pub high_watermark: Offset,
    pub log_end: Offset,
    /// The current leader epoch (term) of the partition's range.
    pub leader_epoch: i32,
    pub size: u64,
}

impl PartitionOffsets {
    /// The position that a reader at `position` really has: one from before the last [gap](cluster::catalog::Gaps) has
    /// missed no record of this log.
    pub fn behind_gap(&self, position: Offset) -> Offset {
        let first = Offset(self.log_start.0 - self.log_start.0 % cluster::catalog::Gaps::STEP);
        if position < Offset(0) {
            position
        } else {
            position.max(first)
        }
    }

    /// The number of messages that a reader has yet to read. `committed` is the reader's committed offset, if it has
    /// one.
    pub fn unread(&self, committed: Option<Offset>) -> i64 {
        let next = committed.unwrap_or(Offset(0)).max(self.log_start);
        (self.high_watermark - next).max(0)
    }

    pub(crate) fn out_of_range(&self, requested: Offset) -> AccessError {
        AccessError::Read(ReadError::OutOfRange {
            requested,
            log_start: self.log_start,
            log_end: self.log_end,
        })
    }

    /// Checks the caller's leader epoch (KIP-320). An epoch of -1 means unknown, and is accepted.
    pub fn check_epoch(&self, known: i32) -> Result<(), AccessError> {
        match known.cmp(&self.leader_epoch) {
            // Raft terms begin at 1. A client that sends 0 has left the field unset, which works with a new topic in
            // Kafka.
            _ if known <= 0 => Ok(()),
            std::cmp::Ordering::Equal => Ok(()),
            std::cmp::Ordering::Less => Err(AccessError::FencedEpoch),
            std::cmp::Ordering::Greater => Err(AccessError::UnknownEpoch),
        }
    }
}

/// Why records could not be deleted.
#[derive(Debug, thiserror::Error)]
pub enum DeleteError {
    /// This node is not the leader, or the offset is out of range.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// The proposal failed. The inner error says whether the deletion may still take effect.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// The broker's limits and intervals.
#[derive(Clone, Debug)]
pub struct BrokerConfig {
    /// How long a request waits for a range that is starting or electing a leader. Default 3 s.
    ///
    /// This limits one attempt, which the client or the caller then repeats. It is shorter than a failover, because the
    /// wait also delays the connection's requests for healthy ranges.
    pub range_wait: Duration,
    /// Interval between retention runs. Default 30 s.
    pub retention_interval: Duration,
    /// How many pairs of an idempotent producer and a partition a range remembers. Default 250,000.
    ///
    /// Each append that this member submits carries the limit, and replicas use only that value. So they evict the same
    /// pairs, whatever their own settings are.
    pub max_producer_pairs: u32,
    /// Approximate limit on the memory of all committed offsets in one coordinator range, in bytes. One account may use
    /// half of what the other accounts leave free. Default 256 MiB.
    pub max_offset_bytes: u64,
    /// While a replica catches up by copying records from another member, it saves its progress each time it has copied
    /// this many bytes. The chunks that it serves are no larger. Default 256 MiB.
    pub transfer_step_bytes: usize,
    /// The rate and the pauses of the scrubber.
    pub scrub: ScrubConfig,
    /// Reads the `BY` field of a TessariQL message, which compaction takes as its key. By default, no record has one.
    pub field_key: partition_log::FieldKey,
    /// The namespace and database of plain names, if the node has them.
    pub plain_database: Option<(String, String)>,
}

impl Default for BrokerConfig {
    fn default() -> Self {
        Self {
            range_wait: Duration::from_secs(3),
            retention_interval: Duration::from_secs(30),
            max_producer_pairs: 250_000,
            max_offset_bytes: 256 << 20,
            transfer_step_bytes: 256 << 20,
            scrub: ScrubConfig::default(),
            field_key: |_, _, _| None,
            plain_database: None,
        }
    }
}

/// Dependencies of a broker.
pub struct BrokerParts {
    pub node: NodeId,
    /// The catalog. Its system range must already be started.
    pub catalog: Catalog,
    /// The leader of each range.
    pub routes: Routes,
    /// Forwards requests to ranges that other members lead. Create it with [`command_check`].
    pub forward: Forward,
    /// The partition logs, opened with [`log_checkpoints`] of `meta`.
    pub logs: Arc<Logs>,
    pub meta: Arc<MetaStore>,
    /// Lists the live members. A declaration (DDL statement) waits a limited time for these members to apply it.
    pub live_members: LiveMembers,
    /// The clock for record timestamps and retention.
    pub clock: Arc<Clock>,
    pub config: BrokerConfig,
}

/// A node's entry point for appends, reads, committed offsets and queues. It only holds the components that do this
/// work. Share it behind an `Arc`.
pub struct Broker {
    pub appender: Appender,
    pub recompressor: Recompressor,
    pub producer_ids: ProducerIds,
    pub local: Arc<LocalReader>,
    pub remote: RemoteReader,
    pub follower_reads: Arc<FollowerReads>,
    pub queries: Queries,
    pub committed_offsets: Arc<OffsetStore>,
    pub queues: Arc<Queues>,
    pub declarations: Arc<Declarations>,
    pub deleter: Deleter,
    pub backup: BackupAccess,
    pub ranges: Arc<Ranges>,
    pub hosting: Hosting,
    parts: BrokerParts,
    metrics: Arc<BrokerMetrics>,
    scrub_progress: Arc<ScrubProgress>,
    delayed_retention: Arc<Mutex<Vec<DelayedRetention>>>,
    _server: Arc<MemberServer>,
    stop: CancellationToken,
}

impl Broker {
    /// Starts the broker and its background tasks, within a tokio runtime. Ranges are added later.
    pub fn start(parts: BrokerParts) -> Arc<Self> {
        let catalog = &parts.catalog;
        let metrics = Arc::<BrokerMetrics>::default();
        let stop = CancellationToken::new();
        let machines = MachineParts {
            logs: parts.logs.clone(),
            meta: parts.meta.clone(),
            wakeups: Arc::default(),
            window_changes: Default::default(),
            stored_ranges: Arc::default(),
            metrics: metrics.clone(),
            stop: stop.clone(),
            was_dropped: Arc::new({
                let catalog = catalog.clone();
                move |topic| catalog.view().is_deleted(topic)
            }),
            store_version: Arc::new({
                let catalog = catalog.clone();
                move || catalog.view().store_version()
            }),
            transfer_step_bytes: parts.config.transfer_step_bytes,
        };
        let ranges = Arc::new(Ranges::new(&parts));
        let local = Arc::new(LocalReader::new(ranges.clone(), &machines));
        let remote = RemoteReader::new(ranges.clone(), parts.forward.clone(), machines.metrics.clone());
        let follower_reads = Arc::new(FollowerReads::new(remote.clone(), parts.forward.clone(), &machines));
        let queries = Queries {
            follower_reads: follower_reads.clone(),
            local: local.clone(),
            remote: remote.clone(),
        };
        let committed_offsets = Arc::new(OffsetStore::new(&parts, ranges.clone(), remote.clone()));
        let declarations = Arc::new(Declarations::new(&parts));
        let server = MemberServer {
            sessions: remote::LeaderSessions::default(),
            catalog: catalog.clone(),
            local: local.clone(),
            follower_reads: follower_reads.clone(),
            committed_offsets: committed_offsets.clone(),
            declarations: declarations.clone(),
            stop: stop.clone(),
        };
        let broker = Self {
            appender: Appender::new(&parts, ranges.clone(), metrics.clone()),
            recompressor: Recompressor::new(catalog.clone()),
            producer_ids: ProducerIds::new(&parts),
            deleter: Deleter {
                catalog: catalog.clone(),
                ranges: ranges.clone(),
                queries: queries.clone(),
                declarations: declarations.clone(),
            },
            backup: BackupAccess { ranges: ranges.clone() },
            queues: Queues::open(&parts, &machines, local.clone(), follower_reads.clone()),
            hosting: Hosting::new(ranges.clone(), catalog.clone(), machines),
            scrub_progress: Arc::default(),
            delayed_retention: Arc::default(),
            _server: server.open(&parts.forward),
            local,
            remote,
            follower_reads,
            queries,
            committed_offsets,
            declarations,
            ranges,
            parts,
            metrics,
            stop,
        };
        broker.start_maintenance();
        Arc::new(broker)
    }

    /// Starts the background tasks that delete, compact, verify and repair records, and that expire the record locks of
    /// queues.
    fn start_maintenance(&self) {
        let BrokerParts {
            catalog,
            logs,
            clock,
            config,
            ..
        } = &self.parts;
        let throttle = Throttle {
            logs: logs.clone(),
            stop: self.stop.clone(),
        };
        let repairer = Repairer {
            catalog: catalog.clone(),
            ranges: self.ranges.clone(),
            logs: logs.clone(),
            forward: self.parts.forward.clone(),
            metrics: self.metrics.clone(),
            throttle: throttle.clone(),
            failures: self.parts.forward.failures().clone(),
        };
        let compactor = Compactor {
            catalog: catalog.clone(),
            ranges: self.ranges.clone(),
            logs: logs.clone(),
            remote: self.remote.clone(),
            clock: clock.clone(),
            metrics: self.metrics.clone(),
            throttle,
            field_key: config.field_key,
        };
        let scrubber = Scrubber {
            logs: Arc::downgrade(logs),
            config: config.scrub,
            metrics: self.metrics.clone(),
            progress: self.scrub_progress.clone(),
        };
        let space = SpaceWatch {
            catalog: catalog.clone(),
            ranges: self.ranges.clone(),
            logs: logs.clone(),
            queries: self.queries.clone(),
        };
        let meter = StorageMeter {
            catalog: catalog.clone(),
            queries: self.queries.clone(),
            measured: self.appender.storage.clone(),
            sizes: Default::default(),
        };
        self.spawn("storage-quotas", meter.run());
        self.spawn("retention", self.retention().run(config.retention_interval));
        self.spawn("compaction", compactor.run(config.retention_interval, repairer));
        self.spawn("log-scrubber", scrubber.run());
        self.spawn("lock-expiry", self.queues.clone().run());
        self.spawn("disk-space", space.run(config.retention_interval));
    }

    fn retention(&self) -> Retention {
        Retention {
            catalog: self.parts.catalog.clone(),
            ranges: self.ranges.clone(),
            logs: self.parts.logs.clone(),
            clock: self.parts.clock.clone(),
            delayed: self.delayed_retention.clone(),
        }
    }

    /// Runs a task until the broker stops.
    fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        tasks::spawn(name, self.stop.clone().run_until_cancelled_owned(task));
    }

    pub fn node(&self) -> NodeId {
        self.parts.node
    }

    /// Stops the broker's tasks. Commands that were already submitted still get their results.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// The leader of each range, on this node and on others.
    pub fn routes(&self) -> &Routes {
        &self.parts.routes
    }

    /// The time limits on other members.
    pub fn timing(&self) -> Timing {
        self.parts.forward.timing()
    }

    /// Forwards requests to other members.
    pub fn forward(&self) -> &Forward {
        &self.parts.forward
    }

    pub fn catalog(&self) -> &Catalog {
        &self.parts.catalog
    }

    /// The cluster's time, in milliseconds since the epoch.
    pub fn now_ms(&self) -> i64 {
        self.parts.clock.now_ms()
    }

    /// Like [`Self::now_ms`], but just after the node has started, it first waits up to two seconds to compare its
    /// clock with those of the other members.
    pub async fn confirmed_now_ms(&self) -> i64 {
        self.parts.clock.confirmed().await;
        self.now_ms()
    }

    /// A time that is certainly not in the future, even if a member's clock is wrong.
    pub fn passed_ms(&self) -> i64 {
        self.parts.clock.surely_passed_ms()
    }

    /// The time that decides whether data is older than `age`. `passed_ms` comes from [`Self::passed_ms`].
    pub fn expiry_ms(&self, passed_ms: i64, age: Duration) -> i64 {
        let age_ms = age.as_millis().try_into().unwrap_or(u64::MAX);
        self.parts.clock.expiry_ms(passed_ms, age_ms)
    }

    /// The last measured sizes of the databases and namespaces that have a storage quota.
    pub fn storage_use(&self) -> Arc<StorageUse> {
        self.appender.storage.load_full()
    }

    pub fn metrics(&self) -> &BrokerMetrics {
        &self.metrics
    }

    /// The topics in which records from the future delay retention, each with one partition that this member leads.
    pub fn delayed_retention(&self) -> Vec<DelayedRetention> {
        self.delayed_retention.lock().clone()
    }

    /// The scrubber's progress in its current pass over this member's records.
    pub fn scrub_progress(&self) -> Arc<ScrubProgress> {
        self.scrub_progress.clone()
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}
