//! The real file system.

use super::descriptors::OpenFileGuard;
use super::{DirEntry, File, FileSystem, Lock, VolumeSpace};
#[cfg(target_os = "linux")]
use super::{Pages, VolumeSync};
use rustix::io::retry_on_intr;
use std::fs;
use std::io::{self, IoSlice};
#[cfg(target_os = "linux")]
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
#[cfg(target_os = "linux")]
use std::sync::OnceLock;

/// Most buffers per `pwritev` (`IOV_MAX` on Linux).
const MAX_SLICES: usize = 1024;

/// Creates a missing directory for this user alone. Its group keeps access if the parent passes a group on to new
/// files, by its setgid bit or a default ACL. An existing directory stays as it is.
///
/// # Errors
/// The directory or one of its missing ancestors can't be created.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    const SETGID: u32 = 0o2000;
    if path.exists() {
        return Ok(());
    }
    let path = std::path::absolute(path)?;
    let parent = path.parent().unwrap_or(&path);
    Disk.create_dir(parent)?;
    let has_acl = rustix::fs::getxattr(parent, "system.posix_acl_default", &mut [0u8; 0]).is_ok();
    let is_shared = has_acl || fs::metadata(parent)?.mode() & SETGID != 0;
    let mode = if is_shared { 0o770 } else { 0o700 };
    fs::DirBuilder::new().recursive(true).mode(mode).create(&path)?;
    Disk.sync_dir(parent)
}

/// Linux shortens a prefetch to the device's largest request or to the read-ahead size, whichever is more. So the call
/// is repeated in steps of the default read-ahead size.
#[cfg(target_os = "linux")]
const PREFETCH_STEP: usize = 128 << 10;

/// Files of the operating system.
#[derive(Clone, Copy, Debug, Default)]
pub struct Disk;

#[derive(Debug)]
struct DiskFile {
    file: fs::File,
    _counted: OpenFileGuard,
    /// The same file, opened for direct I/O. `None` if the file system does not support that.
    #[cfg(target_os = "linux")]
    direct: OnceLock<Option<fs::File>>,
}

impl DiskFile {
    fn shared(file: fs::File) -> Arc<dyn File> {
        Arc::new(Self {
            file,
            _counted: OpenFileGuard::new(),
            #[cfg(target_os = "linux")]
            direct: OnceLock::new(),
        })
    }

    /// Returns the file opened for direct I/O, and opens it on first use. It is reopened through its descriptor,
    /// because its name may belong to another file by now.
    #[cfg(target_os = "linux")]
    fn direct(&self) -> Option<&fs::File> {
        use std::os::unix::fs::OpenOptionsExt;
        let open = || {
            let again = format!("/proc/self/fd/{}", self.file.as_raw_fd());
            let mut options = fs::OpenOptions::new();
            options.write(true).custom_flags(libc::O_DIRECT).open(again).ok()
        };
        self.direct.get_or_init(open).as_ref()
    }

    #[cfg(target_os = "linux")]
    #[allow(unsafe_code)]
    fn sync_range(&self, offset: u64, len: u64, flags: libc::c_uint) -> io::Result<()> {
        // SAFETY: a plain call on an open descriptor.
        match unsafe { libc::sync_file_range(self.file.as_raw_fd(), offset.cast_signed(), len.cast_signed(), flags) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

impl FileSystem for Disk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = fs::OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .open(path)?;
        Ok(DiskFile::shared(file))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = fs::OpenOptions::new().read(true).write(true).open(path)?;
        Ok(DiskFile::shared(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let missing: Vec<PathBuf> = path
            .ancestors()
            .take_while(|p| !p.as_os_str().is_empty() && !p.exists())
            .map(Path::to_path_buf)
            .collect();
        fs::create_dir_all(path)?;
        for dir in missing {
            match dir.parent() {
                Some(parent) if !parent.as_os_str().is_empty() => self.sync_dir(parent)?,
                _ => self.sync_dir(Path::new("."))?,
            }
        }
        Ok(())
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        match fs::remove_dir_all(path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            done => done,
        }
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else {
                continue;
            };
            let meta = match entry.metadata() {
                Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
                meta => meta?,
            };
            let is_dir = meta.is_dir();
            let len = if is_dir { 0 } else { meta.len() };
            entries.push(DirEntry { name, len, is_dir });
        }
        Ok(entries)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        fs::File::open(dir)?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Lock> {
        let file = fs::OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(file)),
            Err(fs::TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(fs::TryLockError::Error(e)) => Err(e),
        }
    }

    #[cfg(target_os = "linux")]
    fn volume_sync(&self, dir: &Path) -> io::Result<Option<VolumeSync>> {
        if !syncfs_reports_errors() {
            return Ok(None);
        }
        let dir = fs::File::open(dir)?;
        // Use `syncfs` only on ext4. Only there do we know that it also flushes the device's cache, and only there have
        // we measured its speed.
        if rustix::fs::fstatfs(&dir)?.f_type != libc::EXT4_SUPER_MAGIC {
            return Ok(None);
        }
        Ok(Some(Box::new(move || Ok(rustix::fs::syncfs(&dir)?))))
    }

    fn volume_space(&self, dir: &Path) -> io::Result<VolumeSpace> {
        let stat = rustix::fs::statvfs(dir)?;
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
        Ok(VolumeSpace {
            free: bytes(stat.f_bavail),
            size: bytes(stat.f_blocks.saturating_sub(stat.f_bfree).saturating_add(stat.f_bavail)),
        })
    }
}

impl File for DiskFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        loop {
            match self.file.read_at(buf, offset) {
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                done => return done,
            }
        }
    }

    fn write_vectored_at(&self, bufs: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        let bufs = &bufs[..bufs.len().min(MAX_SLICES)];
        Ok(retry_on_intr(|| rustix::io::pwritev(&self.file, bufs, offset))?)
    }

    #[cfg(target_os = "linux")]
    fn write_pages_at(&self, pages: &Pages, offset: u64) -> io::Result<()> {
        if let Some(direct) = self.direct() {
            match direct.write_all_at(pages, offset) {
                // On `EINVAL`, falls back to a buffered write. Some file systems reject direct I/O only at the first
                // write, and a disk's blocks may be larger than a page.
                Err(e) if e.raw_os_error() == Some(libc::EINVAL) => {}
                done => return done,
            }
        }
        self.write_all_at(pages, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        // On macOS this is `F_FULLFSYNC`. A plain `fsync` would leave the data in the drive's cache there.
        self.file.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    #[cfg(target_os = "linux")]
    #[allow(unsafe_code)]
    fn preallocate(&self, offset: u64, len: u64) -> io::Result<()> {
        let offset_and_len = libc::off_t::try_from(offset).ok().zip(len.try_into().ok());
        let (offset, len) = offset_and_len.ok_or(io::ErrorKind::InvalidInput)?;
        // Unlike the system call `fallocate`, `posix_fallocate` writes the blocks if the file system can't reserve
        // them.
        // SAFETY: a plain call on an open descriptor.
        let allocate = || match unsafe { libc::posix_fallocate(self.file.as_raw_fd(), offset, len) } {
            0 => Ok(()),
            code => Err(rustix::io::Errno::from_raw_os_error(code)),
        };
        Ok(retry_on_intr(allocate)?)
    }

    #[cfg(not(target_os = "linux"))]
    fn preallocate(&self, offset: u64, len: u64) -> io::Result<()> {
        let end = offset.saturating_add(len);
        if end > self.len()? { self.set_len(end) } else { Ok(()) }
    }

    fn allocated(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.blocks() * 512)
    }

    #[cfg(target_os = "linux")]
    fn punch_hole(&self, offset: u64, len: u64) -> io::Result<()> {
        let mode = rustix::fs::FallocateFlags::PUNCH_HOLE | rustix::fs::FallocateFlags::KEEP_SIZE;
        match rustix::fs::fallocate(&self.file, mode, offset, len) {
            Err(rustix::io::Errno::OPNOTSUPP) => Err(io::ErrorKind::Unsupported.into()),
            punched => Ok(punched?),
        }
    }

    #[cfg(target_os = "linux")]
    fn write_back(&self, offset: u64, len: u64) {
        // An error only means that the hint was not taken.
        let _ = self.sync_range(offset, len, libc::SYNC_FILE_RANGE_WRITE);
    }

    #[cfg(target_os = "linux")]
    fn wait_for_write_back(&self, offset: u64, len: u64) -> io::Result<()> {
        match self.sync_range(offset, len, libc::SYNC_FILE_RANGE_WAIT_AFTER) {
            // Some sandboxes and file systems lack or forbid the call.
            Err(e) if matches!(e.raw_os_error(), Some(libc::ENOSYS | libc::EPERM | libc::EOPNOTSUPP)) => Ok(()),
            done => done,
        }
    }

    #[cfg(target_os = "linux")]
    fn is_cached(&self, offset: u64, len: u64) -> bool {
        use rustix::io::{Errno, ReadWriteFlags, preadv2};
        let last = offset.saturating_add(len.max(1)) - 1;
        let byte = &mut [0];
        // Only `EAGAIN` means that the byte is not cached. Any other error means that the file system can't tell.
        preadv2(
            &self.file,
            &mut [io::IoSliceMut::new(byte)],
            last,
            ReadWriteFlags::NOWAIT,
        ) != Err(Errno::AGAIN)
    }

    #[cfg(target_os = "linux")]
    fn read_cached_at(&self, mut buf: &mut [u8], mut offset: u64) -> io::Result<bool> {
        use rustix::io::{Errno, ReadWriteFlags, preadv2};
        while !buf.is_empty() {
            let bufs = &mut [io::IoSliceMut::new(buf)];
            match preadv2(&self.file, bufs, offset, ReadWriteFlags::NOWAIT) {
                Err(Errno::AGAIN) => return Ok(false),
                Ok(n @ 1..) => (buf, offset) = (&mut buf[n..], offset + n as u64),
                // Fall back to a plain read, because the file system may not support `NOWAIT` reads. If the error is
                // real, the plain read reports it.
                Ok(0) | Err(_) => break,
            }
        }
        self.read_exact_at(buf, offset).map(|()| true)
    }

    #[cfg(target_os = "linux")]
    fn prefetch(&self, offset: u64, len: u64) {
        let end = offset.saturating_add(len);
        for at in (offset..end).step_by(PREFETCH_STEP) {
            let rest = std::num::NonZeroU64::new(end - at);
            let _ = rustix::fs::fadvise(&self.file, at, rest, rustix::fs::Advice::WillNeed);
        }
    }

    #[cfg(target_os = "linux")]
    fn preload(&self, offset: u64, len: u64) {
        self.prefetch(offset, len);
        // Wait for both ends. The last page alone proves little, because `is_cached` may have requested it earlier.
        let _ = self.read_at(&mut [0], offset);
        let _ = self.read_at(&mut [0], offset.saturating_add(len.max(1)) - 1);
    }

    #[cfg(target_os = "linux")]
    fn disable_read_ahead(&self) {
        let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::Random);
    }
}

/// Whether `syncfs` reports earlier write-back errors: Linux 5.8 and later.
#[cfg(target_os = "linux")]
#[allow(unsafe_code)]
fn syncfs_reports_errors() -> bool {
    // The version comes from `uname`, because a confined service can't read it from /proc/sys.
    // SAFETY: zeros are a valid `utsname`. Its fields end with a zero byte, whether `uname` fills them or fails.
    let release = unsafe {
        let mut names: libc::utsname = std::mem::zeroed();
        libc::uname(&raw mut names);
        std::ffi::CStr::from_ptr(names.release.as_ptr())
            .to_string_lossy()
            .into_owned()
    };
    let mut numbers = release.trim().split(['.', '-']).map_while(|n| n.parse::<u32>().ok());
    match (numbers.next(), numbers.next()) {
        (Some(major), Some(minor)) => (major, minor) >= (5, 8),
        _ => false,
    }
}
