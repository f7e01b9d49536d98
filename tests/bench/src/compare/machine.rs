//! Keeps what one round leaves on the machine out of the next: dirty pages, cached pages, CPU work and files.

use crate::meter::cpu_seconds;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Brokers that use fewer cores than this, all together, count as idle.
const IDLE_CORES: f64 = 0.2;
const SAMPLE: Duration = Duration::from_millis(100);
/// The longest wait for idle brokers. The report shows what the other subjects used during the rounds.
const SETTLE_LIMIT: Duration = Duration::from_secs(2);

/// CPU seconds of the processes that still exist.
pub fn total_cpu(pids: &[u32]) -> f64 {
    pids.iter().filter_map(|pid| cpu_seconds(*pid)).sum()
}

/// Writes all dirty pages to disk, and waits until the processes are idle.
#[allow(unsafe_code)]
pub fn settle(pids: &[u32]) {
    // SAFETY: sync has no preconditions.
    unsafe { libc::sync() };
    let start = Instant::now();
    while start.elapsed() < SETTLE_LIMIT {
        let before = total_cpu(pids);
        sleep(SAMPLE);
        if total_cpu(pids) - before < IDLE_CORES * SAMPLE.as_secs_f64() {
            return;
        }
    }
}

/// Drops the clean pages of the files with at least `min_bytes` from the page cache.
pub fn evict(dir: &Path, min_bytes: u64) {
    for (path, bytes) in files(dir) {
        if bytes >= min_bytes {
            evict_file(&path);
        }
    }
}

/// Drops a file's clean pages from the page cache, and starts to write its dirty pages.
#[allow(unsafe_code)]
pub fn evict_file(path: &Path) {
    if let Ok(file) = File::open(path) {
        // SAFETY: the descriptor is open, and the call only gives advice.
        unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) };
    }
}

/// Writes to so many bytes of new memory, and frees them.
pub fn touch(bytes: usize) {
    std::hint::black_box(vec![1u8; bytes]);
}

/// Gigabytes that a directory takes on disk.
pub fn disk_gb(dir: &Path) -> f64 {
    files(dir).iter().map(|(_, bytes)| *bytes as f64 / 1e9).sum()
}

/// Waits until the directory has not shrunk for a second and a half: brokers delete files in the background.
pub fn await_deletions(dir: &Path) {
    let mut before = f64::INFINITY;
    loop {
        let now = disk_gb(dir);
        if now > before - 0.01 {
            return;
        }
        before = now;
        sleep(Duration::from_millis(1500));
    }
}

/// All files below `dir`, with their allocated bytes. Files that vanish meanwhile are left out.
pub fn files(dir: &Path) -> Vec<(PathBuf, u64)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => found.extend(files(&entry.path())),
            Ok(metadata) => found.push((entry.path(), metadata.blocks() * 512)),
            Err(_) => {}
        }
    }
    found
}
