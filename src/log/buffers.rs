//! Counts the memory that holds checked bytes of files until they are sent.
//!
//! No read waits for this memory. Above the limit, a read gives its buffers back at once, and its bytes are
//! [read a second time](super::FilePiece) when they are sent. Clients that hold the memory thus delay no others.

use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The buffers of all reads of a node.
pub(super) struct ReadBuffers {
    used: Arc<AtomicUsize>,
    limit: usize,
}

struct CountedBuffer {
    bytes: Vec<u8>,
    used: Arc<AtomicUsize>,
}

impl ReadBuffers {
    /// `limit` is in bytes.
    pub fn new(limit: usize) -> Self {
        let used = Arc::default();
        Self { used, limit }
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
