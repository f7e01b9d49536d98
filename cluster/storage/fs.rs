//! The file-system abstraction: the only code that touches files.
//!
//! ```text
//!   wal, meta, partition logs ---> FileSystem ---> Disk      (std + libc)
//!                                             |--> Overlay   (keeps all changes in memory)
//!                                             \--> MemoryFs  (feature `testing`: faults, crashes)
//! ```
//!
//! All calls block. After a crash, the following survives:
//!
//! * bytes and length of a file: as of its last successful `sync_data`; of later changes any part, in any order;
//! * a write over existing bytes within one sector of 512 bytes: all of it or nothing;
//! * names (create, rename, remove): as of the last `sync_dir` of their directory; of later changes any prefix.
//!
//! A [`VolumeSync`] syncs all files and directories. After an error of any sync, earlier writes may be lost even though
//! they can still be read. Callers then stop writing for good and never retry the sync.

mod descriptors;
mod disk;
#[cfg(any(test, feature = "testing"))]
mod memory;
mod overlay;
mod pages;
#[cfg(test)]
mod tests;
mod write_timer;

pub use descriptors::DescriptorBudget;
pub use disk::{Disk, create_private_dir};
#[cfg(any(test, feature = "testing"))]
pub use memory::MemoryFs;
pub use overlay::Overlay;
pub use pages::{PAGE, Pages};
pub use write_timer::WriteTimer;

use std::fmt::Debug;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The pause before a call that found no free file descriptor is repeated.
const DESCRIPTOR_WAIT: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirEntry {
    /// Name within the directory. Names that are not UTF-8 don't belong to the store and are left out.
    pub name: String,
    /// Length in bytes; 0 for a directory.
    pub len: u64,
    pub is_dir: bool,
}

/// An exclusive lock on a directory, held until dropped.
pub type Lock = Box<dyn Debug + Send + Sync>;

/// A function that makes the bytes, lengths and names of all files on a volume durable (syncfs), even files of other
/// programs. An error may concern any of these files. For many files this is cheaper than a sync of each, because the
/// file system's journal commits only once.
pub type VolumeSync = Box<dyn Fn() -> io::Result<()> + Send + Sync>;

/// The space of a volume, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeSpace {
    /// The bytes that are available to this process.
    pub free: u64,
    /// The used and the available bytes together. Blocks that are reserved for root are left out, as in the
    /// percentage that `df` shows.
    pub size: u64,
}

/// Operations on directories, file names and disk space. All parts of a node share one instance, as
/// `Arc<dyn FileSystem>`.
pub trait FileSystem: Debug + Send + Sync + 'static {
    /// Creates an empty file for reading and writing. `AlreadyExists` if the name is taken.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Opens an existing file for reading and writing. `NotFound` if there is none.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Renames a file atomically, replacing an existing one.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file's name. Open handles keep working.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Creates a directory and its missing parents, durably.
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory with all its contents. `Ok` if there is none.
    fn remove_dir(&self, path: &Path) -> io::Result<()>;

    /// The entries of a directory, in no particular order.
    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>>;

    /// Makes the names in a directory durable. Must be called after create, rename and remove.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Locks a directory for this process, by locking the file at `path` in it. `WouldBlock` while another process
    /// holds the lock.
    fn lock(&self, path: &Path) -> io::Result<Lock>;

    /// Returns a function that syncs the whole volume of `dir`. Get the function before the first write, so that it
    /// reports all errors. `None` if the system can't sync a volume reliably: the caller must then sync each file.
    fn volume_sync(&self, dir: &Path) -> io::Result<Option<VolumeSync>> {
        let _ = dir;
        Ok(None)
    }

    /// The free and the total space of the volume that holds `dir`.
    fn volume_space(&self, dir: &Path) -> io::Result<VolumeSpace>;
}

/// An open file. Every call takes an offset, so threads can share a handle.
pub trait File: Debug + Send + Sync + 'static {
    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;

    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Reads up to `buf.len()` bytes. May read fewer, and reads 0 beyond the end of the file.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes a prefix of `bufs` at `offset`, and returns the number of bytes written. That number is 0 only if `bufs`
    /// is empty.
    fn write_vectored_at(&self, bufs: &[IoSlice<'_>], offset: u64) -> io::Result<usize>;

    /// Makes bytes and length durable (fdatasync).
    fn sync_data(&self) -> io::Result<()>;

    /// Truncates or extends (with zeros) the file to `len` bytes.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Allocates disk blocks for `offset .. offset + len`, extending the file. `StorageFull` if there is no space.
    fn preallocate(&self, offset: u64, len: u64) -> io::Result<()>;

    /// Bytes that the file takes on the disk: holes don't count.
    fn allocated(&self) -> io::Result<u64>;

    /// Frees the disk space of the bytes `offset .. offset + len`, which must be whole pages. They then read as zeros.
    /// `Unsupported` if the file system can't punch holes.
    fn punch_hole(&self, offset: u64, len: u64) -> io::Result<()> {
        let _ = (offset, len);
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Hints to start writing back dirty pages of `offset .. offset + len`. Guarantees nothing.
    fn write_back(&self, offset: u64, len: u64) {
        let _ = (offset, len);
    }

    /// Waits until the write-back of `offset .. offset + len` has ended. Makes nothing durable.
    ///
    /// # Errors
    /// An earlier write to the file is lost. Treat this like a failed sync, because no later sync reports it again.
    fn wait_for_write_back(&self, offset: u64, len: u64) -> io::Result<()> {
        let _ = (offset, len);
        Ok(())
    }

    /// Whether the bytes `offset .. offset + len` can probably be read without waiting for the disk. Checks only the
    /// last byte.
    fn is_cached(&self, offset: u64, len: u64) -> bool {
        let _ = (offset, len);
        true
    }

    /// Fills `buf` from the page cache. Returns `false` if the read would wait for the disk. `UnexpectedEof` if the
    /// file ends before `buf` is full.
    fn read_cached_at(&self, buf: &mut [u8], offset: u64) -> io::Result<bool> {
        self.read_exact_at(buf, offset).map(|()| true)
    }

    /// Starts reading bytes into the page cache. Does not wait for them, but may wait for the disk's queue. Guarantees
    /// nothing.
    fn prefetch(&self, offset: u64, len: u64) {
        let _ = (offset, len);
    }

    /// Like [`Self::prefetch`], but waits for the bytes.
    fn preload(&self, offset: u64, len: u64) {
        let _ = (offset, len);
    }

    /// Hints to turn off the kernel's read-ahead for this file handle.
    fn disable_read_ahead(&self) {}

    /// Fills `buf` with the bytes at `offset`. `UnexpectedEof` if the file ends before `buf` is full.
    fn read_exact_at(&self, mut buf: &mut [u8], mut offset: u64) -> io::Result<()> {
        while !buf.is_empty() {
            match self.read_at(buf, offset)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                n => {
                    buf = &mut buf[n..];
                    offset += n as u64;
                }
            }
        }
        Ok(())
    }

    /// Writes all of `buf`.
    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_vectored_at(&mut [IoSlice::new(buf)], offset)
    }

    /// Writes whole pages at a multiple of [`PAGE`], with direct I/O if the system supports it. For data that is rarely
    /// read back. Like any other write, it is not durable before a sync. After an error any part may have been written.
    fn write_pages_at(&self, pages: &Pages, offset: u64) -> io::Result<()> {
        self.write_all_at(pages, offset)
    }

    /// Writes all of `bufs`, with as few system calls as possible. After an error any part may have been written.
    fn write_all_vectored_at(&self, mut bufs: &mut [IoSlice<'_>], mut offset: u64) -> io::Result<()> {
        IoSlice::advance_slices(&mut bufs, 0);
        while !bufs.is_empty() {
            match self.write_vectored_at(bufs, offset)? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                n => {
                    IoSlice::advance_slices(&mut bufs, n);
                    offset += n as u64;
                }
            }
        }
        Ok(())
    }
}

/// Whether an error means that the disk or the quota is full.
pub fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge
    )
}

/// Whether a file could not be opened for lack of a descriptor. Unlike other shortages, this never comes from a sync.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

/// Repeats `call` until it finds a free file descriptor, or until `is_stopping` holds. Blocks. `what` names the caller
/// in the log. A failed sync is never repeated, because a sync needs no new descriptor.
pub fn wait_for_descriptor<T>(
    what: &str,
    is_stopping: impl Fn() -> bool,
    call: impl Fn() -> io::Result<T>,
) -> io::Result<T> {
    let mut done = call();
    if done.as_ref().is_err_and(is_out_of_descriptors) {
        tracing::warn!("{what} waits for a free file descriptor");
    }
    while done.as_ref().is_err_and(is_out_of_descriptors) && !is_stopping() {
        crate::threads::sleep(DESCRIPTOR_WAIT);
        done = call();
    }
    done
}

/// Whether an error means that the process or the system is short of file descriptors or memory. Such an error says
/// nothing about the file, so it must never count as damage.
pub fn is_shortage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::OutOfMemory
        || matches!(
            error.raw_os_error(),
            Some(libc::EMFILE | libc::ENFILE | libc::ENOBUFS | libc::EAGAIN)
        )
}

/// Replaces a small file atomically: after a crash either the old or the new content is there.
pub fn replace(fs: &dyn FileSystem, path: &Path, content: &[u8]) -> io::Result<()> {
    let dir = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let mut name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?.to_owned();
    name.push(".tmp");
    let draft = dir.join(name);
    remove_if_exists(fs, &draft)?;
    let file = fs.create(&draft)?;
    // If the write fails, remove the incomplete temporary file. The disk may be full, and need that space.
    file.write_all_at(content, 0).inspect_err(|_| drop(fs.remove(&draft)))?;
    file.sync_data()?;
    fs.rename(&draft, path)?;
    fs.sync_dir(dir)
}

/// Whether a file or a directory exists.
pub fn exists(fs: &dyn FileSystem, path: &Path) -> io::Result<bool> {
    let entries = fs.list(path.parent().ok_or(io::ErrorKind::InvalidInput)?)?;
    Ok(entries
        .iter()
        .any(|entry| path.file_name() == Some(entry.name.as_ref())))
}

/// Removes a file, if it exists.
pub fn remove_if_exists(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    match fs.remove(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Reads a whole file. `InvalidData` if it is longer than `limit` bytes.
pub fn read(fs: &dyn FileSystem, path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let file = fs.open(path)?;
    let len = file.len()?;
    if len > limit {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!(
                "{} has {len} bytes, which is more than the limit of {limit}",
                path.display()
            ),
        ));
    }
    let mut content = vec![0; len as usize];
    file.read_exact_at(&mut content, 0)?;
    Ok(content)
}
