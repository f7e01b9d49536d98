//! Cache of open files. Files are opened on demand. When the cache is full, all of them are closed.

use super::format::{CompactionMarks, FILE_HEADER, FileId};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use storage::fs::{DescriptorBudget, DirEntry, File, FileSystem, VolumeSpace, VolumeSync, is_out_of_descriptors};

/// The cache may keep this many files even while unsent responses hold all descriptors that are meant for files.
const MIN_CACHED_FILES: usize = 16;

/// The files in the directory of all partition logs, with a cache of their open handles.
pub(super) struct FileCache {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    open: Mutex<HashMap<FileId, Arc<dyn File>>>,
    limit: usize,
    volume_sync: Option<VolumeSync>,
    /// Whether files were created since the last sync of the directory.
    named: AtomicBool,
}

impl FileCache {
    /// Creates the directory if it is missing. Caches at most `limit` open files; files held by readers don't count.
    pub fn new(fs: Arc<dyn FileSystem>, dir: PathBuf, limit: usize) -> io::Result<Self> {
        fs.create_dir(&dir)
            .map_err(|error| io::Error::new(error.kind(), format!("can't create {}: {error}", dir.display())))?;
        Ok(Self {
            volume_sync: fs.volume_sync(&dir)?,
            fs,
            dir,
            open: Mutex::default(),
            limit: limit.max(4),
            named: AtomicBool::new(false),
        })
    }

    pub fn list(&self) -> io::Result<Vec<DirEntry>> {
        self.fs.list(&self.dir)
    }

    pub fn volume_space(&self) -> io::Result<VolumeSpace> {
        self.fs.volume_space(&self.dir)
    }

    pub fn path(&self, id: FileId) -> PathBuf {
        self.dir.join(id.name())
    }

    /// Returns a file if it is already open. Never touches the disk.
    pub fn opened(&self, id: FileId) -> Option<Arc<dyn File>> {
        self.open.lock().get(&id).cloned()
    }

    /// Opens an existing file. `InvalidData` if its header is wrong.
    pub fn open(&self, id: FileId) -> io::Result<Arc<dyn File>> {
        if let Some(file) = self.opened(id) {
            return Ok(file);
        }
        let file = self.open_again(id)?;
        self.keep(id, &file);
        Ok(file)
    }

    /// Opens a file by its name and checks its header. It opens the file anew even if the cache already has it open.
    pub fn open_again(&self, id: FileId) -> io::Result<Arc<dyn File>> {
        let path = self.path(id);
        let file = self.with_descriptor(|| self.fs.open(&path))?;
        let mut head = [0; FILE_HEADER as usize];
        file.read_exact_at(&mut head, 0)?;
        id.check_header(&head)
            .map_err(|why| io::Error::new(io::ErrorKind::InvalidData, format!("{}: {why}", path.display())))?;
        Ok(file)
    }

    /// Creates a file with its header, or overwrites one left by an earlier attempt.
    pub fn create(&self, id: FileId) -> io::Result<Arc<dyn File>> {
        let path = self.path(id);
        let file = match self.with_descriptor(|| self.fs.create(&path)) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {
                let file = self.with_descriptor(|| self.fs.open(&path))?;
                file.set_len(0)?;
                file
            }
            // The log directory was removed while the node was running, so create it again.
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                self.fs.create_dir(&self.dir)?;
                self.fs.create(&path)?
            }
            made => made?,
        };
        self.named.store(true, Ordering::Release);
        file.write_all_at(&id.header(CompactionMarks::default()), 0)?;
        self.keep(id, &file);
        Ok(file)
    }

    /// Deletes a file. A missing file is no error.
    pub fn remove(&self, id: FileId) -> io::Result<()> {
        self.open.lock().remove(&id);
        match self.fs.remove(&self.path(id)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            done => done,
        }
    }

    /// Truncates a file to `len` bytes, without checking its header.
    pub fn cut(&self, id: FileId, len: u64) -> io::Result<()> {
        self.with_descriptor(|| self.fs.open(&self.path(id)))?.set_len(len)
    }

    /// Renames a file. The rename is durable after [`Self::sync_dir`].
    pub fn rename(&self, from: FileId, to: FileId) -> io::Result<()> {
        self.open.lock().remove(&from);
        self.fs.rename(&self.path(from), &self.path(to))
    }

    pub fn sync_dir(&self) -> io::Result<()> {
        self.with_descriptor(|| self.fs.sync_dir(&self.dir))
    }

    /// Syncs the directory if files were created.
    pub fn sync_dir_if_changed(&self) -> io::Result<()> {
        if self.named.swap(false, Ordering::AcqRel) {
            self.sync_dir()
                .inspect_err(|_| self.named.store(true, Ordering::Release))?;
        }
        Ok(())
    }

    /// Syncs the whole file system if the system can do that; else returns `false`.
    pub fn sync_volume(&self) -> io::Result<bool> {
        let Some(sync) = &self.volume_sync else {
            return Ok(false);
        };
        self.named.store(false, Ordering::Release);
        sync()?;
        Ok(true)
    }

    /// Runs `call`, which opens a file. If the process has no file descriptor left, clears the cache and retries once.
    fn with_descriptor<T>(&self, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
        match call() {
            Err(e) if is_out_of_descriptors(&e) => {
                self.open.lock().clear();
                call()
            }
            done => done,
        }
    }

    fn keep(&self, id: FileId, file: &Arc<dyn File>) {
        let mut open = self.open.lock();
        let must_shrink = open.len() >= MIN_CACHED_FILES && DescriptorBudget::get().are_files_exhausted();
        if open.len() >= self.limit || must_shrink {
            open.clear();
        }
        open.insert(id, file.clone());
    }
}
