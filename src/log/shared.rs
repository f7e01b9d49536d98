//! State that all partition logs of a node share: files, the limit on unwritten bytes, and the queues of the background
//! threads.

use super::buffers::ReadBuffers;
use super::disk_queue::DiskQueue;
use super::files::FileCache;
use super::format::SegmentId;
use super::partition::PartitionLog;
use super::rewrite::{RewriteError, RewriteResult};
use super::{LogConfig, Offset};
use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, HashSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use storage::fs::WriteTimer;
use storage::ids::{PartitionId, TopicId};
use storage::threads::WakeSignal;
use tokio::sync::watch;

/// The writer thread wakes up once this many appended bytes wait to be written. If they are spread over many
/// partitions, it waits for more: see `PARTITION_BYTES`.
const ROUND_BYTES: usize = 4 << 20;

/// The writer thread lets appends accumulate until the partitions with unwritten batches have this many bytes each, on
/// average. That keeps its writes large: per byte, writes of 4 KiB cost more than twice as much as writes of 64 KiB.
const PARTITION_BYTES: usize = 64 << 10;

/// The longest time that the writer thread waits for more appends before it writes a batch to its segment file.
const ROUND_WAIT: Duration = Duration::from_millis(250);

/// Pause before writing to a full disk is retried.
const FULL_WAIT: Duration = Duration::from_millis(200);

/// Whether logs can be written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum LogHealth {
    /// Writes succeed.
    #[default]
    Good,
    /// The disk is full. Appended batches stay in memory (and in the write-ahead log), and writing is retried. Callers
    /// should refuse new appends until there is space again.
    Full,
    /// A write or sync failed. Logs are never written again, but can be read.
    Failed(String),
}

/// Shared by [`super::Logs`], its partitions and its threads.
pub(super) struct LogContext {
    pub config: LogConfig,
    pub files: FileCache,
    pub disk: DiskQueue,
    pub buffers: Arc<ReadBuffers>,
    pub health: watch::Sender<LogHealth>,
    /// Known damage: the first unreadable offset of each damaged segment, by partition and the segment's base offset.
    pub damaged: Mutex<BTreeMap<(PartitionId, Offset), Offset>>,
    /// How many damaged segments were found since the node started.
    pub damage_found: AtomicU64,
    /// How many times records were deleted from a log since the node started.
    pub deletions: AtomicU64,
    /// The topics that are compacted.
    pub compacted: ArcSwap<HashSet<TopicId>>,
    /// Measures how long the writes of the writer thread take.
    pub timer: Arc<WriteTimer>,
    /// Held during a sync or write-back, until its error is recorded. The kernel reports a lost write only once, so a
    /// concurrent sync could succeed.
    pub syncing: Mutex<()>,
    /// Read-locked while a rewrite touches files. Closing the logs takes the write lock, and so waits for the rewrite.
    compacting: RwLock<()>,
    unwritten: AtomicUsize,
    /// The writer thread is woken when this many bytes are unwritten. The threshold changes at run time.
    round_bytes: AtomicUsize,
    closing: AtomicBool,
    space: Mutex<()>,
    space_made: WakeSignal,
    queue: Mutex<Queue>,
    queue_changed: WakeSignal,
    removals: Mutex<Removals>,
    removals_changed: WakeSignal,
}

#[derive(Default)]
struct Queue {
    /// The logs that have unwritten batches. No log is listed twice.
    logs: Vec<Arc<PartitionLog>>,
    /// When the first partition in `logs` was queued.
    since: Option<Instant>,
}

/// Segments whose files must be deleted.
pub(super) struct Removal {
    pub log: Arc<PartitionLog>,
    pub segments: Vec<SegmentId>,
    /// Whether the partition was dropped, so that no further `Removal` follows for it.
    pub last: bool,
}

#[derive(Default)]
struct Removals {
    queue: VecDeque<Removal>,
    /// Dropped partitions whose files may still exist.
    dropped: HashSet<PartitionId>,
    closed: bool,
}

/// The total of unwritten bytes at which the writer thread is woken. `partitions` is the number of partitions that have
/// unwritten batches.
fn round_bytes(partitions: usize, config: &LogConfig) -> usize {
    partitions
        .saturating_mul(PARTITION_BYTES)
        .max(ROUND_BYTES)
        .min(config.tail_bytes / 2)
}

impl LogContext {
    pub fn new(config: LogConfig, files: FileCache) -> Self {
        Self {
            round_bytes: AtomicUsize::new(round_bytes(0, &config)),
            buffers: Arc::new(ReadBuffers::new(config.read_buffer_bytes)),
            config,
            files,
            disk: DiskQueue::default(),
            health: watch::Sender::default(),
            damaged: Mutex::default(),
            damage_found: AtomicU64::default(),
            deletions: AtomicU64::default(),
            compacted: ArcSwap::default(),
            timer: Arc::default(),
            syncing: Mutex::default(),
            compacting: RwLock::default(),
            unwritten: AtomicUsize::new(0),
            closing: AtomicBool::new(false),
            space: Mutex::default(),
            space_made: WakeSignal::default(),
            queue: Mutex::default(),
            queue_changed: WakeSignal::default(),
            removals: Mutex::default(),
            removals_changed: WakeSignal::default(),
        }
    }

    /// Waits until the logs have fewer unwritten bytes than the configured limit `tail_bytes`. Also returns if a write
    /// has failed or the logs are closing.
    pub fn wait_for_capacity(&self) {
        let full = || self.unwritten.load(Ordering::Acquire) >= self.config.tail_bytes.max(1);
        if !full() {
            return;
        }
        storage::threads::block_in_place(|| {
            let mut space = self.space.lock();
            while full() && self.check().is_ok() && !self.is_closing() {
                self.space_made.wait(&mut space);
            }
        });
    }

    pub fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }

    /// Bytes that wait to be written.
    pub fn unwritten(&self) -> usize {
        self.unwritten.load(Ordering::Relaxed)
    }

    /// Adds `cost` to the node's count of appended bytes that are not yet written to a segment file.
    pub fn charge_tail(&self, cost: usize) {
        self.unwritten.fetch_add(cost, Ordering::AcqRel);
    }

    /// Subtracts from the count of unwritten bytes, after batches were written to a file or discarded.
    pub fn release_tail(&self, cost: usize) {
        let before = self.unwritten.fetch_sub(cost, Ordering::AcqRel);
        let bound = self.config.tail_bytes.max(1);
        if before >= bound && before - cost < bound {
            let _space = self.space.lock();
            self.space_made.notify_all();
        }
    }

    /// Notifies the writer thread of an append. `log` is the partition to add to the thread's queue, or `None` if it is
    /// already in that queue.
    pub fn appended(&self, log: Option<Arc<PartitionLog>>) {
        let mut wake = self.is_round_due();
        if let Some(log) = log {
            let mut queue = self.queue.lock();
            queue.logs.push(log);
            let round_bytes = round_bytes(queue.logs.len(), &self.config);
            self.round_bytes.store(round_bytes, Ordering::Release);
            wake |= queue.since.is_none();
            queue.since.get_or_insert_with(Instant::now);
        }
        if wake {
            self.queue_changed.notify_one();
        }
    }

    fn is_round_due(&self) -> bool {
        self.unwritten.load(Ordering::Acquire) >= self.round_bytes.load(Ordering::Acquire)
    }

    /// Waits until the writer thread should write again, and returns the partitions with unwritten batches. `None` once
    /// the logs are closing and no partition is queued.
    pub fn next_round(&self) -> Option<Vec<Arc<PartitionLog>>> {
        let mut queue = self.queue.lock();
        loop {
            let closing = self.is_closing();
            match queue.since {
                None if closing => return None,
                None => self.queue_changed.wait(&mut queue),
                Some(since) => {
                    let until = since + ROUND_WAIT;
                    if closing || self.is_round_due() || self.queue_changed.wait_until(&mut queue, until) {
                        queue.since = None;
                        self.round_bytes.store(round_bytes(0, &self.config), Ordering::Release);
                        return Some(std::mem::take(&mut queue.logs));
                    }
                }
            }
        }
    }

    /// Pauses before a write to a full disk is retried. Returns `false` if the logs are closing.
    pub fn wait_for_space(&self) -> bool {
        if !self.is_closing() {
            let mut space = self.space.lock();
            self.space_made.wait_for(&mut space, FULL_WAIT);
        }
        !self.is_closing()
    }

    /// Repeats a call that can't open its file, until a descriptor is free or the logs are closing.
    pub fn wait_for_descriptor(&self, what: &str, call: impl Fn() -> io::Result<()>) -> io::Result<()> {
        storage::fs::wait_for_descriptor(what, || self.is_closing(), call)
    }

    /// Marks the logs as failed because of `error`. The node then writes to no partition log again.
    pub fn fail(&self, error: &io::Error) {
        if self.check().is_ok() {
            tracing::error!(%error, "writing a partition log failed: this node stops writing");
            self.health.send_replace(LogHealth::Failed(error.to_string()));
        }
        let _space = self.space.lock();
        self.space_made.notify_all();
    }

    /// Sets the health of the logs to `Full` or `Good`. Has no effect once the health is `Failed`.
    pub fn set_full(&self, full: bool) {
        self.health.send_if_modified(|health| {
            let now = if full { LogHealth::Full } else { LogHealth::Good };
            if matches!(health, LogHealth::Failed(_)) || *health == now {
                return false;
            }
            if full {
                tracing::warn!("the disk is full: partition logs wait for free space");
            } else {
                tracing::info!("the disk has space again: partition logs resume writing");
            }
            *health = now;
            true
        });
    }

    /// Returns an error if an earlier write or sync has failed.
    pub fn check(&self) -> io::Result<()> {
        match &*self.health.borrow() {
            LogHealth::Failed(why) => Err(io::Error::other(why.clone())),
            _ => Ok(()),
        }
    }

    /// Tells the write-ahead log that some extents of this partition are no longer needed, so that their space can be
    /// freed.
    pub fn trimmed(&self, id: PartitionId) {
        if let Some(extents) = &self.config.extents {
            extents.trimmed(id);
        }
    }

    /// Runs a step of compaction that creates, renames or deletes files. Once the logs are closed, returns
    /// `Interrupted` instead, because another process may be using the directory by then.
    pub fn while_open<T, E: Into<RewriteError>>(&self, step: impl FnOnce() -> Result<T, E>) -> RewriteResult<T> {
        let _open = self.compacting.read();
        if self.is_closing() {
            return Err(RewriteError::Interrupted);
        }
        self.check()?;
        step().map_err(Into::into)
    }

    /// Queues files for deletion by the remover thread.
    pub fn remove(&self, removal: Removal) {
        let mut removals = self.removals.lock();
        if removal.last {
            removals.dropped.insert(removal.log.id);
        }
        removals.queue.push_back(removal);
        drop(removals);
        self.removals_changed.notify_all();
    }

    /// If a partition with this id was dropped earlier, waits until its files are deleted.
    pub fn wait_for_removal(&self, id: PartitionId) {
        let mut removals = self.removals.lock();
        while removals.dropped.contains(&id) && !removals.closed {
            self.removals_changed.wait(&mut removals);
        }
    }

    /// Waits for the next queued request to delete files, and returns it. Returns `None` once the queue is closed and
    /// empty.
    pub fn next_removal(&self) -> Option<Removal> {
        let mut removals = self.removals.lock();
        loop {
            if let Some(removal) = removals.queue.pop_front() {
                return Some(removal);
            }
            if removals.closed {
                return None;
            }
            self.removals_changed.wait(&mut removals);
        }
    }

    /// Marks a dropped partition's files as deleted.
    pub fn removed(&self, id: PartitionId) {
        let mut removals = self.removals.lock();
        // The partition may have been created and dropped a second time meanwhile. Its files count as deleted only if
        // no such second deletion is still queued.
        if !removals.queue.iter().any(|r| r.last && r.log.id == id) {
            removals.dropped.remove(&id);
        }
        drop(removals);
        self.removals_changed.notify_all();
    }

    /// Stops the writer thread.
    pub fn close_writer(&self) {
        {
            let _queue = self.queue.lock();
            self.closing.store(true, Ordering::Release);
        }
        self.queue_changed.notify_all();
        drop(self.compacting.write());
        let _space = self.space.lock();
        self.space_made.notify_all();
    }

    /// Stops the remover thread.
    pub fn close_remover(&self) {
        self.removals.lock().closed = true;
        self.removals_changed.notify_all();
    }
}
