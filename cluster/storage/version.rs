//! The store version: the single version number for all data formats that members store and send each other.
//!
//! A build reads everything that the previous release wrote. It writes a new format only once the store version allows
//! it. The catalog decides when the version rises. docs/internals/formats.md explains the rule.

use crate::machine::NewerVersion;
use parking_lot::Mutex;
use std::fmt::Display;
use std::io;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

/// The store version of the first release.
pub const FIRST_STORE_VERSION: u32 = 1;

/// The newest store version that this build supports. It supports all lower ones, too.
pub const SUPPORTED_STORE_VERSION: u32 = 4;

/// Checks the store version of `what`, such as a file or a snapshot.
///
/// # Errors
/// This build does not support `version`.
pub fn check_supported(what: impl Display, version: u32) -> Result<(), NewerVersion> {
    if version > SUPPORTED_STORE_VERSION {
        return Err(NewerVersion(format!(
            "{what} has store version {version}, but this build supports only up to {SUPPORTED_STORE_VERSION}"
        )));
    }
    Ok(())
}

/// Writes a store version durably to the data directory's node file, which a build checks before it reads any other
/// data.
type VersionWriter = Box<dyn Fn(u32) -> io::Result<()> + Send>;

/// The store version that a build must support to open this node's data directory.
///
/// The version in the node's catalog can't serve for this, because a data range may apply a command of a new version
/// before the catalog catches up. An older build that opened the directory would then silently drop the new fields of
/// that range's state. So this version is written to disk before each checkpoint.
pub struct DirectoryVersion {
    required: AtomicU32,
    /// The version that is on disk. It changes only under the lock of `writer`.
    written: AtomicU32,
    writer: Mutex<VersionWriter>,
}

impl Default for DirectoryVersion {
    fn default() -> Self {
        Self {
            required: FIRST_STORE_VERSION.into(),
            written: FIRST_STORE_VERSION.into(),
            writer: Mutex::new(Box::new(|_| Ok(()))),
        }
    }
}

impl DirectoryVersion {
    /// Sets the version that the data directory has on disk, and the function that writes a new version. Call this
    /// before any range starts.
    pub fn attach(&self, written: u32, write: impl Fn(u32) -> io::Result<()> + Send + 'static) {
        let mut writer = self.writer.lock();
        *writer = Box::new(write);
        self.written.store(written, SeqCst);
        self.require(written);
    }

    /// The highest store version that any of this node's data requires. It may not be on disk yet.
    pub fn get(&self) -> u32 {
        self.required.load(SeqCst)
    }

    /// Notes that this node now holds data that needs store version `version`. Only updates memory: `persist` writes
    /// the version to disk.
    pub fn require(&self, version: u32) {
        if version > self.get() {
            self.required.fetch_max(version, SeqCst);
        }
    }

    /// Writes the required store version durably to the data directory, if it is higher than the version on disk.
    /// Blocks on file I/O.
    ///
    /// # Errors
    /// The version can't be written to disk. The call may be repeated.
    pub fn persist(&self) -> io::Result<()> {
        if self.get() > self.written.load(SeqCst) {
            self.rewrite()?;
        }
        Ok(())
    }

    /// Like [`Self::persist`], but writes the store version even if it has not risen. This repairs a damaged version
    /// file.
    pub fn rewrite(&self) -> io::Result<()> {
        let write = self.writer.lock();
        let version = self.get();
        write(version)?;
        self.written.store(version, SeqCst);
        Ok(())
    }
}
