//! All partition logs of a node.

use super::files::FileCache;
use super::format::FileId;
use super::partition::{ClientTraffic, PartitionLog, PartitionLogState};
use super::recovery::Listing;
use super::shared::{LogContext, LogHealth};
use super::writer::{DirtyPages, IndexFlush, remove_files, retry_while_full, write_rounds};
use super::{LogCheckpoint, LogConfig, Offset};
use parking_lot::{Mutex, RwLock};
use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use storage::fs::{DescriptorBudget, FileSystem, VolumeSpace, WriteTimer, is_full, is_out_of_descriptors};
use storage::ids::{PartitionId, TopicId};
use storage::threads::{self, Thread};
use storage::wal::Extents;
use tokio::sync::watch;

/// If at least this many files need a sync, the whole file system is synced in one call instead, if possible. With
/// 2,000 files on ext4, that takes half as long as syncing each file, and almost no CPU. But it queues the dirty pages
/// of all other files at once, which delays acknowledgements.
const VOLUME_SYNC: usize = 512;

/// Number of threads that sync files concurrently. The file system combines concurrent syncs into one journal commit.
const SYNC_THREADS: usize = 8;

/// Maximum size of a segment of a compacted topic. Compaction writes a new segment before it deletes the old one. To
/// work on a full disk, it needs segments that fit into the node's headroom.
pub const COMPACTED_SEGMENT_BYTES: u64 = 64 << 20;

/// All partition logs of a node.
pub struct Logs {
    pub(super) shared: Arc<LogContext>,
    pub(super) partitions: Arc<Partitions>,
    /// The traffic counters of partitions that have been reassigned from this node to other members.
    moved: Mutex<HashMap<PartitionId, ClientTraffic>>,
    threads: Mutex<Option<Threads>>,
}

type Partitions = RwLock<HashMap<PartitionId, Arc<PartitionLog>>>;

struct Threads {
    writer: Thread,
    remover: Thread,
    sweeper: Thread,
}

impl Logs {
    /// Opens the directory, truncates every log to its checkpoint and removes files without a checkpoint. The time
    /// depends on the number of partitions with files, not on their size.
    ///
    /// # Errors
    ///
    /// `InvalidData` if a checkpoint is invalid. Damaged and missing files are left to reads and repairs.
    pub fn open(
        fs: Arc<dyn FileSystem>,
        config: LogConfig,
        checkpoints: impl IntoIterator<Item = (PartitionId, LogCheckpoint)>,
    ) -> io::Result<Arc<Self>> {
        let files = FileCache::new(fs, config.dir.clone(), DescriptorBudget::get().cached_segments)?;
        let mut listing = Listing::read(&files)?;
        let shared = Arc::new(LogContext::new(config, files));
        let mut partitions = HashMap::new();
        for (id, checkpoint) in checkpoints {
            let state = listing.open(&shared.files, id, checkpoint, shared.config.index_interval)?;
            partitions.insert(id, PartitionLog::new(id, shared.clone(), state));
        }
        listing.remove_orphans(&shared.files)?;
        let partitions = Arc::new(RwLock::new(partitions));
        let swept = partitions.clone();
        let threads = Threads {
            writer: spawn("log-writer", &shared, write_rounds)?,
            remover: spawn("log-remover", &shared, remove_files)?,
            sweeper: spawn("log-sweeper", &shared, move |shared| sweep_extents(shared, &swept))?,
        };
        Ok(Arc::new(Self {
            shared,
            partitions,
            moved: Mutex::default(),
            threads: Mutex::new(Some(threads)),
        }))
    }

    /// Opens the partition logs of a damaged data directory without their checkpoints, to read the batches that are
    /// still intact. This is safe because the files hold only committed batches. Each log's end is unknown, so a read
    /// beyond its last batch fails. Opening modifies the files, so pass an [`Overlay`](storage::fs::Overlay) as `fs`.
    ///
    /// # Errors
    ///
    /// The directory can't be read.
    pub fn salvage(fs: Arc<dyn FileSystem>, config: LogConfig) -> io::Result<Arc<Self>> {
        let files = fs.list(&config.dir)?.into_iter();
        let partitions: HashSet<_> = files
            .filter_map(|file| Some(FileId::parse(&file.name)?.partition))
            .collect();
        let unbounded = LogCheckpoint {
            log_end: Offset::MAX,
            ..LogCheckpoint::default()
        };
        Self::open(fs, config, partitions.into_iter().map(|id| (id, unbounded.clone())))
    }

    /// The log of a partition, created (in memory only) on first use.
    pub fn partition(&self, id: PartitionId) -> Arc<PartitionLog> {
        if let Some(log) = self.get(id) {
            return log;
        }
        self.partitions
            .write()
            .entry(id)
            .or_insert_with(|| PartitionLog::new(id, self.shared.clone(), PartitionLogState::default()))
            .clone()
    }

    /// The log of a partition, if it has one.
    pub fn get(&self, id: PartitionId) -> Option<Arc<PartitionLog>> {
        self.partitions.read().get(&id).cloned()
    }

    /// The logs of all partitions, in the order of their ids.
    pub fn all(&self) -> Vec<Arc<PartitionLog>> {
        let mut all: Vec<_> = self.partitions.read().values().cloned().collect();
        all.sort_by_key(|log| log.id);
        all
    }

    /// For each segment that is known to be damaged, returns its partition log and one of its offsets. Damage becomes
    /// known through reads and [`PartitionLog::scrub`].
    pub fn damaged(&self) -> Vec<(Arc<PartitionLog>, Offset)> {
        let known = self.shared.damaged.lock().clone();
        let still_stored = |((id, segment), offset)| {
            let log = self.get(id).filter(|log| log.log_start() <= offset);
            if log.is_none() {
                self.shared.damaged.lock().remove(&(id, segment));
            }
            Some((log?, offset))
        };
        known.into_iter().filter_map(still_stored).collect()
    }

    /// Whether a segment of the partition is known to be damaged.
    pub fn is_damaged(&self, id: PartitionId) -> bool {
        self.shared.damaged.lock().keys().any(|(damaged, _)| *damaged == id)
    }

    /// How many damaged segments were found since the node started.
    pub fn damage_found(&self) -> u64 {
        self.shared.damage_found.load(Ordering::Relaxed)
    }

    /// The number of times that records were deleted from any log since the node started. Their disk space may stay in
    /// use until the next checkpoint.
    pub fn deletions(&self) -> u64 {
        self.shared.deletions.load(Ordering::Relaxed)
    }

    /// Sets the topics that are compacted. Their segments have at most [`COMPACTED_SEGMENT_BYTES`] from now on.
    pub fn set_compacted(&self, topics: HashSet<TopicId>) {
        self.shared.compacted.store(Arc::new(topics));
    }

    /// The timer that measures how long the writes of batches to their files take.
    pub fn write_timer(&self) -> Arc<WriteTimer> {
        self.shared.timer.clone()
    }

    /// Removes a partition and deletes its files in the background. Reads that have already returned keep access to
    /// their data.
    ///
    /// A new partition with the same id must not store records until a checkpoint without the old partition is durable.
    pub fn drop_partition(&self, id: PartitionId) {
        self.remove(id, |_| ());
    }

    /// Like [`Logs::drop_partition`], but for partitions that were reassigned to other members. Keeps their traffic
    /// counters, because the totals of a topic must not decrease. `exists` tells whether a topic is still declared.
    pub fn drop_moved(&self, partitions: Vec<PartitionId>, exists: impl Fn(TopicId) -> bool) {
        for id in partitions {
            self.remove(id, |traffic| self.moved.lock().entry(id).or_default().add(traffic));
        }
        self.moved.lock().retain(|id, _| exists(id.topic));
    }

    fn remove(&self, id: PartitionId, keep: impl FnOnce(&ClientTraffic)) {
        // Hold the lock for the whole removal, for two reasons. The partition must not be created again before its old
        // files are queued for deletion. And `Logs::traffic` must not run after the log is removed but before `keep`
        // has saved the log's traffic counters.
        let mut partitions = self.partitions.write();
        if let Some(log) = partitions.remove(&id) {
            keep(&log.traffic);
            log.drop_all();
        }
    }

    /// The sum of what clients wrote to and read from these partitions since the start of the node.
    pub fn traffic(&self, partitions: impl Iterator<Item = PartitionId>) -> ClientTraffic {
        let sum = ClientTraffic::default();
        let logs = self.partitions.read();
        let moved = self.moved.lock();
        for id in partitions {
            let present = logs.get(&id).map(|log| &log.traffic);
            present
                .into_iter()
                .chain(moved.get(&id))
                .for_each(|traffic| sum.add(traffic));
        }
        sum
    }

    /// The number of appended bytes that are not yet in files, and the limit on that number.
    pub fn unwritten_bytes(&self) -> (usize, usize) {
        (self.shared.unwritten(), self.shared.config.tail_bytes)
    }

    /// The memory that holds checked bytes of files, and the limit above which reads give it back at once.
    pub fn read_buffer_bytes(&self) -> (usize, usize) {
        (self.shared.buffers.used(), self.shared.config.read_buffer_bytes)
    }

    /// The space of the volume with the partition logs.
    pub fn volume_space(&self) -> io::Result<VolumeSpace> {
        self.shared.files.volume_space()
    }

    /// Watches whether logs can be written. While [`LogHealth::Full`], the broker refuses appends.
    pub fn health(&self) -> watch::Receiver<LogHealth> {
        self.shared.health.subscribe()
    }

    /// Resolves with the reason once a write or a sync has failed. The node must then stop.
    pub async fn failed(&self) -> String {
        let mut health = self.health();
        loop {
            if let LogHealth::Failed(why) = &*health.borrow_and_update() {
                return why.clone();
            }
            health.changed().await.expect("the logs own the sender");
        }
    }

    /// Returns a job that makes everything appended to `partitions` so far durable: it writes the batches that are
    /// still in memory, then syncs the files and the directory. Call this while the state machine is not applying an
    /// entry, and run the job on a blocking thread. The job waits while the disk is full.
    ///
    /// # Errors
    ///
    /// The job fails if a write or sync has failed, now or earlier. The logs are never written again after such a
    /// failure.
    pub fn sync_job(&self, partitions: Vec<PartitionId>) -> Box<dyn FnOnce() -> io::Result<()> + Send> {
        let shared = self.shared.clone();
        let logs: Vec<Arc<PartitionLog>> = {
            let known = self.partitions.read();
            partitions.iter().filter_map(|id| known.get(id).cloned()).collect()
        };
        Box::new(move || {
            for log in &logs {
                retry_while_full(&shared, || log.flush(IndexFlush::Always))?;
            }
            if let Some(extents) = shared.config.extents.as_ref() {
                retry_while_full(&shared, || sync_extents(&shared, extents))?;
            }
            // Allow only one sync at a time. The writes above run without this lock, because they may wait for disk
            // space and would then block all other sync jobs.
            let _one = shared.syncing.lock();
            shared.check()?;
            let done = sync(&shared, &logs);
            if let Err(e) = &done {
                shared.fail(e);
            }
            done
        })
    }

    /// Writes the batches that are still in memory, then stops the background threads. Does not wait for a full or
    /// failed disk.
    pub fn close(&self) {
        let Some(threads) = self.threads.lock().take() else {
            return;
        };
        self.shared.close_writer();
        join(threads.writer);
        self.shared.close_remover();
        join(threads.remover);
        if let Some(extents) = &self.shared.config.extents {
            extents.stop_sweeper();
        }
        join(threads.sweeper);
    }
}

impl Drop for Logs {
    fn drop(&mut self) {
        self.close();
    }
}

/// Syncs the changed files of `logs`. If there are many, tries to sync the whole file system in one call instead.
///
/// The files are first written back a window at a time, because a sync would queue all their pages at once.
fn sync(shared: &LogContext, logs: &[Arc<PartitionLog>]) -> io::Result<()> {
    let work: Vec<_> = logs
        .iter()
        .flat_map(|log| log.take_dirty().into_iter().map(move |id| (log, id)))
        .collect();
    let spans = work
        .iter()
        .filter_map(|(log, id)| log.take_dirty_span(*id, DirtyPages::All));
    shared.disk.write_back(spans)?;
    if work.len() >= VOLUME_SYNC && shared.files.sync_volume()? {
        return Ok(());
    }
    let next = AtomicUsize::new(0);
    let sync_some = || {
        while let Some((log, id)) = work.get(next.fetch_add(1, Ordering::Relaxed)) {
            shared.wait_for_descriptor("a checkpoint", || log.sync(*id))?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let others: Vec<_> = (1..threads::parallelism(SYNC_THREADS).min(work.len()))
            .map(|_| scope.spawn(sync_some))
            .collect();
        let mut done: io::Result<()> = sync_some();
        for other in others {
            let end = other
                .join()
                .unwrap_or_else(|_| Err(io::Error::other("a sync thread died")));
            done = done.and(end);
        }
        done
    })?;
    shared.wait_for_descriptor("a checkpoint", || shared.files.sync_dir_if_changed())
}

pub(super) fn sync_extents(shared: &LogContext, extents: &Extents) -> io::Result<()> {
    let _one = shared.syncing.lock();
    shared.check()?;
    // If the sync fails, mark the logs as failed while the lock is still held. Otherwise another thread could repeat
    // the sync, which may report success although the data was lost.
    extents.sync().inspect_err(|error| {
        if !is_full(error) && !is_out_of_descriptors(error) {
            shared.fail(error);
        }
    })
}

/// The offset below which a partition needs no extents; `Offset::MAX` if the partition does not exist.
pub(super) fn first_needed_extent(partitions: &Partitions, id: PartitionId) -> Offset {
    let partitions = partitions.read();
    partitions.get(&id).map_or(Offset::MAX, |log| log.first_needed_extent())
}

/// The body of the sweeper thread, which deletes extents that no partition needs any more.
fn sweep_extents(shared: &LogContext, partitions: &Partitions) {
    let first_needed = |id| first_needed_extent(partitions, id).0;
    if let Some(extents) = &shared.config.extents
        && let Err(error) = extents.run_sweeper(&first_needed)
    {
        shared.fail(&error);
    }
}

fn spawn(name: &str, shared: &Arc<LogContext>, run: impl FnOnce(&LogContext) + Send + 'static) -> io::Result<Thread> {
    let shared = shared.clone();
    threads::spawn(name, move || run(&shared))
}

fn join(thread: Thread) {
    if !thread.join() {
        tracing::error!("a background thread of the partition logs panicked");
    }
}
