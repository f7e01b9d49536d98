//! A file system on a loop device. Like a cloud's volume, the device has no volatile cache, and takes at most 256 KiB
//! in one request.

use crate::storage::damage::store::files;
use harness::install::run;
use harness::process::Process;
use harness::program::{piped, try_piped};
use harness::wait::eventually;
use std::cell::Cell;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::{NamedTempFile, TempDir};

/// The image is sparse. At this size, ext4 has 786,432 inodes.
const IMAGE_BYTES: u64 = 12 << 30;
const QUEUE_SETTINGS: [(&str, &str); 2] = [("write_cache", "write through"), ("max_sectors_kb", "256")];

#[derive(Clone, Copy, Debug)]
pub enum FileSystem {
    Ext4,
    Xfs,
}

pub const FILE_SYSTEMS: [FileSystem; 2] = [FileSystem::Ext4, FileSystem::Xfs];

/// What a device has completed so far.
pub struct DeviceCounters {
    pub reads: u64,
    pub read_bytes: u64,
    pub writes: u64,
}

/// Only the thread that creates a volume sees its files, with the threads and processes that it starts afterwards.
pub struct Volume {
    mount_point: TempDir,
    device: PathBuf,
    /// The kernel frees the device and its image once this is closed and the file system is unmounted.
    _handle: File,
    /// A loop device keeps its settings for its next user, so they must be restored.
    original_settings: Vec<(PathBuf, String)>,
}

impl Volume {
    pub fn new(file_system: FileSystem) -> Self {
        enter_mount_namespace();
        let image = NamedTempFile::new().expect("a temporary file");
        image.as_file().set_len(IMAGE_BYTES).expect("a sparse image");
        let options = ["--find", "--show", "--direct-io=on"];
        let printed = piped(Command::new("losetup").args(options).arg(image.path()), &[]);
        let device = PathBuf::from(String::from_utf8_lossy(&printed).trim());
        let handle = File::open(&device);
        run(Command::new("losetup").arg("--detach").arg(&device));
        let mut volume = Self {
            mount_point: tempfile::tempdir().expect("a temporary directory"),
            device,
            _handle: handle.expect("the loop device"),
            original_settings: Vec::new(),
        };
        for (name, value) in QUEUE_SETTINGS {
            let path = volume.sysfs().join("queue").join(name);
            let original = fs::read_to_string(&path).expect(name);
            fs::write(&path, value).expect(name);
            volume.original_settings.push((path, original));
        }
        let (program, options): (_, &[&str]) = match file_system {
            // Lazy initialisation would add requests in the background.
            FileSystem::Ext4 => ("mkfs.ext4", &["-j", "-E", "lazy_itable_init=0,lazy_journal_init=0"]),
            FileSystem::Xfs => ("mkfs.xfs", &[]),
        };
        run(Command::new(program).arg("-q").args(options).arg(&volume.device));
        volume.mount();
        volume
    }

    /// Puts the data directory of a node that has never run on this volume.
    pub fn assign_to(&self, node: &Process) {
        let data_dir = self.mount_point.path().join("data");
        fs::create_dir(&data_dir).expect("a directory");
        std::os::unix::fs::symlink(data_dir, node.data()).expect("a link");
        self.sync();
    }

    /// Fills the volume to this percentage with a file outside the data directory. The image stays sparse.
    pub fn fill_to(&self, percent: u64) {
        let root = self.mount_point.path();
        let [size, free] = ["--output=size", "--output=avail"].map(|column| {
            let printed = piped(Command::new("df").args(["-B1", column]).arg(root), &[]);
            let printed = String::from_utf8_lossy(&printed);
            let bytes = printed.split_whitespace().last().expect("a row");
            bytes.parse::<u64>().expect("a number")
        });
        let length = free - size * (100 - percent) / 100;
        run(Command::new("fallocate")
            .arg(format!("--length={length}"))
            .arg(root.join("other")));
    }

    /// Stops the file system as a power cut does: it writes neither its dirty pages nor its journal.
    #[allow(unsafe_code)]
    pub fn shut_down(&self) {
        /// `EXT4_IOC_SHUTDOWN`, which is also `XFS_IOC_GOINGDOWN`.
        const SHUTDOWN: u32 = 0x8004_587d;
        const NO_LOG_FLUSH: u32 = 2;
        let root = File::open(self.mount_point.path()).expect("the mount point");
        assert_eq!(
            root.metadata().expect("the mount point").dev(),
            self.device.metadata().expect("the loop device").rdev(),
            "the volume is not mounted, so the call would stop the host's file system"
        );
        // SAFETY: the descriptor is open, and the call only reads the four bytes of the flag.
        let result = unsafe { libc::ioctl(root.as_raw_fd(), SHUTDOWN as _, std::ptr::from_ref(&NO_LOG_FLUSH)) };
        assert_eq!(result, 0, "shutdown: {}", io::Error::last_os_error());
    }

    /// Unmounts and mounts the file system, which empties all its caches. Its node must have ended.
    pub fn remount(&self) {
        // A child of another test holds copies of this process's descriptors until its `exec`.
        eventually("the volume is unmounted", || {
            try_piped(Command::new("umount").arg(self.mount_point.path()), &[])
        });
        run(Command::new("blockdev").arg("--flushbufs").arg(&self.device));
        self.mount();
    }

    /// Removes the contents of all files from the page cache. The node may be running.
    pub fn evict_files(&self) {
        self.sync();
        let paths = files(self.mount_point.path(), "");
        for file in paths.iter().flat_map(File::open) {
            let options = ["iflag=nocache", "count=0", "status=none"];
            let status = Command::new("dd").args(options).stdin(file).status();
            assert!(status.expect("dd").success());
        }
    }

    pub fn counters(&self) -> DeviceCounters {
        let text = fs::read_to_string(self.sysfs().join("stat")).expect("the device's counters");
        let fields: Vec<u64> = text
            .split_whitespace()
            .map(|field| field.parse().expect("a number"))
            .collect();
        DeviceCounters {
            reads: fields[0],
            read_bytes: fields[2] * 512,
            writes: fields[4],
        }
    }

    fn mount(&self) {
        run(Command::new("mount").arg(&self.device).arg(self.mount_point.path()));
    }

    fn sync(&self) {
        run(Command::new("sync").arg("--file-system").arg(self.mount_point.path()));
    }

    fn sysfs(&self) -> PathBuf {
        Path::new("/sys/block").join(self.device.file_name().expect("a name"))
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _ = Command::new("umount")
            .arg("--lazy")
            .arg(self.mount_point.path())
            .status();
        for (path, value) in &self.original_settings {
            let _ = fs::write(path, value);
        }
    }
}

/// Gives this thread a mount namespace of its own, once. Otherwise the namespace of another test could inherit a mount,
/// and keep the file system alive across a remount. The mounts of an interrupted run also end with its processes.
#[allow(unsafe_code)]
fn enter_mount_namespace() {
    thread_local!(static HAS_ENTERED: Cell<bool> = const { Cell::new(false) });
    if HAS_ENTERED.replace(true) {
        return;
    }
    // SAFETY: the call takes no pointer, and affects neither memory nor descriptors.
    let result = unsafe { libc::unshare(libc::CLONE_NEWNS) };
    assert_eq!(result, 0, "unshare: {}", io::Error::last_os_error());
    run(Command::new("mount").args(["--make-rslave", "/"]));
}
