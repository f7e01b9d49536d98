//! The node's metadata store: small tables of byte keys and values. Each write is atomic and durable.
//!
//! ```text
//!   write(changes) -> Ok   ==>   all changes are on disk;   Err or a crash   ==>   all or none
//! ```
//!
//! The metadata store is updated only at checkpoints. The write-ahead log covers the changes since the last checkpoint.
//!
//! The whole metadata store is verified when it is opened, and each row again when it is read: see `rows.rs`. A
//! separate small file, the anchor, counts the writes. This reveals a metadata store that is missing or outdated.

mod file;
mod rows;
#[cfg(test)]
mod tests;

pub use file::reset_anchor;

use crate::anchor::Anchor;
use crate::fs::{self, FileSystem};
use crate::threads;
use crate::version::DirectoryVersion;
use parking_lot::{Mutex, MutexGuard};
use redb::{Database, ReadableDatabase, ReadableTable, TableError};
use rows::definition;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The pause before an access to the metadata store is retried while the disk is full.
const FULL_WAIT: Duration = Duration::from_millis(500);

/// Why the node's local metadata store could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum MetaError {
    /// The file system or the store failed. `StorageFull` if the disk is full.
    #[error("metadata store: {0}")]
    Io(#[from] io::Error),
    /// The stored data is invalid.
    #[error("the metadata store is damaged: {0}")]
    Corrupt(String),
}

impl MetaError {
    /// The error for stored data that is invalid or can't be decoded.
    pub fn corrupt(e: impl std::fmt::Display) -> Self {
        Self::Corrupt(e.to_string())
    }
}

/// One change in a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub table: &'static str,
    pub key: Vec<u8>,
    /// New value; `None` deletes.
    pub value: Option<Vec<u8>>,
}

impl Change {
    /// Sets `key` to `value`.
    pub fn put(table: &'static str, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Self {
        Self {
            table,
            key: key.into(),
            value: Some(value.into()),
        }
    }

    /// Deletes `key`.
    pub fn delete(table: &'static str, key: impl Into<Vec<u8>>) -> Self {
        Self {
            table,
            key: key.into(),
            value: None,
        }
    }
}

impl From<redb::Error> for MetaError {
    fn from(error: redb::Error) -> Self {
        match error {
            redb::Error::Io(e) if e.kind() == io::ErrorKind::InvalidData => Self::Corrupt(e.to_string()),
            redb::Error::Io(e) => Self::Io(e),
            redb::Error::Corrupted(what) => Self::Corrupt(what),
            other => Self::Io(io::Error::other(other)),
        }
    }
}

impl From<MetaError> for io::Error {
    fn from(error: MetaError) -> Self {
        match error {
            MetaError::Io(inner) => inner,
            corrupt => io::Error::new(io::ErrorKind::InvalidData, corrupt),
        }
    }
}

macro_rules! from_redb {
    ($($error:ty),*) => {
        $(impl From<$error> for MetaError {
            fn from(error: $error) -> Self {
                redb::Error::from(error).into()
            }
        })*
    };
}

from_redb!(
    redb::DatabaseError,
    redb::TransactionError,
    redb::TableError,
    redb::StorageError,
    redb::CommitError
);

/// A key and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// The node's metadata store, a redb database. Share it behind an `Arc`.
#[derive(derive_more::Debug)]
#[debug("MetaStore({})", path.display())]
pub struct MetaStore {
    files: Arc<dyn FileSystem>,
    path: PathBuf,
    /// The open database. `None` after a write has met a full disk, because redb then refuses further use and must be
    /// reopened.
    ///
    /// The lock is held during every read and write. Otherwise, when one caller meets a full disk, a concurrent caller
    /// would get only a generic failure from redb, without the cause.
    db: Mutex<Option<Database>>,
    /// The small file that counts the writes to the metadata store, so that a missing or outdated database file is
    /// detected. Used only under the lock of `db`.
    anchor: Mutex<Anchor>,
    /// Whether this `MetaStore` was closed, so that its redb database must not be reopened. Used only under the lock of
    /// `db`.
    closed: AtomicBool,
    version: DirectoryVersion,
}

impl MetaStore {
    /// Verifies and opens the metadata store at `path`, or creates it if there never was one. Blocks on file I/O.
    ///
    /// # Errors
    /// [`MetaError::Corrupt`] if the file is damaged, missing although it once existed, or outdated. The file is then
    /// left as it is.
    pub fn open(files: Arc<dyn FileSystem>, path: &Path) -> Result<Self, MetaError> {
        let (db, anchor) = file::open(&files, path)?;
        Ok(Self {
            files,
            path: path.to_path_buf(),
            db: Mutex::new(Some(db)),
            anchor: Mutex::new(anchor),
            closed: AtomicBool::default(),
            version: DirectoryVersion::default(),
        })
    }

    /// The store version that is recorded in the data directory. It is made durable before each write to the metadata
    /// store.
    pub fn version(&self) -> &DirectoryVersion {
        &self.version
    }

    /// Closes the file now, although references to the store may live on. redb writes when it is closed, and those
    /// writes must not happen after another `MetaStore` has opened the file. Blocks.
    pub fn close(&self) {
        self.closed.store(true, Relaxed);
        self.db.lock().take();
    }

    fn lock(&self) -> io::Result<MutexGuard<'_, Option<Database>>> {
        let db = self.db.lock();
        if self.closed.load(Relaxed) {
            return Err(io::Error::other("it is closed"));
        }
        Ok(db)
    }

    /// Calls `act` with exclusive access to the database.
    fn with<T>(&self, act: impl FnOnce(&Database) -> Result<T, MetaError>) -> Result<T, MetaError> {
        let mut db = self.lock()?;
        let database = match db.take() {
            Some(database) => database,
            None => file::reopen(&*self.files, &self.path)?,
        };
        let done = act(&database);
        if !matches!(&done, Err(MetaError::Io(e)) if fs::is_full(e)) {
            *db = Some(database);
        }
        done
    }

    /// Verifies the database file as [`Self::open`] would. Also repairs the anchor, the file that counts the store's
    /// writes, if it is damaged. Blocks, and other calls wait.
    ///
    /// # Errors
    /// [`MetaError::Corrupt`] if the database file is damaged, missing or outdated.
    pub fn verify(&self) -> Result<(), MetaError> {
        let files = &self.files;
        let path = &self.path;
        let _db = self.lock()?;
        let mut anchor = self.anchor.lock();
        if !fs::exists(&**files, path)? {
            return Err(MetaError::corrupt("it is missing"));
        }
        rows::Summary::anchored(file::verify(files, path)?, anchor.point())?;
        Ok(anchor.restore(&**files, path)?)
    }

    /// Replaces a file that has failed [`Self::verify`] by a new file with the same rows. The rows come from redb's
    /// cache and from the open handle, which works even if the file was deleted. Blocks, and other calls wait.
    ///
    /// # Errors
    /// A row can't be read any more, or the new file can't be written. The old file then stays.
    pub fn rewrite(&self) -> Result<(), MetaError> {
        let files = &*self.files;
        let mut db = self.lock()?;
        let damaged = db.as_ref().ok_or_else(|| MetaError::corrupt("it is not open"))?;
        let draft = self.path.with_extension("draft");
        let copy = file::copy(files, damaged, &draft, self.anchor.lock().point());
        let copy = copy.inspect_err(|_| drop(files.remove(&draft)))?;
        files.rename(&draft, &self.path)?;
        let damaged = db.replace(copy);
        // Close the damaged database, and ignore a panic: redb reads its pages on closing, and may panic if they are
        // damaged.
        let _ = catch_unwind(AssertUnwindSafe(|| drop(damaged)));
        // Make the rename of the new database file durable. If that fails, close the `MetaStore`: a crash could bring
        // back the old file, and so lose all later writes.
        let sync = || files.sync_dir(self.path.parent().unwrap_or_else(|| Path::new(".")));
        let synced = fs::wait_for_descriptor("a rewritten checkpoint", || self.closed.load(Relaxed), sync);
        Ok(synced.inspect_err(|_| self.closed.store(true, Relaxed))?)
    }

    /// The value of `key`. Waits for a write in progress.
    pub fn get(&self, table: &'static str, key: &[u8]) -> Result<Option<Vec<u8>>, MetaError> {
        self.with(|db| {
            let read = db.begin_read()?;
            let rows = match read.open_table(definition(table)) {
                Err(TableError::TableDoesNotExist(_)) => return Ok(None),
                rows => rows?,
            };
            let stored = rows.get(key)?;
            let value = stored.as_ref().map(|stored| rows::verify(table, key, stored.value()));
            Ok(value.transpose()?.map(<[u8]>::to_vec))
        })
    }

    /// All pairs whose key starts with `prefix`, in key order, as one snapshot. Waits for a write in progress.
    pub fn scan(&self, table: &'static str, prefix: &[u8]) -> Result<Vec<Pair>, MetaError> {
        self.with(|db| {
            let read = db.begin_read()?;
            let rows = match read.open_table(definition(table)) {
                Err(TableError::TableDoesNotExist(_)) => return Ok(Vec::new()),
                rows => rows?,
            };
            let mut pairs = Vec::new();
            for row in rows.range(prefix..)? {
                let (key, value) = row?;
                if !key.value().starts_with(prefix) {
                    break;
                }
                let value = rows::verify(table, key.value(), value.value())?;
                pairs.push((key.value().to_vec(), value.to_vec()));
            }
            Ok(pairs)
        })
    }

    /// Like [`MetaStore::write`], but waits while the disk is full or no file descriptor is free, until `stop` is
    /// cancelled. `what` says whose data is being written, for the warning that is logged about the wait.
    pub fn write_when_space(
        &self,
        changes: Vec<Change>,
        stop: &CancellationToken,
        what: &dyn std::fmt::Display,
    ) -> io::Result<()> {
        self.when_space(stop, what, || self.write(changes.clone()))
    }

    /// Like [`MetaStore::scan`], but waits while the disk is full, until `stop` is cancelled. Even a scan may need
    /// space, because reopening the store may write.
    pub fn scan_when_space(
        &self,
        table: &'static str,
        prefix: &[u8],
        stop: &CancellationToken,
        what: &dyn std::fmt::Display,
    ) -> io::Result<Vec<Pair>> {
        self.when_space(stop, what, || self.scan(table, prefix))
    }

    fn when_space<T>(
        &self,
        stop: &CancellationToken,
        what: &dyn std::fmt::Display,
        act: impl Fn() -> Result<T, MetaError>,
    ) -> io::Result<T> {
        loop {
            match fs::wait_for_descriptor("a checkpoint", || stop.is_cancelled(), || Ok(act()?)) {
                Err(e) if fs::is_full(&e) && !stop.is_cancelled() => {
                    tracing::warn!("the disk is full: a checkpoint of {what} waits for space");
                    threads::sleep(FULL_WAIT);
                }
                done => return done,
            }
        }
    }

    /// Applies all changes in order, or none. They are durable when this returns. Blocks on syncs. An error is fatal
    /// for the node's writes, except for `StorageFull` and a lack of file descriptors: nothing was applied, and a later
    /// write may succeed.
    pub fn write(&self, changes: Vec<Change>) -> Result<(), MetaError> {
        if changes.is_empty() {
            return Ok(());
        }
        self.with(|db| {
            self.version.persist()?;
            let mut anchor = self.anchor.lock();
            let writes = rows::apply(db, changes, anchor.point())?;
            // The changes are already durable, so an error in updating the anchor (the file that counts the writes)
            // must not be returned as `StorageFull`. That kind would tell the caller that nothing was applied.
            Ok(anchor.advance(writes, 0).map_err(io::Error::other)?)
        })
    }
}
