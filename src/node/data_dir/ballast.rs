//! The ballast: an unnamed file that reserves disk space, so that deleting records can free space even on a full disk.
//!
//! The write-ahead log frees the space of deleted records only after the next checkpoint, which itself needs a little
//! space. Clients can't fill the disk that far, but another program can. When records are deleted on a disk that has no
//! space left, the node releases the ballast for the checkpoint. It does not release it earlier, because the other
//! program would take that space, too.

use partition_log::Logs;
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use storage::clock::next_tick;
use storage::threads::blocking;
use storage::wal::Wal;
use tokio::time::sleep_until;

const BALLAST_BYTES: u64 = 16 << 20;
/// The ballast file, which reserves disk space for emergencies, is created only while at least this many bytes are
/// free.
const AMPLE_BYTES: u64 = 4 * BALLAST_BYTES;
/// The pause between two checks of the free space.
const INTERVAL: Duration = Duration::from_secs(2);

/// Reserves space on the disk of `dir` with a preallocated file, the ballast. Releases the file when records are
/// deleted on a full disk. This makes room for a checkpoint, without which the records' space can't be freed. Runs
/// until the future is dropped.
pub async fn keep(dir: PathBuf, wal: Arc<Wal>, logs: Arc<Logs>) {
    let mut ballast = None;
    // How many deletions of records had happened when the disk last had ample free space. Releasing the ballast makes
    // room for a checkpoint, which frees the space of deleted records. That helps only if this count has risen since.
    let mut served = 0;
    loop {
        let free = wal.space().unallocated;
        if free >= AMPLE_BYTES {
            served = logs.deletions();
            if ballast.is_none() {
                let dir = dir.clone();
                // Some file systems can't preallocate space. The node then runs without a ballast file.
                ballast = blocking(move || allocate(&dir).ok()).await.unwrap_or_default();
            }
        } else if free < BALLAST_BYTES && logs.deletions() > served && ballast.take().is_some() {
            tracing::info!(
                "the disk has no space left: using the reserved space (ballast) to free the space of deleted records"
            );
        }
        sleep_until(next_tick(INTERVAL)).await;
    }
}

fn allocate(dir: &Path) -> io::Result<File> {
    let file = tempfile::tempfile_in(dir)?;
    fallocate(&file, FallocateFlags::empty(), 0, BALLAST_BYTES)?;
    Ok(file)
}
