//! Extents: large batches that stay where the write-ahead log wrote them. A partition log refers to such a batch
//! instead of copying it, so its bytes reach the disk once.
//!
//! ```text
//!   wal/<name>.wal --Raft releases it--> no extent claimed: the log reuses the file
//!                                   \--> else: wal/extents/<seq>.data --sweeps punch holes--> deleted with its last extent
//!
//!   wal/extents/<seq>.list       the extents of the segment, with their partitions and offsets
//! ```
//!
//! A list is durable before a checkpoint refers to its extents, and Raft releases a segment only after that checkpoint.
//! So a segment with needed extents is never reused, not even after a crash.

mod list;
mod sweep;

use super::segment::WalSegment;
use crate::fs::{File, FileSystem};
use crate::ids::PartitionId;
use crate::threads::WakeSignal;
use list::Claim;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::{fmt, io};

/// Number of files that stay open after their last reader.
const OPEN_FILES: usize = 128;

const DATA: &str = "data";
const LIST: &str = "list";

/// Consecutive bytes in a segment of the write-ahead log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The segment's seq.
    pub segment: u64,
    /// Position of the first byte in the segment.
    pub position: u32,
    /// Number of bytes.
    pub len: u32,
}

/// The extents of a node.
pub struct Extents {
    fs: Arc<dyn FileSystem>,
    wal_dir: PathBuf,
    dir: PathBuf,
    min_bytes: usize,
    /// Never held during file access.
    state: Mutex<ExtentState>,
    /// Wakes the sweeper.
    changed: WakeSignal,
}

#[derive(Default)]
struct ExtentState {
    /// The segments that Raft uses, and those that are kept for their extents. By seq.
    files: BTreeMap<u64, ExtentFile>,
    /// Claims that are not durable yet, by seq.
    unlisted: BTreeMap<u64, Vec<Claim>>,
    /// Segments that Raft has released, and that are still in the log's folder. By seq, with their names.
    released: BTreeMap<u64, String>,
    /// Partitions that need fewer extents than at the last sweep.
    trimmed: BTreeSet<PartitionId>,
    /// Oldest first.
    open: VecDeque<(u64, Arc<dyn File>)>,
    stopped: bool,
}

#[derive(Default)]
struct ExtentFile {
    /// Its name in the log's folder; `None` once it was moved from there.
    wal_name: Option<String>,
    claimed: bool,
    /// All readers share one handle, so that the sweeper can tell whether there are any.
    handle: Option<Weak<dyn File>>,
}

impl ExtentFile {
    fn handle(&self) -> Option<Arc<dyn File>> {
        self.handle.as_ref()?.upgrade()
    }
}

impl Extents {
    /// Finds the files with extents. `segments`: those in the log's folder, by seq. Reads no list.
    pub(super) fn recover<'a>(
        fs: Arc<dyn FileSystem>,
        wal_dir: &Path,
        min_bytes: usize,
        segments: impl Iterator<Item = (u64, &'a WalSegment)>,
    ) -> io::Result<Self> {
        let extents = Self {
            fs,
            wal_dir: wal_dir.to_path_buf(),
            dir: wal_dir.join("extents"),
            min_bytes,
            state: Mutex::default(),
            changed: WakeSignal::default(),
        };
        extents.fs.create_dir(&extents.dir)?;
        segments.for_each(|(seq, segment)| extents.add_segment(seq, segment));
        let entries = extents.fs.list(&extents.dir)?;
        let numbers = |extension: &'static str| {
            entries.iter().filter_map(move |entry| {
                let (seq, _) = entry.name.split_once('.').filter(|(_, found)| *found == extension)?;
                Some((seq.parse::<u64>().ok()?, entry.len))
            })
        };
        let mut files = std::mem::take(&mut extents.state.lock().files);
        for (seq, _) in numbers(DATA) {
            files.entry(seq).or_default();
        }
        for (seq, len) in numbers(LIST) {
            match files.get_mut(&seq) {
                Some(file) if len > 0 => file.claimed = true,
                // A crash interrupted its creation or its deletion.
                _ => extents.fs.remove(&extents.path(seq, LIST))?,
            }
        }
        extents.state.lock().files = files;
        if !entries.is_empty() {
            // A killed process may have left names in memory only.
            extents.fs.sync_dir(&extents.dir)?;
        }
        Ok(extents)
    }

    /// Reports a segment that the log takes into use.
    pub(super) fn add_segment(&self, seq: u64, segment: &WalSegment) {
        let file = ExtentFile {
            wal_name: Some(segment.name.clone()),
            claimed: false,
            handle: Some(Arc::downgrade(&segment.file)),
        };
        self.state.lock().files.insert(seq, file);
    }

    /// Reports that Raft no longer needs a segment. Returns whether the log may reuse or delete its file.
    pub(super) fn release(&self, seq: u64, segment: &WalSegment) -> bool {
        let mut state = self.state.lock();
        let claimed = state.files.get(&seq).is_some_and(|file| file.claimed);
        if claimed {
            state.released.insert(seq, segment.name.clone());
            self.changed.notify_one();
        } else {
            state.files.remove(&seq);
        }
        !claimed
    }

    /// Keeps an extent for as long as `partition` needs `last_offset`. Returns `false` if the extent is too small, or if
    /// its segment was released: the caller must copy the bytes. Does not block.
    pub fn claim(&self, extent: Extent, partition: PartitionId, last_offset: i64) -> bool {
        if (extent.len as usize) < self.min_bytes {
            return false;
        }
        let state = &mut *self.state.lock();
        match state.files.get_mut(&extent.segment) {
            Some(file) if file.wal_name.is_some() && !state.released.contains_key(&extent.segment) => {
                file.claimed = true;
                state.unlisted.entry(extent.segment).or_default().push(Claim {
                    partition,
                    last_offset,
                    position: extent.position,
                    len: extent.len,
                });
                true
            }
            _ => false,
        }
    }

    /// Makes all claims so far durable. Calls must not overlap.
    ///
    /// # Errors
    /// If the disk is full, the call may be repeated. Any other error is fatal.
    pub fn sync(&self) -> io::Result<()> {
        let unlisted = self.state.lock().unlisted.clone();
        if unlisted.is_empty() {
            return Ok(());
        }
        let append = |(seq, claims): (&u64, &Vec<Claim>)| list::append(&*self.fs, &self.path(*seq, LIST), claims);
        let lists: Vec<_> = unlisted.iter().map(append).collect::<io::Result<_>>()?;
        let synced = lists.iter().try_for_each(|list| list.sync_data());
        // A failed sync must not look like a full disk.
        synced
            .and_then(|()| self.fs.sync_dir(&self.dir))
            .map_err(io::Error::other)?;
        self.state.lock().unlisted.retain(|seq, claims| {
            claims.drain(..unlisted.get(seq).map_or(0, Vec::len));
            !claims.is_empty()
        });
        self.changed.notify_one();
        Ok(())
    }

    /// The file of a segment, if it is open. Extents that are needed when this returns stay readable while it is held.
    pub fn opened(&self, segment: u64) -> Option<Arc<dyn File>> {
        self.state.lock().files.get(&segment)?.handle()
    }

    /// The same, but opens the file if need be. Blocks.
    ///
    /// # Errors
    /// `NotFound` if the file is lost, or if none of its extents is needed any more.
    pub fn open(&self, segment: u64) -> io::Result<Arc<dyn File>> {
        if let Some(handle) = self.opened(segment) {
            return Ok(handle);
        }
        let opened = match self.fs.open(&self.data_path(segment)) {
            // The sweeper has just moved it.
            Err(e) if e.kind() == io::ErrorKind::NotFound => self.fs.open(&self.path(segment, DATA))?,
            opened => opened?,
        };
        let state = &mut *self.state.lock();
        let file = state.files.get_mut(&segment).ok_or(io::ErrorKind::NotFound)?;
        let handle = file.handle().unwrap_or(opened);
        file.handle = Some(Arc::downgrade(&handle));
        if state.open.len() == OPEN_FILES {
            state.open.pop_front();
        }
        state.open.push_back((segment, handle.clone()));
        Ok(handle)
    }

    /// The current path of a segment's file.
    pub fn data_path(&self, segment: u64) -> PathBuf {
        let state = self.state.lock();
        match state.files.get(&segment).and_then(|file| file.wal_name.as_ref()) {
            Some(name) => self.wal_dir.join(name),
            None => self.path(segment, DATA),
        }
    }

    /// Reports that a partition needs fewer extents than before.
    pub fn trimmed(&self, partition: PartitionId) {
        self.state.lock().trimmed.insert(partition);
        self.changed.notify_one();
    }

    fn path(&self, seq: u64, extension: &str) -> PathBuf {
        self.dir.join(format!("{seq:012}.{extension}"))
    }
}

impl fmt::Debug for Extents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Extents({})", self.dir.display())
    }
}
