//! The node's write-ahead log. All Raft groups share it, and one fdatasync serves all waiting writes.
//!
//! ```text
//!   GroupLog::append / save_vote / purge ...     (any thread; fixes the order, returns at once)
//!        |  index + cache in memory                         ^ read: cache, else disk
//!        v                                                  |
//!   queue ---> writer thread: one write, one fdatasync, then `done(Ok)` for every job
//!                    |
//!                    v
//!   segments: preallocated files, overwritten in turn (see `format`)
//! ```
//!
//! Each call changes the group's log in memory at once, and queues a job that writes the change to disk. The job also
//! carries the group's resulting state. Jobs are written in queue order, except that appends of records to different
//! groups may be reordered. After a crash, a group recovers to its last durable job or a later one.
//!
//! Of Raft, this module knows only votes, entries and log ids. Small payloads are copied once, into the write buffer.
//! Entries that are read back share the read buffer. They are copied out only if most of that buffer belongs to other
//! groups. Large record batches may stay in their segment for good: see [`Extents`].
//!
//! * Large commands wait for a permit, so that small ones find a short queue. See [`WriteScheduler`].
//! * [`Wal::admits_records`] refuses new records once the free space falls below [`WalConfig::headroom`]. That leaves
//!   room for the work that was already admitted. If an append still finds the disk full, it waits for space.
//! * A failed sync is fatal. So is a failed write, unless the cause is a full disk. All waiting and later calls get
//!   that error.

mod disk_group;
mod extents;
mod format;
mod group;
mod memory_log;
mod queue;
mod read;
mod recover;
mod reservation;
mod schedule;
mod segment;
#[cfg(test)]
mod tests;
mod verify;
mod writer;

pub use extents::{Claim, Extent, Extents, Pinned};
pub use group::GroupLog;
pub use recover::{reset_anchor, salvage_extents};
pub use reservation::SpaceReservation;
pub use schedule::{WritePermit, WriteScheduler};
pub use segment::Space;

use crate::anchor::{Anchor, AnchorPoint};
use crate::fs::{self, FileSystem, WriteTimer};
use crate::histogram::DurationHistogram;
use crate::ids::{NodeId, RangeId};
use crate::machine::Payload;
use crate::threads::{self, Thread, WakeSignal};
use bytes::Bytes;
use memory_log::SharedLog;
use parking_lot::{Mutex, RwLock};
use queue::WriteQueue;
use recover::Recovered;
use segment::Segments;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use writer::Writer;

/// The longest entry, in bytes.
pub const MAX_RECORD: u64 = 1 << 30;

/// The limit of [`Wal::wait_for_small_write`].
const MAX_WAIT_FOR_WRITE: Duration = Duration::from_millis(2);

/// The position of an entry in a group's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogId {
    /// Term of the leader that created the entry.
    pub term: u64,
    pub index: u64,
}

/// The node's vote in a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    pub term: u64,
    /// The candidate that got the vote.
    pub node: NodeId,
    /// Whether a quorum has voted for this candidate in this term, so that the candidate is the leader.
    pub committed: bool,
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// An entry without content, such as the first entry of a new leader.
    Blank,
    /// A command for the state machine.
    Normal(Payload),
    /// A Raft membership configuration (voters and learners), in the caller's encoding.
    Membership(Bytes),
}

impl Body {
    /// The body's bytes as slices, in their stored order. For a command, that is the `head` of its `Payload`, then each
    /// of the payload's parts.
    fn slices(&self) -> impl Iterator<Item = &[u8]> {
        let (head, parts): (&[u8], &[Bytes]) = match self {
            Body::Blank => (&[], &[]),
            Body::Normal(payload) => (&payload.head, &payload.parts),
            Body::Membership(bytes) => (bytes, &[]),
        };
        std::iter::once(head).chain(parts.iter().map(|part| &part[..]))
    }

    fn size(&self) -> usize {
        self.slices().map(<[u8]>::len).sum()
    }
}

/// One entry of a group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub id: LogId,
    pub body: Body,
}

/// The state of one Raft group's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupLogState {
    /// The last vote.
    pub vote: Option<Vote>,
    /// The last purged entry.
    pub purged: Option<LogId>,
    /// The last entry, or `purged` if the log is empty.
    pub last: Option<LogId>,
    /// The last entry that Raft has reported as committed. It is written to disk lazily, so after a restart it may be
    /// an earlier entry.
    pub committed: Option<LogId>,
    /// Index of the first entry, or of the next one if the log is empty.
    pub first: u64,
}

impl GroupLogState {
    /// Adds an entry to the end of the log. If the log is empty and was never purged, the entry may have any index.
    fn append(&mut self, id: LogId) {
        if self.last.is_none() {
            self.first = id.index;
        }
        self.last = Some(id);
    }

    /// The index after the last entry.
    fn next(&self) -> u64 {
        self.last.map_or(self.first, |last| last.index + 1)
    }
}

/// Settings of the log. Sizes are in bytes.
#[derive(Clone, Debug)]
pub struct WalConfig {
    /// Length of a segment. Default 16 MiB. At least 64 KiB, below 2 GiB.
    pub segment_bytes: u64,
    /// When WAL segment files are no longer needed, some are kept as spares for reuse. Further files are deleted only
    /// once there are at least this many spares. 0 also turns off creating the next segment in advance, and filling
    /// segments with zeros. Default 4.
    pub spare_segments: usize,
    /// If more segments than this are in use, the entries of idle Raft groups are copied from the oldest segment to the
    /// newest, so that the oldest can be released. Default 32.
    pub live_segments: usize,
    /// The size of each Raft group's in-memory cache of recent entries. Entries that are not yet on disk stay cached
    /// even beyond this size. Default 16 MiB.
    pub cache_bytes: usize,
    /// The node refuses new records when its free disk space falls below this many bytes. Default 256 MiB.
    pub headroom: u64,
    /// The node's other directories, which may be on other disks. The disk with the least free space decides whether
    /// the node counts as full. Default: none.
    pub other_dirs: Vec<PathBuf>,
    /// The minimum size of an extent (see [`Extents`]). Smaller record batches are copied into their partition's log.
    /// Default 64 KiB, because a cold reader pays a request to the disk for each extent.
    pub extent_bytes: usize,
    /// Large batches become extents only while they are about this share of the log's recent bytes, from 0 to 1.
    /// Default three quarters, at which a byte is written at most 2.25 times.
    pub extent_share: f64,
    /// A command with records is small if it has fewer bytes than this. Small commands are merged, and the
    /// [`WriteScheduler`] keeps their latency low. Default 12 KiB, so that a bulk producer's last, partly filled batch
    /// rarely counts as small.
    pub small_bytes: usize,
    /// The [`WriteScheduler`] treats a command or write of at least this size as large, and may delay it in favor of
    /// small ones. Default 64 KiB.
    pub large_bytes: usize,
}

impl Default for WalConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 16 << 20,
            spare_segments: 4,
            live_segments: 32,
            cache_bytes: 16 << 20,
            headroom: 256 << 20,
            other_dirs: Vec::new(),
            extent_bytes: 64 << 10,
            extent_share: 0.75,
            small_bytes: 12 << 10,
            large_bytes: 64 << 10,
        }
    }
}

/// Why a call to the write-ahead log failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum WalError {
    /// Fatal: the disk failed. The log refuses everything until the node restarts.
    #[error("the write-ahead log failed: {0}")]
    Failed(Arc<str>),
    /// Fatal: the log was closed.
    #[error("the write-ahead log is closed")]
    Closed,
    /// Data that was once durable is damaged. Retrying does not help.
    #[error("the write-ahead log is damaged: {0}")]
    Corrupt(String),
    /// The entries to append are not consecutive, or an entry is too long. Retrying does not help.
    #[error("invalid write to the write-ahead log: {0}")]
    Invalid(&'static str),
}

impl From<WalError> for io::Error {
    fn from(error: WalError) -> Self {
        match error {
            WalError::Failed(_) | WalError::Closed => io::Error::other(error),
            WalError::Corrupt(_) => io::Error::new(io::ErrorKind::InvalidData, error),
            WalError::Invalid(_) => io::Error::new(io::ErrorKind::InvalidInput, error),
        }
    }
}

/// The callback for a write to the WAL. It is called once the write is durable or has failed. It runs on the writing
/// thread, so it must be quick.
pub type OnDurable = Box<dyn FnOnce(Result<(), WalError>) + Send>;

/// How long the log's writes and syncs take. Clones share the measurements.
#[derive(Clone, Debug, Default)]
pub struct WalTimes {
    /// For each fdatasync, the time spent in the write calls before it. While the disk is full, this includes the wait
    /// for space.
    pub writes: Arc<DurationHistogram>,
    /// The duration of each fdatasync.
    pub syncs: Arc<DurationHistogram>,
}

/// The write-ahead log that all Raft groups of a node share.
pub struct Wal {
    shared: Arc<WalShared>,
    thread: Mutex<Option<Thread>>,
}

struct WalShared {
    config: WalConfig,
    segments: Arc<Segments>,
    groups: RwLock<BTreeMap<RangeId, SharedLog>>,
    queue: Mutex<WriteQueue>,
    wake: WakeSignal,
    /// The state of the writer thread, which takes this lock for each write. `None` before the thread starts, after an
    /// error, and once the log is closed.
    writer: Mutex<Option<Writer>>,
    scheduler: WriteScheduler,
    /// Notified after each sync.
    synced: Notify,
    times: WalTimes,
    timer: WriteTimer,
    fatal: watch::Sender<Option<WalError>>,
}

impl Wal {
    /// Creates a new log in the empty directory `dir`, durably. From then on, [`Self::check_exists`] notices if the
    /// whole log is lost.
    pub fn create(files: &dyn FileSystem, dir: &Path) -> io::Result<()> {
        files.create_dir(dir)?;
        Anchor::create(files, dir, AnchorPoint::first()).map(drop)
    }

    /// Checks that a log exists in `dir`, so that [`Self::open`] will not silently create an empty one.
    ///
    /// # Errors
    /// [`OpenError::Corrupt`] if the directory or the log's anchor is missing. The anchor is the file that records how
    /// far the log was written.
    pub fn check_exists(files: &dyn FileSystem, dir: &Path) -> Result<(), OpenError> {
        for path in [dir, &Anchor::path(dir)] {
            if !fs::exists(files, path)? {
                return Err(OpenError::Corrupt(format!("{} is missing", path.display())));
            }
        }
        Ok(())
    }

    /// Opens the log in `dir`, creating it if missing, and recovers all groups. Blocks while reading.
    pub fn open(files: Arc<dyn FileSystem>, dir: &Path, config: WalConfig) -> Result<Self, OpenError> {
        if !(64 << 10..2 << 30).contains(&config.segment_bytes) {
            return Err(OpenError::Config(
                "the segment size must be at least 64 KiB and below 2 GiB",
            ));
        }
        files.create_dir(dir)?;
        let Recovered {
            segments,
            tail,
            anchor,
            groups,
        } = recover::recover(files, dir, &config)?;
        let shared = Arc::new(WalShared {
            scheduler: WriteScheduler::new(&config),
            config,
            segments: Arc::new(segments),
            groups: RwLock::new(groups.iter().map(|(id, group)| (*id, group.log.clone())).collect()),
            queue: Mutex::default(),
            wake: WakeSignal::default(),
            writer: Mutex::new(None),
            synced: Notify::new(),
            times: WalTimes::default(),
            timer: WriteTimer::default(),
            fatal: watch::channel(None).0,
        });
        *shared.writer.lock() = Some(Writer::new(shared.clone(), tail, anchor, groups)?);
        let writing = shared.clone();
        let thread = threads::spawn("wal", move || writing.run_writer())?;
        Ok(Self {
            shared,
            thread: Mutex::new(Some(thread)),
        })
    }

    /// The log of one Raft group. It is empty if this node has no data of the group.
    pub fn group(&self, id: RangeId) -> GroupLog {
        let log = self.shared.groups.write().entry(id).or_default().clone();
        GroupLog::new(id, log, self.shared.clone())
    }

    /// Queues a write of the commit indexes that have advanced, and does not wait for the write.
    ///
    /// Normally a restarted replica learns the commit index from its leader. But a replica that was removed from its
    /// range while its node was down never hears from a leader again. It can apply its log, and supply records to
    /// repair other replicas, only up to the commit index on disk.
    pub fn write_commit_indexes(&self) {
        // The map is cloned to avoid a deadlock: `GroupLog::remove` locks the map while it holds a group's lock.
        let groups = self.shared.groups.read().clone();
        for (id, log) in groups {
            GroupLog::new(id, log, self.shared.clone()).write_new_commit();
        }
    }

    /// The ranges (Raft groups) that have data in the write-ahead log.
    pub fn groups(&self) -> Vec<RangeId> {
        self.shared.groups.read().keys().copied().collect()
    }

    /// Whether the disk has space for records. Cheap.
    pub fn admits_records(&self) -> bool {
        self.shared.segments.full_space().is_none()
    }

    /// The disk's space if the disk is full, and otherwise `None`. The call is cheap while the disk is not full.
    pub fn full_space(&self) -> Option<Space> {
        self.shared.segments.full_space()
    }

    /// The scheduler that decides when large commands may be proposed.
    pub fn scheduler(&self) -> &WriteScheduler {
        &self.shared.scheduler
    }

    /// Waits for the end of the write in progress, if it is a short one. An entry that is appended now could not join
    /// it. The wait has a limit, because a range commits without a leader whose disk hangs.
    pub async fn wait_for_small_write(&self) {
        let synced = self.shared.synced.notified();
        if self.shared.scheduler.is_in_short_write() {
            let _ = tokio::time::timeout(MAX_WAIT_FOR_WRITE, synced).await;
        }
    }

    /// The free space of the disk.
    pub fn space(&self) -> Space {
        self.shared.segments.space()
    }

    /// Returns a reservation of zero bytes, which the caller can grow to set disk space aside for later writes.
    pub fn reserve_space(&self) -> SpaceReservation {
        SpaceReservation::new(self.shared.segments.reserved.clone())
    }

    /// Whether the disk hangs, or takes very long for each write.
    pub fn is_slow(&self) -> bool {
        self.shared.timer.is_slow()
    }

    /// See [`WriteTimer::note_running`].
    pub fn note_running(&self, next: Option<Duration>) {
        self.shared.timer.note_running(next);
    }

    /// See [`WriteTimer::latency`].
    pub fn write_latency(&self) -> Duration {
        self.shared.timer.latency()
    }

    /// The extents: the records of large batches, which stay in the files of the write-ahead log.
    pub fn extents(&self) -> Arc<Extents> {
        self.shared.segments.extents.clone()
    }

    /// How long writes and syncs take.
    pub fn times(&self) -> WalTimes {
        self.shared.times.clone()
    }

    /// Resolves the next time that the disk becomes full. The caller should then purge the entries that it does not
    /// need.
    pub async fn filled(&self) {
        self.shared.segments.filled.notified().await;
    }

    /// Watches for a fatal error of the write-ahead log. The value is `None` until one occurs.
    pub fn fatal(&self) -> watch::Receiver<Option<WalError>> {
        self.shared.fatal.subscribe()
    }

    /// The total size in bytes of the WAL segments that are in use.
    pub fn span(&self) -> u64 {
        self.shared.segments.live_bytes()
    }

    /// Writes all queued jobs, and ends the writer thread. Later calls get [`WalError::Closed`].
    pub fn close(&self) {
        {
            let mut queue = self.shared.queue.lock();
            queue.closed = true;
            self.shared.wake.notify_one();
        }
        if let Some(thread) = self.thread.lock().take() {
            // The result is ignored: a panic of the writer thread was already reported as the log's fatal error.
            let _ = thread.join();
        }
        self.shared.segments.close();
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        self.close();
    }
}

/// Why the log could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The file system failed.
    #[error("cannot open the write-ahead log: {0}")]
    Io(#[from] io::Error),
    /// Data that was once durable is damaged.
    #[error("the write-ahead log is damaged: {0}")]
    Corrupt(String),
    /// A setting is out of bounds.
    #[error("{0}")]
    Config(&'static str),
}

impl From<OpenError> for io::Error {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Io(inner) => inner,
            other => io::Error::new(io::ErrorKind::InvalidData, other),
        }
    }
}
