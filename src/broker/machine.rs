//! The state machine of a data range. It applies committed commands to partition logs, producer tables, committed
//! offsets and the windows of queues.
//!
//! ```text
//!   apply(Append) --> check the producer --> stamp base offset and leader epoch --> PartitionLog::append
//!   applied()     --> wake subscribers of the partitions
//!   apply(SplitOff) --> partitions leave the state, and the next checkpoint gives them to the child
//!   checkpoint()  --> job: sync the logs, then write one set of rows, then delete the files of dropped partitions
//! ```
//!
//! The state depends on the commands alone. After a restart, the partition logs are truncated to the last checkpoint,
//! and the rest of the state is loaded from the same checkpoint. Replaying the later entries therefore gives the same
//! result as before. The exception is a partition log that was copied from another member, which may be ahead of the
//! checkpoint. A replay skips the batches that such a log already has.

mod append;
mod drops;
mod fetched;
mod install;
mod merged;
mod restore;
mod space_use;
mod split;
mod windows;

use super::backup_access::ReaderJournal;
use super::checkpoint::{CheckpointRows, RangeState, range_marker};
use super::command::{OffsetChangeResult, RangeCommand, RangeResponse};
use super::committed_offsets::OffsetTable;
use super::dropped_topics::DroppedTopics;
use super::producers::ProducerTable;
use super::snapshot::BatchSource;
use super::stored_ranges::StoredRanges;
use super::usage::UsageMeter;
use crate::ReaderChange;
use crate::queues::WindowTable;
use crate::reads::wakeups::Wakeups;
use arc_swap::ArcSwap;
use bytes::Bytes;
use cluster::raft::Leadership;
use metrics::BrokerMetrics;
use parking_lot::Mutex;
use partition_log::{Logs, Offset, PartitionLog};
pub(super) use split::LastSplit;
use split::Splits;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Release};
use std::sync::{Arc, OnceLock};
use storage::ids::{NodeId, PartitionId, RangeId, TopicId};
use storage::machine::{
    BulkFetcher, BulkSource, CheckpointJob, CommandMerger, EntryPosition, LogIndex, Machine, NewerVersion, Payload,
    SpaceEstimator,
};
use storage::meta::{MetaError, MetaStore};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// State that a range's state machine shares with the code that serves reads. Only the state machine writes it, except
/// for `leadership`.
#[derive(Default)]
pub(super) struct RangeView {
    /// This node's id, and the range's current leadership. Set when the range is taken into service.
    pub(super) leadership: OnceLock<(NodeId, watch::Receiver<Leadership>)>,
    pub(super) committed_offsets: Mutex<OffsetTable>,
    /// The readers whose committed offsets have changed since the backup last read them. Lock this after
    /// `committed_offsets`.
    pub(super) journal: Mutex<ReaderJournal>,
    pub(super) windows: Mutex<WindowTable>,
    /// The logs of the partitions that have stored a record.
    pub(super) logs: Mutex<BTreeMap<PartitionId, Arc<PartitionLog>>>,
    /// The partitions that splits have given to other ranges.
    pub(super) moved: ArcSwap<BTreeSet<PartitionId>>,
    /// The newest split that this replica has applied.
    pub(super) last_split: Mutex<LastSplit>,
    /// The id of the newest child range whose split is in a durable checkpoint of this replica; 0 if there is none.
    pub(super) saved_child: AtomicU32,
    /// Set while this replica installs a snapshot, and copies the records that go with it from another member.
    pub(super) is_installing: AtomicBool,
    pub(super) usage: UsageMeter,
    /// The topics that have a partition in this range, or had one that a split has moved away.
    pub(super) topics: Mutex<BTreeSet<TopicId>>,
    /// The ids of dropped topics. Ids are never reused, so appends to these topics are refused forever.
    pub(super) dropped: Mutex<DroppedTopics>,
    /// Dropped topics that are kept for the backup. They accept no changes. In the lock order, this mutex comes after
    /// those of all other fields.
    pub(super) closed: Mutex<BTreeSet<TopicId>>,
}

impl RangeView {
    pub(super) fn is_closed(&self, topic: TopicId) -> bool {
        self.closed.lock().contains(&topic)
    }

    /// Whether this node currently leads the range in the Raft term `term`. An append is counted in the metrics only if
    /// this holds for its term. That keeps followers, and replays after a restart, from counting it again.
    fn leads(&self, term: u64) -> bool {
        self.leadership.get().is_some_and(|(node, leadership)| {
            let now = *leadership.borrow();
            now.leader == Some(*node) && now.term == term
        })
    }
}

/// What the state machines of all ranges share.
#[derive(Clone)]
pub(super) struct MachineParts {
    pub(super) logs: Arc<Logs>,
    pub(super) meta: Arc<MetaStore>,
    pub(super) wakeups: Arc<Wakeups>,
    /// Signals that a queue's state in some partition (its window), or the leadership of a range, has changed.
    pub(super) window_changes: watch::Sender<()>,
    pub(super) stored_ranges: Arc<StoredRanges>,
    pub(super) metrics: Arc<BrokerMetrics>,
    /// Cancelled when the node stops. This interrupts operations that are waiting for free disk space.
    pub(super) stop: CancellationToken,
    /// Whether the catalog lists a topic as deleted. `apply` must not use this, because members learn of a deletion at
    /// different times.
    pub(super) was_dropped: Arc<dyn Fn(TopicId) -> bool + Send + Sync>,
    /// The store version in the catalog. `apply` must not use this either.
    pub(super) store_version: Arc<dyn Fn() -> u32 + Send + Sync>,
    /// See [`BrokerConfig::transfer_step_bytes`](super::BrokerConfig::transfer_step_bytes).
    pub(super) transfer_step_bytes: usize,
}

/// The state machine of a data range. Create it with [`Hosting::machine`](super::Hosting::machine) and pass it to the
/// range.
pub struct PartitionMachine {
    range: RangeId,
    parts: MachineParts,
    view: Arc<RangeView>,
    partitions: HashMap<PartitionId, Partition>,
    /// The total number of entries in the producer tables of the range's partitions.
    producers: usize,
    marker: Option<Vec<u8>>,
    /// Partitions that have changed since the last wake-up of subscribers.
    to_wake: Vec<PartitionId>,
    /// Changes since the last checkpoint.
    unsaved: UnsavedChanges,
    splits: Splits,
    /// Set while a forced recovery applies entries that a later leader may have replaced. Their terms may contradict
    /// the leader epochs of fetched batches, which reads verify.
    is_adopting: bool,
}

struct Partition {
    log: Arc<PartitionLog>,
    producers: ProducerTable,
    /// The offset of the next append.
    end: Offset,
    /// Whether the log may have extended beyond `end` at the last checkpoint, as it can after being copied from another
    /// member. Checkpoints then store `end` in the table `applied_ends`, so the next one must update or delete that
    /// row.
    was_ahead: bool,
}

impl Partition {
    fn new(log: Arc<PartitionLog>, producers: ProducerTable, end: Offset) -> Self {
        let was_ahead = end < log.log_end();
        Self {
            log,
            producers,
            end,
            was_ahead,
        }
    }

    /// Creates a partition that is about to store its first batch.
    fn create(id: PartitionId, logs: &Logs, view: &RangeView) -> Self {
        view.topics.lock().insert(id.topic);
        let log = logs.partition(id);
        view.logs.lock().insert(id, log.clone());
        Self::new(log, ProducerTable::default(), Offset(0))
    }

    /// Adds the partition's rows to a snapshot.
    fn add_to_snapshot(&self, rows: &mut CheckpointRows) {
        let mut checkpoint = self.log.checkpoint();
        // Leave the extent sizes out of the snapshot. They describe this member's segment files, and the receiver
        // writes its own.
        checkpoint.extent_bytes.clear();
        checkpoint.log_end = self.end;
        checkpoint.log_start = checkpoint.log_start.min(self.end);
        checkpoint.epochs.retain(|(_, start)| *start < self.end);
        rows.log(self.log.id(), &checkpoint);
        rows.producers(self.log.id(), &self.producers);
    }
}

/// Partition logs, each with the end offset that a checkpoint records for it.
type LogEnds = Vec<(Arc<PartitionLog>, Offset)>;

#[derive(Default)]
struct PartitionChange {
    /// Whether the partition's table of idempotent producers has changed, too. The table is large and most changes
    /// leave it alone, so a checkpoint writes it only if this is set.
    has_producers: bool,
}

#[derive(Default)]
struct UnsavedChanges {
    partitions: BTreeMap<PartitionId, PartitionChange>,
    dropped_partitions: Vec<PartitionId>,
    /// The first ids of the spans of dropped topics that have come, gone or changed.
    dropped_spans: BTreeSet<TopicId>,
    closed_topics: BTreeSet<TopicId>,
}

impl PartitionMachine {
    /// Restores the last checkpoint. The logs must have been opened from the same metadata store.
    pub(super) fn open(range: RangeId, parts: MachineParts) -> Result<Self, MetaError> {
        let state = RangeState::read(&parts.meta, range)?;
        let mut machine = Self {
            marker: range_marker(&parts.meta, range)?,
            view: Arc::default(),
            partitions: HashMap::new(),
            producers: 0,
            to_wake: Vec::new(),
            unsaved: UnsavedChanges::default(),
            splits: Splits::default(),
            is_adopting: false,
            parts,
            range,
        };
        machine.restore(state);
        machine.view.saved_child.store(machine.splits.last_child().0, Release);
        Ok(machine)
    }

    /// Replaces the machine's state. Returns each partition's log with the checkpoint that describes it, so that the
    /// caller can fetch missing records.
    fn restore(&mut self, state: RangeState) -> install::WantedLogs {
        self.partitions.clear();
        let mut logs = Vec::with_capacity(state.partitions.len());
        for (id, (checkpoint, producers)) in state.partitions {
            let log = self.parts.logs.partition(id);
            let end = state.applied_ends.get(&id).copied().unwrap_or(checkpoint.log_end);
            log.set_clock(checkpoint.clock.clone());
            logs.push((id, log.clone(), checkpoint));
            self.partitions.insert(id, Partition::new(log, producers, end));
        }
        self.producers = self
            .partitions
            .values()
            .map(|partition| partition.producers.len())
            .sum();
        self.restore_splits(state.splits);
        let moved = self.view.moved.load();
        *self.view.topics.lock() = self.partitions.keys().chain(moved.iter()).map(|id| id.topic).collect();
        *self.view.logs.lock() = logs.iter().map(|(id, log, _)| (*id, log.clone())).collect();
        *self.view.committed_offsets.lock() = state.committed_offsets;
        *self.view.windows.lock() = state.windows;
        *self.view.journal.lock() = ReaderJournal::default();
        *self.view.dropped.lock() = state.dropped;
        *self.view.closed.lock() = state.closed;
        logs
    }

    pub(super) fn view(&self) -> Arc<RangeView> {
        self.view.clone()
    }

    fn trim(&mut self, trims: &[(PartitionId, Offset)]) -> Vec<Option<Offset>> {
        let trim = |(id, to): &(PartitionId, Offset)| match self.partitions.get(id) {
            _ if self.view.is_closed(id.topic) => None,
            Some(partition) => {
                // Never trim beyond the records that were applied before this command. During a replay, the log may
                // already have later records, and they must stay.
                partition.log.trim(partition.end.min(*to));
                self.unsaved.partitions.entry(*id).or_default();
                self.to_wake.push(*id);
                Some(partition.log.log_start())
            }
            None if self.view.moved.load().contains(id) => None,
            None => (!self.view.dropped.lock().contains(&id.topic)).then_some(Offset(0)),
        };
        trims.iter().map(trim).collect()
    }
}

impl Machine for PartitionMachine {
    fn apply(&mut self, at: EntryPosition, command: Payload) -> Result<Bytes, NewerVersion> {
        let mut response = RangeResponse::default();
        let decoded = RangeCommand::decode(&command.head);
        if let Some(decoded) = &decoded {
            self.parts.meta.version().require(decoded.store_version());
        }
        match decoded {
            Some(RangeCommand::Append(append)) => response.verdicts = self.append(at, &append, &command),
            Some(RangeCommand::Merged(merged)) => return self.apply_merged(at, merged, &command.parts),
            Some(RangeCommand::TrimLogStart(trims)) => response.log_starts = self.trim(&trims),
            Some(RangeCommand::ChangeOffsets { term: Some(term), .. }) if term != at.term => {
                response.committed_offsets = Some(OffsetChangeResult::Conflict);
            }
            Some(RangeCommand::ChangeOffsets {
                scope,
                reader,
                changes,
                max_bytes,
                ..
            }) => {
                let dropped = self.view.dropped.lock();
                let mut committed_offsets = self.view.committed_offsets.lock();
                let is_dropped = |topic| dropped.contains(&topic) || self.view.is_closed(topic);
                let topics = changes.iter().filter_map(ReaderChange::committed_topic);
                response.ignored_topics = topics.filter(|topic| is_dropped(*topic)).collect();
                response.committed_offsets =
                    Some(committed_offsets.change(scope, &reader, changes, max_bytes, is_dropped));
                self.view.journal.lock().note(scope, reader);
            }
            Some(RangeCommand::DropTopic(topic)) => self.drop_topic(topic),
            Some(RangeCommand::DropSpans(spans)) => self.drop_spans(spans),
            Some(RangeCommand::CloseTopic(topic)) => self.close_topic(topic),
            Some(RangeCommand::SplitOff {
                child,
                voters,
                partitions,
            }) => self.split_off(at, child, voters, partitions),
            Some(RangeCommand::ReleaseChild(child)) => self.release_child(at, child),
            Some(RangeCommand::Restore(restore)) => {
                response.restored_end = self.restore_batches(at, &restore, &command)
            }
            Some(RangeCommand::Window(command)) => return Ok(self.change_window(at, &command)),
            None if RangeCommand::is_newer(&command.head) => return Err(NewerVersion("a range's command".into())),
            None => tracing::error!(range = %self.range, index = at.index.0, "malformed command in the log, skipped"),
        }
        Ok(response.encode())
    }

    fn deletes(&self, command: &Payload) -> bool {
        !command.has_records() && RangeCommand::is_trim(&command.head)
    }

    fn merger(&self) -> Option<Arc<dyn CommandMerger>> {
        let store_version = self.parts.store_version.clone();
        Some(Arc::new(merged::Merger { store_version }))
    }

    fn space_estimator(&self) -> SpaceEstimator {
        // Use a weak reference, because the returned closure may outlive this state machine, and must not keep the
        // partition logs open.
        let view = Arc::downgrade(&self.view);
        Box::new(move |command| space_use::estimate(&view.upgrade().unwrap_or_default(), command))
    }

    fn split_index(&self) -> LogIndex {
        self.splits.index()
    }

    fn needs_checkpoint(&self) -> bool {
        self.splits.is_changed
    }

    fn applied(&mut self) {
        self.view.usage.set_changed();
        if !self.to_wake.is_empty() {
            self.parts.wakeups.wake(&self.to_wake);
            self.to_wake.clear();
        }
    }

    /// A hash of the state, for comparing replicas. Log start offsets are left out, because they may differ: a member
    /// with a full disk deletes records before it has applied the command that deletes them.
    fn digest(&self) -> Option<u64> {
        let hash = |numbers: [u64; 4]| u64::from(crc_fast::crc32_iscsi(numbers.map(u64::to_be_bytes).as_flattened()));
        let stored = self
            .partitions
            .iter()
            .filter(|(_, partition)| partition.end > Offset(0));
        let partitions = stored.map(|(id, p)| {
            let clock = p.log.clock();
            let state = hash([id.topic.0, id.index.into(), p.end.0 as u64, p.producers.len() as u64]);
            hash([state, clock.last_ms as u64, clock.id_ms(p.end, 0) as u64, 0])
        });
        let dropped: u64 = self
            .view
            .dropped
            .lock()
            .spans()
            .map(|span| hash([span.start().0, 0, span.end().0 - span.start().0, 0]))
            .sum();
        let closed: u64 = self
            .view
            .closed
            .lock()
            .iter()
            .map(|topic| hash([topic.0, 1, 0, 0]))
            .sum();
        let windows = self.view.windows.lock().digest();
        Some(partitions.sum::<u64>() + dropped + closed + windows + self.view.committed_offsets.lock().digest())
    }

    fn recovered(&self) -> Option<Vec<u8>> {
        self.marker.clone()
    }

    fn snapshot(&mut self) -> io::Result<Bytes> {
        let mut rows = CheckpointRows::new(self.range, Vec::new());
        self.partitions
            .values()
            .for_each(|partition| partition.add_to_snapshot(&mut rows));
        self.add_splits(&mut rows);
        for span in self.view.dropped.lock().spans() {
            rows.dropped_span(*span.start(), Some(*span.end()));
        }
        for topic in self.view.closed.lock().iter() {
            rows.close_topic(*topic);
        }
        for (target, window) in self.view.windows.lock().iter() {
            rows.window(target, Some(window));
        }
        let committed_offsets = self.view.committed_offsets.lock();
        for (scope, reader) in committed_offsets.all() {
            rows.reader(scope, &reader, committed_offsets.reader(scope, &reader));
        }
        Ok(rows.into_snapshot(self.parts.meta.version()))
    }

    fn lacks_split(&self, snapshot: &[u8], index: LogIndex) -> bool {
        let read = || CheckpointRows::new(self.range, Vec::new()).add_snapshot(snapshot, self.parts.meta.version());
        index > LogIndex(0) && read().is_ok_and(|state| state.splits.index < index.0)
    }

    fn prefetch(
        &mut self,
        snapshot: Bytes,
        applied_term: u64,
        fetch: Box<dyn BulkFetcher>,
    ) -> io::Result<CheckpointJob> {
        self.prefetch_records(&snapshot, applied_term, fetch)
    }

    fn install(&mut self, snapshot: Bytes, marker: Vec<u8>, fetch: Box<dyn BulkFetcher>) -> io::Result<CheckpointJob> {
        self.install_snapshot(&snapshot, marker, fetch)
    }

    fn bulk(&self) -> Option<Arc<dyn BulkSource>> {
        Some(Arc::new(BatchSource {
            logs: self.parts.logs.clone(),
            view: self.view.clone(),
            chunk_bytes: self.parts.transfer_step_bytes,
        }))
    }

    fn checkpoint(&mut self, marker: Vec<u8>) -> CheckpointJob {
        let taken = std::mem::take(&mut self.unsaved);
        let mut rows = CheckpointRows::new(self.range, marker);
        let mut ends = LogEnds::with_capacity(taken.partitions.len());
        for (id, change) in &taken.partitions {
            // Skip a changed partition that has since been dropped. Its checkpoint rows are deleted separately.
            if let Some(partition) = self.partitions.get_mut(id) {
                let log_end = partition.log.log_end();
                rows.log(*id, &partition.log.checkpoint());
                if partition.was_ahead {
                    rows.applied_end(*id, partition.end, log_end);
                    partition.was_ahead = partition.end < log_end;
                }
                if change.has_producers {
                    rows.producers(*id, &partition.producers);
                }
                ends.push((partition.log.clone(), log_end));
            }
        }
        taken.dropped_partitions.iter().for_each(|id| rows.drop_partition(*id));
        taken.closed_topics.iter().for_each(|topic| rows.close_topic(*topic));
        for &first in &taken.dropped_spans {
            let span = self.view.dropped.lock().span_of(first);
            rows.dropped_span(
                first,
                span.filter(|span| *span.start() == first).map(|span| *span.end()),
            );
        }
        {
            let mut committed_offsets = self.view.committed_offsets.lock();
            for (scope, reader) in committed_offsets.take_changed() {
                rows.reader(scope, &reader, committed_offsets.reader(scope, &reader));
            }
        }
        self.save_windows(&mut rows);
        if std::mem::take(&mut self.splits.is_changed) {
            self.add_splits(&mut rows);
        }
        let children = self.save_children(&mut rows, &mut ends);
        let MachineParts { logs, meta, stop, .. } = self.parts.clone();
        let sync = logs.sync_job(ends.iter().map(|(log, _)| log.id()).collect());
        Box::new(move || {
            sync()?;
            rows.write(&meta, &stop)?;
            ends.iter().for_each(|(log, end)| log.checkpointed(*end));
            taken.dropped_partitions.iter().for_each(|id| logs.drop_partition(*id));
            children.announce();
            Ok(())
        })
    }
}
