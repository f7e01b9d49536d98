//! Extents: large batches that stay where the write-ahead log wrote them. A partition log refers to such a batch
//! instead of copying it, so its bytes reach the disk once.
//!
//! When Raft no longer needs a segment file, `wal/<name>.wal`, it releases the file:
//!
//! * If the segment has no extents, the log reuses the file.
//! * Otherwise the file moves to `wal/extents/<seq>-<sum>.data`. A background thread, the sweeper, punches holes where
//!   bytes are no longer needed, and deletes the file once none of its extents is needed.
//!
//! The file `wal/extents/<seq>.list` lists a segment's extents, with their partitions and offsets. A list is durable
//! before a checkpoint refers to its extents, and Raft releases a segment only after that checkpoint. So a segment with
//! needed extents is never reused, not even after a crash. A segment whose list is damaged is kept whole, until the
//! list is rebuilt from the partition logs.

mod list;
mod pinned;
mod rebuild;
mod sums;
mod sweep;

pub use list::Claim;
pub use pinned::Pinned;

use super::segment::WalSegment;
use crate::fs::{DescriptorBudget, File, FileSystem};
use crate::ids::PartitionId;
use crate::threads::WakeSignal;
use list::ListSum;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use sums::Sums;

const LIST_SUFFIX: &str = ".list";

/// Consecutive bytes in a segment of the write-ahead log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The sequence number of the write-ahead log segment.
    pub segment: u64,
    /// The position of the extent's first byte in the write-ahead log segment.
    pub position: u32,
    pub len: u32,
}

/// The extents of a node.
#[derive(derive_more::Debug)]
#[debug("Extents({})", dir.display())]
pub struct Extents {
    fs: Arc<dyn FileSystem>,
    wal_dir: PathBuf,
    dir: PathBuf,
    min_bytes: usize,
    /// What is known in memory about the files that hold extents. The lock is never held during file access.
    state: Mutex<ExtentState>,
    /// Wakes the sweeper, the thread that frees the space of extents that are no longer needed.
    changed: WakeSignal,
}

#[derive(Default)]
struct ExtentState {
    /// The write-ahead log segments that Raft still uses or that are kept for their extents, by sequence number.
    files: BTreeMap<u64, ExtentFile>,
    /// The file names of the segments that are still in the WAL directory. All other `files` have been moved to the
    /// extents directory.
    wal_names: BTreeMap<u64, String>,
    /// New extents that are not yet durable in an extent list file. The key is the sequence number of their segment.
    unlisted: BTreeMap<u64, Vec<Claim>>,
    /// The file names of the segments that Raft no longer needs, and that wait to be moved to the extents directory, by
    /// sequence number.
    released: BTreeMap<u64, String>,
    /// The partitions that have stopped needing some of their extents since space was last freed.
    trimmed: BTreeSet<PartitionId>,
    /// Whether the next sync must rewrite the file `sums`, which holds the checksums of the extent lists, even if no
    /// extent was added.
    sums_changed: bool,
    /// New extent lists that will replace damaged ones, keyed by the sequence number of their write-ahead log segment.
    /// Raft has already released these segments, so the sweeper thread manages their files and writes the new lists.
    rebuilt: BTreeMap<u64, Vec<Claim>>,
    /// The write-ahead log's segment files that are mostly empty: the extents that are still needed fill only a small
    /// part of them. Maps each file's sequence number to its length in bytes.
    sparse: BTreeMap<u64, u64>,
    /// The sequence number at which the next call of [`Extents::pinned`] resumes its scan of the mostly empty segment
    /// files (`sparse`). Each call examines only some of them.
    next_sparse: u64,
    /// The files that are kept open for later reads, with their sequence numbers, oldest first.
    open: VecDeque<(u64, Arc<dyn File>)>,
    stopped: bool,
}

struct ExtentFile {
    /// The row count and checksum of this segment's extent list. They cover only the durable part of the list's file.
    /// `None` if the list is damaged.
    sum: Option<ListSum>,
    /// The open file. All readers share this one handle, so that the thread that punches holes can tell whether the
    /// file is being read.
    handle: Option<Weak<dyn File>>,
}

impl ExtentFile {
    fn handle(&self) -> Option<Arc<dyn File>> {
        self.handle.as_ref()?.upgrade()
    }
}

impl ExtentState {
    /// Whether the write-ahead log segment with the sequence number `seq` may contain extents.
    fn is_claimed(&self, seq: u64) -> bool {
        let is_listed = |file: &ExtentFile| file.sum != Some(ListSum::default());
        self.files.get(&seq).is_some_and(is_listed) || self.unlisted.contains_key(&seq)
    }

    /// The row count and checksum of each extent list whose segment is still in the WAL directory.
    fn sums(&self) -> Sums {
        let sums = self.wal_names.keys().map(|seq| (*seq, self.files[seq].sum));
        sums.filter(|(_, sum)| *sum != Some(ListSum::default())).collect()
    }

    fn is_in_wal_dir(&self, seq: u64) -> bool {
        self.wal_names.contains_key(&seq)
    }
}

impl Extents {
    /// Finds the files with extents when the node starts. `segments` are the segments in the WAL directory, with their
    /// sequence numbers. Only the extent lists of these segments are read now.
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
        let mut state = std::mem::take(&mut *extents.state.lock());
        // A write-ahead log segment may have a file in both the extents directory and the WAL directory. Use the file
        // in the extents directory, because the other may be incomplete.
        for (seq, sum) in entries.iter().filter_map(|entry| sums::parse_data_name(&entry.name)) {
            state.wal_names.remove(&seq);
            state.files.insert(seq, ExtentFile { sum, handle: None });
        }
        extents.read_lists(&mut state)?;
        for entry in &entries {
            let seq = entry.name.strip_suffix(LIST_SUFFIX).and_then(|seq| seq.parse().ok());
            if seq.is_some_and(|seq| !state.is_claimed(seq)) {
                // The segment has no extents, so its list file is left over from a crash during the list's creation or
                // deletion.
                extents.fs.remove(&extents.dir.join(&entry.name))?;
            }
        }
        *extents.state.lock() = state;
        if !entries.is_empty() {
            // Sync the directory: the node's previous process may have been killed before its changes there were
            // durable.
            extents.fs.sync_dir(&extents.dir)?;
        }
        Ok(extents)
    }

    /// Reads and verifies the extent list of each segment in the WAL directory. If a list is damaged, no part of its
    /// segment is freed.
    fn read_lists(&self, state: &mut ExtentState) -> io::Result<()> {
        let stored = match sums::read(&*self.fs, &self.dir) {
            Ok(sums) => Ok(sums),
            Err(ExtentError::Damaged(path)) => Err(path),
            Err(ExtentError::Io(error)) => return Err(error),
        };
        for (seq, file) in state
            .files
            .iter_mut()
            .filter(|(seq, _)| state.wal_names.contains_key(seq))
        {
            let read = |sum| list::read(&*self.fs, &self.list_path(*seq), *seq, sum).map(|claims| (sum, claims));
            let listed = match stored.as_ref().map(|sums| sums.get(seq)) {
                Ok(None) => read(ListSum::default()),
                Ok(Some(Some(sum))) => read(*sum),
                Ok(Some(None)) => Err(ExtentError::Damaged(self.list_path(*seq))),
                Err(path) => Err(ExtentError::Damaged(path.clone())),
            };
            match listed {
                Ok((sum, mut claims)) => {
                    file.sum = Some(sum);
                    // The extent list's stored row count, `sum.rows`, says how many rows are known to be durable. Any
                    // further rows may not have been synced, so queue them to be written again.
                    let later = claims.split_off(sum.rows as usize);
                    state.unlisted.extend((!later.is_empty()).then_some((*seq, later)));
                }
                Err(error @ ExtentError::Damaged(_)) => {
                    tracing::error!(segment = seq, %error, "the extents of a log file are unknown: it is kept whole");
                    file.sum = None;
                }
                Err(ExtentError::Io(error)) => return Err(error),
            }
        }
        if stored.is_err() {
            sums::write(&*self.fs, &self.dir, &state.sums())?;
        }
        Ok(())
    }

    /// Registers a segment that the write-ahead log begins to use, so that batches in it can become extents.
    pub(super) fn add_segment(&self, seq: u64, segment: &WalSegment) {
        // Turn off the kernel's read-ahead, which would also read the neighbouring extents of other partitions. Readers
        // prefetch the extents that they need instead.
        segment.file.disable_read_ahead();
        let file = ExtentFile {
            sum: Some(ListSum::default()),
            handle: Some(Arc::downgrade(&segment.file)),
        };
        let mut state = self.state.lock();
        state.files.insert(seq, file);
        state.wal_names.insert(seq, segment.name.clone());
    }

    /// Reports that Raft no longer needs a segment of the write-ahead log. Returns whether the write-ahead log may
    /// reuse or delete the segment's file.
    pub(super) fn release(&self, seq: u64, segment: &WalSegment) -> bool {
        let mut state = self.state.lock();
        if state.files.contains_key(&seq) && !state.is_in_wal_dir(seq) {
            tracing::warn!(
                file = segment.name,
                "a second file of a released log segment is ignored"
            );
            return false;
        }
        let claimed = state.is_claimed(seq);
        if claimed {
            state.released.insert(seq, segment.name.clone());
            self.changed.notify_one();
        } else {
            state.files.remove(&seq);
            state.wal_names.remove(&seq);
        }
        !claimed
    }

    /// Registers a batch in the write-ahead log as an extent of `partition`. Its bytes are then kept for as long as the
    /// partition needs `last_offset`, the batch's last offset. Does not block.
    ///
    /// Returns `false` if the batch is too small, if Raft has released its segment, or if the segment's extent list is
    /// damaged. The caller must then copy the bytes.
    pub fn claim(&self, extent: Extent, partition: PartitionId, last_offset: i64) -> bool {
        if (extent.len as usize) < self.min_bytes {
            return false;
        }
        let state = &mut *self.state.lock();
        let seq = extent.segment;
        let is_open = state.is_in_wal_dir(seq) && state.files[&seq].sum.is_some() && !state.released.contains_key(&seq);
        if is_open {
            state.unlisted.entry(seq).or_default().push(Claim {
                partition,
                last_offset,
                position: extent.position,
                len: extent.len,
            });
        }
        is_open
    }

    /// Durably records all extents that were claimed so far in the list files of their segments. Calls must not
    /// overlap.
    ///
    /// # Errors
    /// If the disk is full, the call may be repeated. Any other error is fatal.
    pub fn sync(&self) -> io::Result<()> {
        let unlisted = self.state.lock().unlisted.clone();
        if unlisted.is_empty() && !self.state.lock().sums_changed {
            return Ok(());
        }
        let mut sums = self.state.lock().sums();
        let mut lists = Vec::new();
        for (seq, claims) in &unlisted {
            let sum = sums.entry(*seq).or_default().get_or_insert_default();
            lists.push(list::append(&*self.fs, &self.list_path(*seq), *seq, sum, claims)?);
        }
        let synced = lists.iter().try_for_each(|list| list.sync_data());
        // Hides the error's kind: callers retry after a "disk full" error, but a failed sync may have lost data and
        // must not be retried.
        synced.and_then(|()| self.fs.sync_dir(&self.dir)).map_err(|error| {
            if crate::fs::is_out_of_descriptors(&error) {
                error
            } else {
                io::Error::other(error)
            }
        })?;
        sums::write(&*self.fs, &self.dir, &sums)?;
        let state = &mut *self.state.lock();
        state.sums_changed = false;
        for seq in unlisted.keys() {
            if let Some(file) = state.files.get_mut(seq) {
                file.sum = sums[seq];
            }
        }
        state.unlisted.retain(|seq, claims| {
            claims.drain(..unlisted.get(seq).map_or(0, Vec::len));
            !claims.is_empty()
        });
        self.changed.notify_one();
        Ok(())
    }

    /// Returns this process's existing file handle for a WAL segment, or `None` if there is none. Does no I/O.
    ///
    /// No holes are punched into the file while the caller holds the handle. An extent therefore stays readable even if
    /// its records are deleted meanwhile.
    pub fn opened(&self, segment: u64) -> Option<Arc<dyn File>> {
        self.state.lock().files.get(&segment)?.handle()
    }

    /// Like [`Self::opened`], but opens the file if it is not open. Blocks.
    ///
    /// # Errors
    /// `NotFound` if the file is lost, or if none of its extents is needed any more.
    pub fn open(&self, segment: u64) -> io::Result<Arc<dyn File>> {
        if let Some(handle) = self.opened(segment) {
            return Ok(handle);
        }
        let opened = match self.fs.open(&self.data_path(segment)) {
            // The file may have just been moved from the WAL directory to the extents directory, so try there.
            Err(e) if e.kind() == io::ErrorKind::NotFound => self.fs.open(&self.moved_path(segment))?,
            opened => opened?,
        };
        opened.disable_read_ahead();
        let state = &mut *self.state.lock();
        let file = state.files.get_mut(&segment).ok_or(io::ErrorKind::NotFound)?;
        let handle = file.handle().unwrap_or(opened);
        file.handle = Some(Arc::downgrade(&handle));
        if state.open.len() == DescriptorBudget::get().cached_extents {
            state.open.pop_front();
        }
        state.open.push_back((segment, handle.clone()));
        Ok(handle)
    }

    /// The current path of the file that holds the extents of a write-ahead log segment.
    pub fn data_path(&self, segment: u64) -> PathBuf {
        let name = self.state.lock().wal_names.get(&segment).cloned();
        name.map_or_else(|| self.moved_path(segment), |name| self.wal_dir.join(name))
    }

    /// Reports that a partition no longer needs some of its extents, so that their space is freed in the background.
    pub fn trimmed(&self, partition: PartitionId) {
        self.state.lock().trimmed.insert(partition);
        self.changed.notify_one();
    }

    /// The path that a segment's file has after its move from the WAL directory to the extents directory.
    fn moved_path(&self, seq: u64) -> PathBuf {
        self.dir.join(sums::data_name(seq, self.sum(seq)))
    }

    fn list_path(&self, seq: u64) -> PathBuf {
        self.dir.join(format!("{seq:012}{LIST_SUFFIX}"))
    }

    fn sum(&self, seq: u64) -> Option<ListSum> {
        self.state.lock().files.get(&seq)?.sum
    }

    /// Reads the file that lists the extents of segment `seq`, and returns those that were durably recorded in it.
    ///
    /// # Errors
    /// `Damaged` if the list is damaged.
    fn claims(&self, seq: u64) -> Result<Vec<Claim>, ExtentError> {
        let path = self.list_path(seq);
        let sum = self.sum(seq).ok_or_else(|| ExtentError::Damaged(path.clone()))?;
        let mut claims = list::read(&*self.fs, &path, seq, sum)?;
        claims.truncate(sum.rows as usize);
        Ok(claims)
    }
}

/// Why a file of extents, or the list of its extents, can't be used.
#[derive(Debug, thiserror::Error)]
enum ExtentError {
    /// The file at this path is damaged or missing. Retrying does not help, only a repair does.
    #[error("{0} is damaged or missing")]
    Damaged(PathBuf),
    /// An I/O error that does not indicate a damaged or missing file. A later attempt may succeed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl ExtentError {
    /// Classifies an error from opening or reading `path`.
    fn of(path: &Path, error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::NotFound => Self::Damaged(path.into()),
            _ => Self::Io(error),
        }
    }
}

impl From<ExtentError> for io::Error {
    fn from(error: ExtentError) -> Self {
        match error {
            ExtentError::Io(error) => error,
            damaged => Self::new(io::ErrorKind::InvalidData, damaged),
        }
    }
}
