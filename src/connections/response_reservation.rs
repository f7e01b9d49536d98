//! The memory of one response. A handler reserves memory before it builds any part of the response whose size depends
//! on stored state.
//!
//! Only a response's first reservation waits for memory, which becomes free when other responses are sent or their slow
//! clients are disconnected. Later reservations fail instead of waiting, because responses that waited while holding
//! memory could block each other. A response with a known size limit can avoid that failure: see
//! [`ResponseReservation::grow_to`].

use super::response_pool::{QuotaHolder, ResponsePermit, ResponsePool, ResponseQuota};
use futures::FutureExt;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};

/// The most memory that one response may take while it is built, in bytes.
pub const MAX_RESPONSE_MEMORY: usize = 256 << 20;
/// Up to this size, a response takes no memory from the shared pool. The uncounted memory stays bounded, because a
/// connection builds only one response at a time.
const FREE_BYTES: usize = 64 << 10;

/// Why a response could not get the memory to be built.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoMemory {
    /// The response would exceed [`MAX_RESPONSE_MEMORY`].
    #[error("the response would take more than {MAX_RESPONSE_MEMORY} bytes of memory; ask for less at a time")]
    TooLarge,
    /// Other responses hold the memory.
    #[error("other responses hold too much memory; try again")]
    Busy,
}

/// The part of a [`ResponsePool`] that one response holds. Dropping it returns the memory. A default reservation has no
/// pool, and only enforces [`MAX_RESPONSE_MEMORY`].
#[derive(Default, derive_more::Debug)]
#[debug("ResponseReservation")]
pub struct ResponseReservation {
    source: Option<(Arc<ResponsePool>, QuotaHolder)>,
    /// The shares of the response pool that this response counts against. They are looked up on first use, because most
    /// responses are too small to take memory from the pool.
    quota: OnceLock<ResponseQuota>,
    reserved: Mutex<Reserved>,
}

#[derive(Default)]
struct Reserved {
    bytes: usize,
    /// The part of `bytes` that belongs to [`ScratchMemory`].
    scratch: usize,
    /// The highest value that `bytes` has had.
    peak: usize,
    permit: ResponsePermit,
}

/// Temporary memory of a response, for example to decompress a record. It counts against the pool, but not against
/// [`MAX_RESPONSE_MEMORY`]. Dropping it releases the memory.
pub struct ScratchMemory<'r> {
    reservation: &'r ResponseReservation,
    bytes: usize,
}

impl ScratchMemory<'_> {
    /// Grows to at least `bytes`. Returns false if they are not free now.
    pub fn try_grow_to(&mut self, bytes: usize) -> bool {
        let more = bytes.saturating_sub(self.bytes);
        self.reservation.reserved.lock().scratch += more;
        let is_reserved = self.reservation.try_reserve(more).is_ok();
        if is_reserved {
            self.bytes += more;
        } else {
            self.reservation.reserved.lock().scratch -= more;
        }
        is_reserved
    }
}

impl Drop for ScratchMemory<'_> {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.reservation.reserved.lock().scratch -= self.bytes;
            self.reservation.release(self.bytes);
        }
    }
}

impl ResponseReservation {
    /// Creates an empty reservation that takes its memory from `holder`'s share of `pool`.
    pub fn new(pool: &Arc<ResponsePool>, holder: QuotaHolder) -> Self {
        Self {
            source: Some((pool.clone(), holder)),
            ..Self::default()
        }
    }

    fn quota(&self) -> Option<&ResponseQuota> {
        let (pool, holder) = self.source.as_ref()?;
        Some(self.quota.get_or_init(|| pool.quota(*holder)))
    }

    /// Begins a temporary part of this reservation, which is empty at first.
    pub fn scratch(&self) -> ScratchMemory<'_> {
        ScratchMemory {
            reservation: self,
            bytes: 0,
        }
    }

    /// The bytes reserved so far.
    pub fn bytes(&self) -> usize {
        self.reserved.lock().bytes
    }

    /// The most bytes that were reserved at one time.
    pub fn peak_bytes(&self) -> usize {
        self.reserved.lock().peak
    }

    /// The bytes that this reservation has taken from the response pool, which all connections share.
    pub fn shared_bytes(&self) -> usize {
        self.reserved.lock().permit.bytes()
    }

    /// Reserves `more` bytes, and waits for them if they are not free. If this reservation already holds memory of the
    /// response pool, waiting could deadlock, so the call fails instead.
    pub async fn reserve(&self, more: usize) -> Result<(), NoMemory> {
        match (self.try_reserve(more), self.quota.get()) {
            (Err(NoMemory::Busy), Some(quota)) if self.shared_bytes() == 0 => {
                let mut permit = ResponsePermit::default();
                let bytes = self.bytes() + more;
                Box::pin(quota.grow(&mut permit, bytes, bytes)).await;
                self.reserved.lock().permit = permit;
                self.try_reserve(more)
            }
            (outcome, _) => outcome,
        }
    }

    /// Reserves `more` bytes if they are free now.
    pub fn try_reserve(&self, more: usize) -> Result<(), NoMemory> {
        let mut reserved = self.reserved.lock();
        let bytes = reserved.bytes.saturating_add(more);
        let reserved_bytes = reserved.permit.bytes();
        if bytes > MAX_RESPONSE_MEMORY + reserved.scratch {
            return Err(NoMemory::TooLarge);
        }
        if bytes > FREE_BYTES
            && let Some(quota) = self.quota()
        {
            // Without `unconstrained`, tokio could force a long-running task to yield here. The reservation would then
            // fail although the memory is free.
            let grown = tokio::task::unconstrained(quota.grow(&mut reserved.permit, bytes, bytes)).now_or_never();
            if grown.is_none() {
                reserved.permit.shrink_to(reserved_bytes);
                return Err(NoMemory::Busy);
            }
        }
        reserved.bytes = bytes;
        reserved.peak = reserved.peak.max(bytes);
        Ok(())
    }

    /// Waits until at least `bytes` are reserved in total. `limit` is the approximate maximum size of the response.
    ///
    /// If `bytes` exceeds [`crate::SMALL_RESPONSE_BYTES`], this reserves all of `limit` at once, so that growing
    /// responses do not block each other. Release the surplus with [`Self::shrink_to`]. Cancelling the wait releases
    /// the whole reservation.
    pub async fn grow_to(&self, bytes: usize, limit: usize) {
        let mut reserved = std::mem::take(&mut *self.reserved.lock());
        if let Some(quota) = self.quota() {
            quota.grow(&mut reserved.permit, bytes, limit).await;
        }
        reserved.bytes = reserved.bytes.max(bytes);
        reserved.peak = reserved.peak.max(bytes);
        *self.reserved.lock() = reserved;
    }

    /// Grows or shrinks the reservation to `bytes` in total. Does not wait.
    pub fn try_resize(&self, bytes: usize) -> Result<(), NoMemory> {
        self.shrink_to(bytes);
        self.try_reserve(bytes - self.bytes())
    }

    /// Shrinks the reservation by `bytes`, after a part of the response was dropped.
    pub fn release(&self, bytes: usize) {
        self.shrink_to(self.bytes().saturating_sub(bytes));
    }

    /// Shrinks the reservation to at most `bytes`, and returns the excess to the pool.
    pub fn shrink_to(&self, bytes: usize) {
        let mut reserved = self.reserved.lock();
        reserved.bytes = reserved.bytes.min(bytes);
        reserved.permit.shrink_to(if bytes > FREE_BYTES { bytes } else { 0 });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use std::pin::pin;

    const MIB: usize = 1 << 20;

    #[test]
    fn a_response_with_a_limit_takes_its_memory_in_one_step() {
        let pool = Arc::new(ResponsePool::new(16 * MIB));
        let [first, second, beyond, late] =
            [(); 4].map(|()| ResponseReservation::new(&pool, QuotaHolder::namespace(1)));
        for reservation in [&first, &second, &beyond] {
            assert_eq!(reservation.grow_to(MIB, 5 * MIB).now_or_never(), Some(()));
        }
        let mut waiting = pin!(late.grow_to(MIB, 5 * MIB));
        assert_eq!(waiting.as_mut().now_or_never(), None);
        assert_eq!(first.grow_to(5 * MIB, 5 * MIB).now_or_never(), Some(()));
        first.shrink_to(0);
        assert_eq!(waiting.now_or_never(), Some(()));
        assert_eq!((first.shared_bytes(), late.shared_bytes()), (0, 5 * MIB));
    }

    #[tokio::test]
    async fn a_tenant_waits_for_its_own_responses_and_others_go_on() {
        let memory = Arc::new(ResponsePool::new(16 * MIB));
        let response = |tenant| ResponseReservation::new(&memory, QuotaHolder::namespace(tenant));
        let [within, beyond, late] = [1, 1, 1].map(response);
        assert_eq!(within.try_reserve(11 * MIB), Ok(()));
        assert_eq!(beyond.try_reserve(100 * MIB), Ok(()));
        assert_eq!(
            within.reserve(MIB).now_or_never(),
            Some(Err(NoMemory::Busy)),
            "it holds memory, so it must not wait"
        );
        let mut waiting = pin!(late.reserve(2 * MIB));
        assert_eq!(waiting.as_mut().now_or_never(), None);
        assert_eq!(response(2).try_reserve(2 * MIB), Ok(()));
        within.shrink_to(MIB);
        assert_eq!(waiting.await, Ok(()));
        assert_eq!(beyond.try_reserve(MAX_RESPONSE_MEMORY), Err(NoMemory::TooLarge));
    }
}
