//! Counts the memory that holds checked bytes of files until they are sent.
//!
//! No read waits for this memory. Above the limit, a read gives its buffers back at once, and its bytes are
//! [read a second time](super::FilePiece) whenever the client can take more. Clients that hold the memory thus delay no
//! others.

use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::sync::Semaphore;

/// How many second reads may wait for the disk at a time. Each has a buffer and a thread.
const MAX_COLD_RELOADS: usize = 32;

/// The buffers of all reads of a node.
pub(super) struct ReadBuffers {
    used: Arc<AtomicUsize>,
    limit: usize,
    pub cold_reloads: Semaphore,
}

struct CountedBuffer {
    bytes: Vec<u8>,
    used: Arc<AtomicUsize>,
}

impl ReadBuffers {
    /// `limit` is in bytes.
    pub fn new(limit: usize) -> Self {
        Self {
            used: Arc::default(),
            limit,
            cold_reloads: Semaphore::new(MAX_COLD_RELOADS),
        }
    }

    /// Counts a buffer until its last slice is dropped.
    pub fn count(&self, bytes: Vec<u8>) -> Bytes {
        self.used.fetch_add(bytes.capacity(), Relaxed);
        let used = self.used.clone();
        Bytes::from_owner(CountedBuffer { bytes, used })
    }

    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    pub fn is_above_limit(&self) -> bool {
        self.used() > self.limit
    }
}

impl AsRef<[u8]> for CountedBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for CountedBuffer {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes.capacity(), Relaxed);
    }
}
