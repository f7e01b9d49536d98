//! Cold reads: loads data from disk on blocking threads, so that async workers never wait for it.
//!
//! ```text
//!   a pass over the partitions of a fetch, DiskAccess::Avoid --> all in memory: answer
//!     ^                  some cold: warm() reads them on a blocking thread
//!     +---------------------+
//! ```
//!
//! Consumers near the end of the log read from memory and stay on their worker.

use super::Broker;
use cluster::ids::PartitionId;
use partition_log::Offset;

/// Maximal number of concurrent cold reads. Further ones queue, so that other blocking work gets threads, too.
pub(super) const MAX_COLD_READS: usize = 32;

/// Maximal number of passes that find cold data. More are needed only if the system evicts pages as fast as they are
/// read.
pub const MAX_WARM_PASSES: usize = 4;

/// Whether a read may block on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskAccess {
    /// May block. Use it on a blocking thread, or right after [`Broker::warm`].
    Wait,
    /// Must not block. Use it on an async worker.
    Avoid,
}

/// A read that was skipped because it would block on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ColdRead {
    /// The partition to read.
    pub partition: PartitionId,
    /// The first offset.
    pub offset: Offset,
    /// Maximal bytes to read.
    pub max_bytes: usize,
}

impl Broker {
    /// Loads the data of these reads into the page cache, on a blocking thread.
    pub async fn warm(&self, reads: Vec<ColdRead>) {
        // The semaphore is never closed.
        let Ok(_turn) = self.cold_reads.acquire().await else {
            return;
        };
        let logs = self.logs.clone();
        let read = move || {
            for read in reads {
                if let Some(log) = logs.get(read.partition) {
                    log.warm(read.offset, read.max_bytes);
                }
            }
        };
        // The panic hook has logged a panic; the next read runs into the same fault.
        let _ = cluster::threads::blocking(read).await;
    }
}
