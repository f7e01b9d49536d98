//! An in-memory file system with simulated faults and crashes, for tests.

mod file;

use super::{DirEntry, File, FileSystem, Lock, VolumeSpace, VolumeSync};
use file::{Content, MemoryFile};
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::ThreadId;
use std::time::Duration;

/// An in-memory file system. Clones share the same files, so that a test can keep one and give the other to the store.
///
/// [`MemoryFs::crash`] simulates a power failure: existing handles fail, and unsynced bytes and names are partly lost.
#[derive(Clone, derive_more::Debug)]
#[debug("MemoryFs")]
pub struct MemoryFs {
    state: Arc<Mutex<State>>,
    /// Identifies the simulated process that uses this clone, by the number of crashes and kills before it started
    /// (`State::generation`). `None` for the test's own clone, which keeps working after a crash.
    process: Option<u64>,
}

struct State {
    /// The number of crashes and kills so far. Handles and locks from before the last of them are invalid.
    generation: u64,
    names: BTreeMap<PathBuf, Node>,
    /// The directory entries that are durable. A crash keeps these, plus a random prefix of the changes in `unsynced`.
    durable_names: BTreeMap<PathBuf, Node>,
    unsynced: Vec<NameChange>,
    locks: BTreeSet<PathBuf>,
    capacity: u64,
    faults: Faults,
    syncs: u64,
    /// The directory whose syncs are slow, and the durations of such a sync.
    slow: Option<(PathBuf, RangeInclusive<Duration>)>,
    /// For each read that missed the simulated page cache, the thread that made the read. With a real disk, that thread
    /// would have blocked.
    waited: Vec<ThreadId>,
    random: StdRng,
}

#[derive(Clone)]
enum Node {
    Dir,
    File(Arc<Mutex<Content>>),
}

struct NameChange {
    put: Option<(PathBuf, Node)>,
    removed: Option<PathBuf>,
}

#[derive(Default)]
struct Faults {
    /// The sync at which the power fails, counted from now (0 is the next).
    power_off: Option<u64>,
    /// How many more syncs happen before one fails with EIO. With 0, the next sync fails.
    sync_error: Option<u64>,
    /// How many more writes happen before one fails with EIO. With 0, the next write fails.
    write_error: Option<u64>,
    /// Whether writes may be short.
    short_writes: bool,
    /// How many more calls that need a file descriptor succeed, and how many fail with EMFILE after them.
    descriptors: (u64, u64),
    off: bool,
}

impl MemoryFs {
    /// An empty file system. The seed determines what a crash keeps and which writes are short.
    pub fn new(seed: u64) -> Self {
        let root = BTreeMap::from([(PathBuf::from("/"), Node::Dir)]);
        Self {
            state: Arc::new(Mutex::new(State {
                generation: 0,
                names: root.clone(),
                durable_names: root,
                unsynced: Vec::new(),
                locks: BTreeSet::new(),
                capacity: u64::MAX,
                faults: Faults::default(),
                syncs: 0,
                slow: None,
                waited: Vec::new(),
                random: StdRng::seed_from_u64(seed),
            })),
            process: None,
        }
    }

    /// A view of these files for one simulated process. After a crash or a kill, all calls through the view fail. The
    /// threads of the old process may still be running then, and must not disturb the files of the next process.
    pub fn for_process(&self) -> Arc<dyn FileSystem> {
        Arc::new(Self {
            state: self.state.clone(),
            process: Some(self.state.lock().generation),
        })
    }

    /// Locks the state for a call. Fails if the power is off, or if the calling process has ended.
    fn enter(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.state.lock();
        state.alive()?;
        if self.process.is_some_and(|generation| generation != state.generation) {
            return Err(io::Error::other("the process has ended"));
        }
        Ok(state)
    }

    /// Like [`Self::enter`], for a call that needs a file descriptor.
    fn enter_with_descriptor(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.enter()?;
        match &mut state.faults.descriptors {
            (_, 0) => {}
            (0, failures) => {
                *failures -= 1;
                return Err(io::Error::from_raw_os_error(libc::EMFILE));
            }
            (successes, _) => *successes -= 1,
        }
        Ok(state)
    }

    /// From now on, each sync of a file that was opened in `dir` takes a random time within `time`. Such syncs must
    /// run on threads of [`threads`](crate::threads).
    pub fn slow_syncs(&self, dir: &Path, time: RangeInclusive<Duration>) {
        self.state.lock().slow = Some((dir.to_path_buf(), time));
    }

    /// Cuts the power at the `n`th sync from now (0 is the next). All calls fail until [`crash`](Self::crash).
    pub fn power_off_at_sync(&self, n: u64) {
        self.state.lock().faults.power_off = Some(n);
    }

    /// Whether the simulated power has failed.
    pub fn is_off(&self) -> bool {
        self.state.lock().faults.off
    }

    /// Makes the `n`th sync from now (0 is the next) fail with EIO, once. As on Linux, later syncs don't make the
    /// affected writes durable.
    pub fn fail_sync(&self, n: u64) {
        self.state.lock().faults.sync_error = Some(n);
    }

    /// Makes the `n`th write from now (0 is the next) fail with EIO, once.
    pub fn fail_write(&self, n: u64) {
        self.state.lock().faults.write_error = Some(n);
    }

    /// From the `n`th call that needs a file descriptor (0 is the next), makes `count` such calls fail with EMFILE.
    pub fn lack_descriptors(&self, n: u64, count: u64) {
        self.state.lock().faults.descriptors = (n, count);
    }

    /// Whether some of the failures of [`Self::lack_descriptors`] are still to come.
    pub fn will_lack_descriptors(&self) -> bool {
        self.state.lock().faults.descriptors.1 > 0
    }

    /// Sets whether a write may store only a prefix of its bytes.
    pub fn short_writes(&self, on: bool) {
        self.state.lock().faults.short_writes = on;
    }

    /// Drops the files in `dir` from the page cache: the next reads wait for the disk.
    pub fn forget_pages(&self, dir: &Path) {
        let state = &mut *self.state.lock();
        state.waited.clear();
        for (path, node) in &state.names {
            if let (true, Node::File(content)) = (path.parent() == Some(dir), node) {
                content.lock().cached = Some(BTreeSet::new());
            }
        }
    }

    /// The threads whose reads have missed the simulated page cache since [`Self::forget_pages`]. A thread is listed
    /// once for each such read.
    pub fn waited(&self) -> Vec<ThreadId> {
        self.state.lock().waited.clone()
    }

    /// Sets the total size of all files at which writes fail with `StorageFull`.
    pub fn set_capacity(&self, bytes: u64) {
        self.state.lock().capacity = bytes;
    }

    /// Total size of all files.
    pub fn used(&self) -> u64 {
        self.state.lock().used()
    }

    /// Number of syncs so far.
    pub fn syncs(&self) -> u64 {
        self.state.lock().syncs
    }

    /// Simulates killing the process: its handles become invalid and its locks are released, but no data is lost.
    pub fn kill(&self) {
        let state = &mut *self.state.lock();
        state.generation += 1;
        state.locks.clear();
    }

    /// Simulates a power failure. Faults are cleared, locks are released, and existing handles become invalid.
    pub fn crash(&self) {
        let state = &mut *self.state.lock();
        state.generation += 1;
        state.faults = Faults::default();
        state.locks.clear();
        // Simulate a journalling file system: the unsynced changes of file names survive in order, up to a random
        // point.
        let kept = state.random.random_range(0..=state.unsynced.len());
        let unsynced = std::mem::take(&mut state.unsynced);
        for change in unsynced.into_iter().take(kept) {
            change.apply(&mut state.durable_names);
        }
        state.names = state.durable_names.clone();
        for node in state.names.values() {
            if let Node::File(content) = node {
                content.lock().crash(&mut state.random);
            }
        }
    }

    fn handle(&self, state: &State, path: &Path, content: Arc<Mutex<Content>>) -> Arc<dyn File> {
        Arc::new(MemoryFile {
            fs: self.clone(),
            content,
            generation: state.generation,
            path: path.to_path_buf(),
        })
    }

    fn sync_all(&self) -> io::Result<()> {
        let state = &mut *self.state.lock();
        let synced = state.sync();
        if state.faults.off {
            return synced;
        }
        for node in state.names.values() {
            if let Node::File(content) = node {
                content.lock().end_sync(synced.is_ok());
            }
        }
        for change in std::mem::take(&mut state.unsynced) {
            change.apply(&mut state.durable_names);
        }
        synced
    }

    /// Flips one bit of a file, on disk and in memory.
    pub fn flip_bit(&self, path: &Path, bit: u64) -> io::Result<()> {
        let content = self.state.lock().file(path)?;
        content.lock().flip_bit(bit);
        Ok(())
    }
}

impl State {
    fn alive(&self) -> io::Result<()> {
        if self.faults.off {
            return Err(io::Error::other("the power is off"));
        }
        Ok(())
    }

    fn used(&self) -> u64 {
        self.names
            .values()
            .map(|node| match node {
                Node::Dir => 0,
                Node::File(content) => content.lock().allocated(),
            })
            .sum()
    }

    fn file(&self, path: &Path) -> io::Result<Arc<Mutex<Content>>> {
        self.alive()?;
        match self.names.get(path) {
            Some(Node::File(content)) => Ok(content.clone()),
            Some(Node::Dir) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn change(&mut self, put: Option<(PathBuf, Node)>, removed: Option<PathBuf>) {
        let change = NameChange { put, removed };
        change.apply(&mut self.names);
        self.unsynced.push(change);
    }

    /// Counts a sync and returns its injected error, if any.
    fn sync(&mut self) -> io::Result<()> {
        self.alive()?;
        self.syncs += 1;
        if count_down(&mut self.faults.power_off) {
            self.faults.off = true;
            return self.alive();
        }
        if count_down(&mut self.faults.sync_error) {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        Ok(())
    }
}

fn count_down(fault: &mut Option<u64>) -> bool {
    match fault {
        Some(0) => {
            *fault = None;
            true
        }
        Some(n) => {
            *n -= 1;
            false
        }
        None => false,
    }
}

impl NameChange {
    fn concerns(&self, dir: &Path) -> bool {
        let put = self.put.iter().map(|(path, _)| path);
        put.chain(&self.removed).any(|path| path.parent() == Some(dir))
    }

    fn apply(&self, names: &mut BTreeMap<PathBuf, Node>) {
        if let Some(path) = &self.removed {
            names.remove(path);
        }
        if let Some((path, node)) = &self.put {
            names.insert(path.clone(), node.clone());
        }
    }
}

impl FileSystem for MemoryFs {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let state = &mut *self.enter_with_descriptor()?;
        if state.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        match path.parent().and_then(|dir| state.names.get(dir)) {
            Some(Node::Dir) => {}
            _ => return Err(io::ErrorKind::NotFound.into()),
        }
        let content = Arc::default();
        state.change(Some((path.to_path_buf(), Node::File(Arc::clone(&content)))), None);
        Ok(self.handle(state, path, content))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let state = self.enter_with_descriptor()?;
        Ok(self.handle(&state, path, state.file(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let state = &mut *self.enter()?;
        let content = state.file(from)?;
        state.change(Some((to.to_path_buf(), Node::File(content))), Some(from.to_path_buf()));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let state = &mut *self.enter()?;
        state.file(path)?;
        state.change(None, Some(path.to_path_buf()));
        Ok(())
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let state = &mut *self.enter()?;
        let above: Vec<_> = path.ancestors().map(Path::to_path_buf).collect();
        for dir in above.into_iter().rev().filter(|dir| !dir.as_os_str().is_empty()) {
            match state.names.get(&dir) {
                Some(Node::Dir) => {}
                Some(Node::File(_)) => return Err(io::ErrorKind::AlreadyExists.into()),
                None => {
                    state.names.insert(dir.clone(), Node::Dir);
                    state.durable_names.insert(dir, Node::Dir);
                }
            }
        }
        Ok(())
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        let state = &mut *self.enter()?;
        let below: Vec<_> = state.names.keys().filter(|p| p.starts_with(path)).cloned().collect();
        for path in below.into_iter().rev() {
            state.change(None, Some(path));
        }
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let state = self.enter_with_descriptor()?;
        if !matches!(state.names.get(dir), Some(Node::Dir)) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let entries = state.names.iter().filter(|(path, _)| path.parent() == Some(dir));
        Ok(entries
            .filter_map(|(path, node)| {
                Some(DirEntry {
                    name: path.file_name()?.to_str()?.to_owned(),
                    len: match node {
                        Node::Dir => 0,
                        Node::File(content) => content.lock().bytes.len() as u64,
                    },
                    is_dir: matches!(node, Node::Dir),
                })
            })
            .collect())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let state = &mut *self.enter_with_descriptor()?;
        state.sync()?;
        // A file system's journal commits in order, so earlier changes in other directories become durable, too.
        let last = state.unsynced.iter().rposition(|change| change.concerns(dir));
        for change in state.unsynced.drain(..last.map_or(0, |last| last + 1)) {
            change.apply(&mut state.durable_names);
        }
        Ok(())
    }

    fn volume_sync(&self, _dir: &Path) -> io::Result<Option<VolumeSync>> {
        let fs = self.clone();
        Ok(Some(Box::new(move || fs.sync_all())))
    }

    fn lock(&self, path: &Path) -> io::Result<Lock> {
        let state = &mut *self.enter()?;
        if !state.locks.insert(path.to_path_buf()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(LockGuard {
            fs: self.clone(),
            path: path.to_path_buf(),
            generation: state.generation,
        }))
    }

    fn volume_space(&self, _dir: &Path) -> io::Result<VolumeSpace> {
        let state = self.enter()?;
        Ok(VolumeSpace {
            free: state.capacity.saturating_sub(state.used()),
            size: state.capacity,
        })
    }
}

#[derive(Debug)]
struct LockGuard {
    fs: MemoryFs,
    path: PathBuf,
    generation: u64,
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        let state = &mut *self.fs.state.lock();
        if state.generation == self.generation {
            state.locks.remove(&self.path);
        }
    }
}
