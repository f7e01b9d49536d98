//! Divides the process's limit on open files among its uses. All writes wait while the write-ahead log can't open a
//! file, so no use that clients control may take the last descriptors.

use rustix::process::{Resource, getrlimit};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The allowance for files that are in no cache, such as the segments of the write-ahead log.
const UNCACHED_FILES: usize = 64;
/// The fixed part of the reserve for listeners, connections to members and buckets, and briefly opened files.
const MIN_RESERVE: usize = 128;

static OPEN_FILES: AtomicUsize = AtomicUsize::new(0);

/// How many file descriptors each use may take.
#[derive(Clone, Copy, Debug)]
pub struct DescriptorBudget {
    /// The process's limit on open files.
    pub limit: usize,
    /// Cached segments and indexes of partition logs.
    pub cached_segments: usize,
    /// Cached files with extents.
    pub cached_extents: usize,
    /// Connections to the peer port that are in their TLS handshake.
    pub peer_handshakes: usize,
    /// Connections to all client ports.
    pub connections: usize,
    /// All open files: those in caches, and those that unsent responses hold.
    files: usize,
}

impl DescriptorBudget {
    /// The budget of this process. The first call fixes it, so raise the limit on open files before.
    pub fn get() -> &'static Self {
        static BUDGET: LazyLock<DescriptorBudget> = LazyLock::new(|| {
            let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
            DescriptorBudget::new(limit.min(u32::MAX.into()) as usize)
        });
        &BUDGET
    }

    fn new(limit: usize) -> Self {
        let cached_extents = (limit / 32).clamp(4, 128);
        let peer_handshakes = (limit / 32).clamp(4, 1024);
        let files = limit / 4 + cached_extents + UNCACHED_FILES;
        let reserve = MIN_RESERVE + limit / 32;
        Self {
            limit,
            cached_segments: (limit / 4).min(16_384),
            cached_extents,
            peer_handshakes,
            connections: limit.saturating_sub(files + peer_handshakes + reserve).max(limit / 8),
            files,
        }
    }

    /// Whether open files have used up their part. A read must then copy its bytes instead of holding their file.
    pub fn are_files_exhausted(&self) -> bool {
        OPEN_FILES.load(Relaxed) >= self.files
    }
}

/// Counts one open file until it is dropped.
#[derive(Debug)]
pub(super) struct OpenFileGuard(());

impl OpenFileGuard {
    pub fn new() -> Self {
        OPEN_FILES.fetch_add(1, Relaxed);
        Self(())
    }
}

impl Drop for OpenFileGuard {
    fn drop(&mut self) {
        OPEN_FILES.fetch_sub(1, Relaxed);
    }
}
