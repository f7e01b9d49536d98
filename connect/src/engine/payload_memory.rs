//! Bounds the memory of the large deliveries in flight. `source.buffer` itself bounds only the raw records.

use std::sync::Arc;
use tokio::sync::{Semaphore, SemaphorePermit};

/// A delivery of up to this size, in bytes, does not wait for memory. `source.concurrency` bounds their total.
const SMALL_PAYLOAD_BYTES: usize = 64 << 10;

/// The memory that all partitions share, with one permit per KiB. It is half as large as `source.buffer`.
#[derive(Debug)]
pub(super) struct PayloadMemory {
    shared: Arc<Semaphore>,
    max_share_kib: u32,
}

/// One partition's access to the memory. It may use three quarters, so that its slow runs leave room for the others.
#[derive(Debug)]
pub(super) struct MemoryShare {
    shared: Arc<Semaphore>,
    own: Semaphore,
    max_kib: u32,
}

/// Memory that is in use until this value is dropped.
pub(super) struct Reservation<'a> {
    _permits: Option<[SemaphorePermit<'a>; 2]>,
}

impl PayloadMemory {
    pub fn new(buffer_bytes: u64) -> Self {
        let kib = u32::try_from(buffer_bytes / 2 / 1024).unwrap_or(u32::MAX);
        Self {
            shared: Arc::new(Semaphore::new(kib as usize)),
            max_share_kib: kib / 4 * 3,
        }
    }

    pub fn share(&self) -> MemoryShare {
        MemoryShare {
            shared: self.shared.clone(),
            own: Semaphore::new(self.max_share_kib as usize),
            max_kib: self.max_share_kib,
        }
    }
}

impl MemoryShare {
    /// Reserves memory for a payload of `bytes`, if that needs no wait.
    pub fn try_reserve(&self, bytes: usize) -> Option<Reservation<'_>> {
        if bytes <= SMALL_PAYLOAD_BYTES {
            return Some(Reservation { _permits: None });
        }
        let own = self.own.try_acquire_many(self.kib(bytes)).ok()?;
        let shared = self.shared.try_acquire_many(self.kib(bytes)).ok()?;
        Some(Reservation {
            _permits: Some([own, shared]),
        })
    }

    /// Waits in turn for the memory. The deliveries that hold it end after `deliver.timeout` at the latest.
    pub async fn reserve(&self, bytes: usize) -> Reservation<'_> {
        let own = self.own.acquire_many(self.kib(bytes)).await.ok();
        let shared = self.shared.acquire_many(self.kib(bytes)).await.ok();
        Reservation {
            _permits: own.zip(shared).map(Into::into),
        }
    }

    /// A payload that is larger than the share takes all of it.
    fn kib(&self, bytes: usize) -> u32 {
        (bytes >> 10).min(self.max_kib as usize) as u32
    }
}
