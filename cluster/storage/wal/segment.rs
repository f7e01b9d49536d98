//! The segment files: those in use, those kept for reuse, and the free disk space.

use super::format::PAGE;
use super::{Extents, WalConfig, WalError};
use crate::fs::{self, File, FileSystem, Pages, VolumeSpace};
use crate::threads::{self, Thread};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};

/// Suffix of segment files.
const SUFFIX: &str = ".wal";
/// Interval between checks of the free space while the disk is full.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// While the disk is full, only this many unused segment files are kept for reuse: enough for the log's next segment.
const SPARES_OF_A_FULL_DISK: usize = 1;
/// A segment file is filled with this many zeros at a time, so that a write of records waits for few of them.
const FILL_STEP: u64 = 512 << 10;

/// The size and free space of the disk that holds the write-ahead log, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Free space available to this process, less all [reservations](super::SpaceReservation).
    pub free: u64,
    /// Free space as the file system reports it.
    pub unallocated: u64,
    pub size: u64,
    /// The disk counts as full if fewer bytes than this are free.
    pub headroom: u64,
    /// Whether the disk counts as full, so that records are refused.
    pub full: bool,
}

/// One file of the write-ahead log.
#[derive(Debug)]
pub(super) struct WalSegment {
    pub file: Arc<dyn File>,
    pub name: String,
    /// The byte position at which the segment's last durable record ends, and that record's checksum.
    durable: Mutex<(u32, u32)>,
    /// The file's blocks up to this byte position are known to have been written, with records or with zeros.
    filled: AtomicU64,
    takes_extents: AtomicBool,
}

impl WalSegment {
    pub fn new(file: Arc<dyn File>, name: String) -> Arc<Self> {
        Arc::new(Self {
            file,
            name,
            durable: Mutex::default(),
            filled: AtomicU64::default(),
            // A file from before the start may have extents already.
            takes_extents: AtomicBool::new(true),
        })
    }

    /// Whether the file's large batches become extents. It is then written through the page cache, because direct I/O
    /// must not race with readers.
    pub fn takes_extents(&self) -> bool {
        self.takes_extents.load(Ordering::Acquire)
    }

    /// Lets the file take extents until it is released. Only the writer may call this.
    pub fn allow_extents(&self) {
        self.takes_extents.store(true, Ordering::Release);
    }

    pub fn durable(&self) -> (u32, u32) {
        *self.durable.lock()
    }

    pub fn set_durable(&self, end: u32, chain: u32) {
        *self.durable.lock() = (end, chain);
        self.note_filled(end.into());
    }

    /// Notes that the bytes before `end` need no zeros.
    pub fn note_filled(&self, end: u64) {
        self.filled.fetch_max(end, Ordering::Relaxed);
    }

    /// The next few pages within the first `len` bytes that may never have been written.
    pub fn next_unfilled(&self, len: u64) -> Option<Range<u64>> {
        let start = self.filled.load(Ordering::Relaxed).next_multiple_of(PAGE);
        let end = (start + FILL_STEP).min(len / PAGE * PAGE);
        (start < end).then_some(start..end)
    }

    /// Writes zeros to all such pages. The segment must not be in use.
    fn fill(&self, len: u64) -> io::Result<()> {
        while let Some(step) = self.next_unfilled(len) {
            let zeros = Pages::zeros((step.end - step.start) as usize)?;
            self.file.write_pages_at(&zeros, step.start)?;
            self.note_filled(step.end);
        }
        self.file.sync_data()
    }

    pub fn read_all(&self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.file.len()? as usize];
        self.file.read_exact_at(&mut bytes, 0)?;
        Ok(bytes)
    }
}

pub(super) struct Segments {
    pub files: Arc<dyn FileSystem>,
    pub dir: PathBuf,
    config: WalConfig,
    /// The segments in use, by sequence number.
    live: RwLock<BTreeMap<u64, Arc<WalSegment>>>,
    /// The files that are kept for reuse. A reader may still hold some of them.
    spare: Mutex<Vec<Arc<WalSegment>>>,
    next_name: AtomicU64,
    /// Whether the background thread that creates a spare segment file is running.
    preparing: AtomicBool,
    preparer: Mutex<Option<Thread>>,
    full: AtomicBool,
    /// The free bytes on the disk at the last check, minus the bytes that `SpaceReservation`s hold.
    free: AtomicU64,
    /// The free bytes at the last check, as the file system reported them.
    unallocated: AtomicU64,
    /// The total bytes of disk space that all `SpaceReservation`s hold.
    pub reserved: Arc<AtomicU64>,
    /// Size of the disk at the last check.
    size: AtomicU64,
    last_check: Mutex<Instant>,
    /// Notified when the disk becomes full.
    pub filled: Notify,
    /// The segments in use that are known to be damaged. Their files are never reused.
    pub damaged: watch::Sender<BTreeSet<u64>>,
    pub extents: Arc<Extents>,
}

impl Segments {
    /// Sets up the WAL's segments from the files that recovery has found. `used` has the files with a valid header, by
    /// sequence number. Those below `first_live` are no longer needed by the log, and are released. `spare` has the
    /// files that are free for reuse.
    pub fn new(
        files: Arc<dyn FileSystem>,
        dir: &Path,
        config: &WalConfig,
        mut used: BTreeMap<u64, Arc<WalSegment>>,
        first_live: u64,
        mut spare: Vec<Arc<WalSegment>>,
    ) -> io::Result<Self> {
        let number = |segment: &Arc<WalSegment>| name_number(&segment.name).unwrap_or(0) + 1;
        let next = used.values().chain(&spare).map(number).max().unwrap_or(0);
        let all = used.iter().map(|(seq, segment)| (*seq, &**segment));
        let extents = Arc::new(Extents::recover(files.clone(), dir, config.extent_bytes, all)?);
        let live = used.split_off(&first_live);
        used.retain(|seq, segment| extents.release(*seq, segment));
        spare.extend(used.into_values());
        let segments = Self {
            files,
            dir: dir.to_path_buf(),
            config: config.clone(),
            live: RwLock::new(live),
            spare: Mutex::new(spare),
            next_name: AtomicU64::new(next),
            preparing: AtomicBool::new(false),
            preparer: Mutex::new(None),
            full: AtomicBool::new(false),
            free: AtomicU64::new(u64::MAX),
            unallocated: AtomicU64::new(u64::MAX),
            reserved: Arc::default(),
            size: AtomicU64::new(u64::MAX),
            last_check: Mutex::new(Instant::now()),
            filled: Notify::new(),
            damaged: watch::Sender::default(),
            extents,
        };
        segments.refresh_free_space();
        Ok(segments)
    }

    /// The segment in use with this sequence number. Its file is not reused while the caller holds it.
    pub fn get(&self, seq: u64) -> Result<Arc<WalSegment>, WalError> {
        let segment = self.live.read().get(&seq).cloned();
        segment.ok_or_else(|| WalError::Corrupt(format!("segment {seq} is missing")))
    }

    /// The sequence number of the newest segment in use.
    pub fn newest(&self) -> u64 {
        self.live.read().last_key_value().map_or(0, |(seq, _)| *seq)
    }

    /// The sequence numbers of the segments in use.
    pub fn live_seqs(&self) -> Vec<u64> {
        self.live.read().keys().copied().collect()
    }

    pub fn live_count(&self) -> usize {
        self.live.read().len()
    }

    pub fn live_bytes(&self) -> u64 {
        self.live_count() as u64 * self.config.segment_bytes
    }

    /// Starts the write-ahead log segment with the number `seq`, in a spare file if one is free, and otherwise in a new
    /// file. Fails with `StorageFull` if there is no space.
    pub fn take(&self, seq: u64) -> io::Result<Arc<WalSegment>> {
        let reused = self.take_spare();
        self.refresh_free_space();
        let segment = match reused {
            Some(segment) => segment,
            None => self.create().inspect_err(|e| self.note_error(e))?,
        };
        segment.set_durable(0, 0);
        segment.takes_extents.store(false, Ordering::Release);
        self.extents.add_segment(seq, &segment);
        self.live.write().insert(seq, segment.clone());
        Ok(segment)
    }

    /// Takes the spare file with the most filled blocks, among those that no reader holds.
    fn take_spare(&self) -> Option<Arc<WalSegment>> {
        let mut spare = self.spare.lock();
        let free = (0..spare.len()).filter(|at| Arc::strong_count(&spare[*at]) == 1);
        let best = free.max_by_key(|at| spare[*at].filled.load(Ordering::Relaxed))?;
        Some(spare.swap_remove(best))
    }

    /// The position up to which the write-ahead log is durable. The upper 32 bits are the segment's sequence number,
    /// and the lower 32 bits are the byte position in that segment.
    pub fn durable_end(&self) -> u64 {
        let live = self.live.read();
        let mut ends = live.iter().map(|(seq, segment)| (seq, segment.durable().0));
        ends.rfind(|(_, end)| *end > 0)
            .map_or(0, |(seq, end)| seq << 32 | u64::from(end))
    }

    /// Marks a segment as damaged, if it is in use and `error` is no shortage.
    pub fn note_damage(&self, seq: u64, error: &io::Error) {
        let live = self.live.read();
        if !fs::is_shortage(error)
            && live.contains_key(&seq)
            && self.damaged.send_if_modified(|damaged| damaged.insert(seq))
        {
            tracing::error!(segment = seq, %error, "a log segment is damaged: taking it out of use");
        }
    }

    /// If a segment's file was deleted while in use, recreates it from the handle that is still open. The deleted file
    /// may hold the only copy of the segment's extents, which closing the handle would lose.
    fn restore_name(&self, seq: u64) -> io::Result<()> {
        let segment = self.get(seq)?;
        let path = self.dir.join(&segment.name);
        if fs::exists(&*self.files, &path)? {
            return Ok(());
        }
        fs::replace(&*self.files, &path, &segment.read_all()?)
    }

    /// Releases the segments with a sequence number below `seq`. If a segment's file was deleted while in use and can't
    /// be recreated, that segment and all later ones stay in use.
    pub fn release_before(&self, seq: u64) {
        let damaged = self.damaged.borrow().clone();
        let nameless = damaged
            .range(..seq)
            .find(|damaged| self.restore_name(**damaged).is_err());
        let seq = nameless.copied().unwrap_or(seq);
        let (mut released, limit) = {
            let mut live = self.live.write();
            let limit = if self.full.load(Ordering::Acquire) {
                SPARES_OF_A_FULL_DISK
            } else {
                // Keep as many spare files as there are segments in use: the log will soon need that many again, and
                // creating a file costs more than keeping one.
                self.config.spare_segments.max(live.len())
            };
            let kept = live.split_off(&seq);
            (std::mem::replace(&mut *live, kept), limit)
        };
        if !released.is_empty() {
            released.retain(|seq, segment| self.extents.release(*seq, segment));
            let damaged = self.damaged.borrow().clone();
            for segment in damaged.iter().filter_map(|seq| released.remove(seq)) {
                self.remove(&segment);
            }
            self.spare(released.into_values(), limit);
            if damaged.range(..seq).next().is_some() {
                tracing::info!("a damaged log segment is out of use");
                self.damaged.send_modify(|damaged| damaged.retain(|kept| *kept >= seq));
            }
        }
    }

    /// Adds released segments to the spare segments, and deletes the spare files beyond `limit`.
    fn spare(&self, more: impl IntoIterator<Item = Arc<WalSegment>>, limit: usize) {
        let mut spare = self.spare.lock();
        spare.extend(more);
        // A file that grew beyond the usual segment size, to hold one very long record, is deleted instead of reused.
        let usual = |segment: &Arc<WalSegment>| segment.file.len().is_ok_and(|len| len <= self.config.segment_bytes);
        let (mut kept, mut extra): (Vec<_>, Vec<_>) = std::mem::take(&mut *spare).into_iter().partition(usual);
        extra.extend(kept.drain(limit.min(kept.len())..));
        *spare = kept;
        extra.iter().for_each(|extra| self.remove(extra));
    }

    fn remove(&self, segment: &WalSegment) {
        if let Err(error) = self.files.remove(&self.dir.join(&segment.name)) {
            tracing::warn!(segment = segment.name, %error, "cannot remove a log segment");
        }
    }

    /// The disk's space if the disk is full, and otherwise `None`.
    pub fn full_space(&self) -> Option<Space> {
        let was_full = self.full.load(Ordering::Acquire);
        was_full.then(|| self.space()).filter(|space| space.full)
    }

    /// The disk's free space. It is measured again if the last check is older than `CHECK_INTERVAL`.
    pub fn space(&self) -> Space {
        let last_check = self.last_check.try_lock().map(|last_check| *last_check);
        if last_check.is_some_and(|last_check| last_check.elapsed() >= CHECK_INTERVAL) {
            self.refresh_free_space();
        }
        Space {
            free: self.free.load(Ordering::Acquire),
            unallocated: self.unallocated.load(Ordering::Relaxed),
            size: self.size.load(Ordering::Relaxed),
            headroom: self.config.headroom,
            full: self.full.load(Ordering::Acquire),
        }
    }

    fn refresh_free_space(&self) {
        *self.last_check.lock() = Instant::now();
        // Read the sum of the reservations before measuring the free space. A write that finishes and drops its
        // reservation between the two steps is then counted twice, rather than not at all.
        let reserved = self.reserved.load(Ordering::Relaxed);
        // Errors for the node's other directories (`other_dirs`) are ignored, because these may not exist yet.
        let others = self.config.other_dirs.iter();
        let others = others.filter_map(|dir| self.files.volume_space(dir).ok());
        let fullest = |own| others.fold(own, |a, b| std::cmp::min_by_key(a, b, |space| space.free));
        match self.files.volume_space(&self.dir).map(fullest) {
            Ok(VolumeSpace { free, size }) => {
                self.unallocated.store(free, Ordering::Relaxed);
                let free = free.saturating_sub(reserved);
                self.size.store(size, Ordering::Relaxed);
                self.free.store(free, Ordering::Release);
                self.set_full(
                    free < self.config.headroom,
                    format_args!(
                        "not {} MiB ({} MiB are reserved for checkpoints)",
                        free >> 20,
                        reserved >> 20
                    ),
                );
            }
            Err(error) => tracing::warn!(%error, "cannot read the free disk space"),
        }
    }

    fn note_error(&self, error: &io::Error) {
        if fs::is_full(error) {
            self.set_full(true, error);
        }
    }

    /// Sets whether the disk is full. When it becomes full, spare segments are removed.
    fn set_full(&self, full: bool, reason: impl Display) {
        if self.full.swap(full, Ordering::AcqRel) == full {
            return;
        }
        if full {
            let headroom = self.config.headroom >> 20;
            tracing::warn!("the disk is full: records are refused until {headroom} MiB are free, {reason}");
            self.spare([], SPARES_OF_A_FULL_DISK);
            self.filled.notify_waiters();
        } else {
            let free = self.free.load(Ordering::Acquire) >> 20;
            tracing::info!("the disk has {free} MiB free again: records are accepted");
        }
    }

    /// Starts a background thread that prepares a spare segment, unless one is ready or being prepared, or spares are
    /// turned off.
    pub fn prepare(self: &Arc<Self>, blocks: Blocks) {
        let len = self.config.segment_bytes;
        let is_ready = |spare: &Arc<WalSegment>| blocks == Blocks::Reserved || spare.next_unfilled(len).is_none();
        if self.config.spare_segments == 0
            || self.spare.lock().iter().any(is_ready)
            || self.preparing.swap(true, Ordering::AcqRel)
        {
            return;
        }
        let segments = self.clone();
        let made = threads::spawn("wal-prepare", move || {
            match segments.prepare_now(blocks) {
                Ok(segment) => segments.spare.lock().push(segment),
                Err(error) => {
                    segments.note_error(&error);
                    tracing::warn!(%error, "cannot prepare a log segment");
                }
            }
            segments.preparing.store(false, Ordering::Release);
        });
        match made {
            Ok(thread) => *self.preparer.lock() = Some(thread),
            Err(_) => self.preparing.store(false, Ordering::Release),
        }
    }

    /// Waits for the thread that prepares a spare segment. No file is touched after this returns.
    pub fn close(&self) {
        if let Some(thread) = self.preparer.lock().take() {
            let _ = thread.join();
        }
    }

    fn prepare_now(&self, blocks: Blocks) -> io::Result<Arc<WalSegment>> {
        let segment = self.take_spare().map_or_else(|| self.create(), Ok)?;
        if blocks == Blocks::Zeroed {
            segment
                .fill(self.config.segment_bytes)
                .inspect_err(|_| self.remove(&segment))?;
        }
        Ok(segment)
    }

    /// Creates a file with reserved blocks.
    fn create(&self) -> io::Result<Arc<WalSegment>> {
        let name = format!("{:08}{SUFFIX}", self.next_name.fetch_add(1, Ordering::Relaxed));
        let path = self.dir.join(&name);
        let file = self.files.create(&path)?;
        let segment_bytes = self.config.segment_bytes;
        let made = file.preallocate(0, segment_bytes).and_then(|()| {
            // Zero the header page. The file system may give the new file the blocks of a deleted segment, and after a
            // crash, recovery must not find that segment's header here.
            file.write_all_at(&[0; PAGE as usize], 0)?;
            file.sync_data()?;
            self.files.sync_dir(&self.dir)
        });
        match made {
            Ok(()) => Ok(WalSegment::new(file, name)),
            Err(error) => {
                let _ = self.files.remove(&path);
                Err(error)
            }
        }
    }
}

/// How the blocks of a new segment are prepared.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Blocks {
    Reserved,
    /// The blocks are filled with zeros in advance, so that later syncs need no commit of the file system's journal.
    Zeroed,
}

/// Parses the number from a segment's file name, `<number>.wal`. `None` for any other name.
pub(super) fn name_number(name: &str) -> Option<u64> {
    name.strip_suffix(SUFFIX)?.parse().ok()
}
