//! Reserves disk space for later writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A reservation of disk space. Until it is dropped, its bytes do not count as [free](super::Space::free). Nothing is
/// allocated on the disk.
#[derive(Debug)]
pub struct SpaceReservation {
    bytes: u64,
    /// The sum of all reservations on the disk.
    total: Arc<AtomicU64>,
}

impl SpaceReservation {
    pub(super) fn new(total: Arc<AtomicU64>) -> Self {
        Self { bytes: 0, total }
    }

    /// The size of this reservation.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Reserves further bytes, even if the disk does not have them.
    pub fn grow(&mut self, bytes: u64) {
        // All ranges contend for the shared total, so skip its atomic update if `bytes` is 0. That is the usual case.
        if bytes > 0 {
            self.bytes += bytes;
            self.total.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Moves all reserved bytes into a new reservation, and leaves this one empty.
    pub fn take(&mut self) -> Self {
        std::mem::replace(self, Self::new(self.total.clone()))
    }
}

impl Drop for SpaceReservation {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
