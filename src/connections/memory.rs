//! Memory budgets for requests and responses. Callers take a permit before they allocate the bytes.

use super::limits::GRACE_PERIOD;
use super::memory_shares::{SharePermits, ShareTable, Shares, share_bytes};
use super::response_pool::{QuotaHolder, ResponsePool};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// Memory limits for the requests and responses of all ports of a node. Clones share the limits.
#[derive(Clone)]
pub struct MemoryBudget {
    /// Memory for requests that are still arriving.
    pub arriving: Arc<BytePool>,
    /// Memory for complete requests.
    pub memory: Arc<BytePool>,
    /// Memory for responses. Records count only if they can't be read from a file again.
    pub responses: Arc<ResponsePool>,
}

impl MemoryBudget {
    /// The default memory for the requests of all ports, in bytes.
    pub const DEFAULT_BYTES: u32 = 256 << 20;

    /// Creates a budget with `bytes` for requests and another `bytes` for responses. A quarter of the request memory is
    /// set aside for incomplete requests.
    pub fn new(bytes: usize) -> Self {
        let arriving = bytes / 4;
        Self {
            arriving: Arc::new(BytePool::new(arriving)),
            memory: Arc::new(BytePool::new(bytes - arriving)),
            responses: Arc::new(ResponsePool::new(bytes)),
        }
    }

    /// Returns a handle to the same memory pools. Requests that use this handle may take only `holder`'s share of the
    /// memory.
    pub fn for_holder(&self, holder: QuotaHolder) -> Self {
        Self {
            arriving: Arc::new(self.arriving.for_holder(holder)),
            memory: Arc::new(self.memory.for_holder(holder)),
            responses: self.responses.clone(),
        }
    }

    /// The bytes in use and the limit, in this order: for incomplete requests, for complete requests, and for
    /// responses.
    pub fn usage(&self) -> [(usize, usize); 3] {
        let usage = |pool: &BytePool| (pool.used(), pool.budget());
        [usage(&self.arriving), usage(&self.memory), self.responses.usage()]
    }

    pub(super) fn pressure(&self) -> MemoryPressure {
        MemoryPressure {
            requests: self.arriving.longest_wait().is_some(),
            responses: self.responses.is_contended(),
        }
    }

    /// Whether partly received requests block each other: they wait for memory that only other such requests hold.
    /// Returns false if fully received requests also wait for memory, because that means that the node is just slow.
    pub(super) fn are_requests_deadlocked(&self) -> bool {
        let waits = self.arriving.longest_wait();
        waits.is_some_and(|longest| longest > GRACE_PERIOD) && self.memory.longest_wait().is_none()
    }
}

/// Whether any partly received request, or any response, is waiting for memory. If so, slow clients that hold memory
/// are disconnected sooner.
#[derive(Clone, Copy, Default)]
pub struct MemoryPressure {
    pub requests: bool,
    pub responses: bool,
}

/// A byte budget that all connections share.
///
/// A request takes memory as its bytes arrive. Several incomplete requests could thus use up the budget, and wait for
/// each other forever. To prevent that, one request at a time may exceed the budget and its tenant's share:
///
/// ```text
///   bytes held <= budget + largest request
/// ```
#[derive(Clone)]
pub struct BytePool {
    budget: usize,
    free: Arc<Semaphore>,
    overdraft: Arc<Semaphore>,
    waiting: Arc<Mutex<Waiters>>,
    all_shares: Arc<ShareTable>,
    /// The shares of the pool that belong to this handle's tenant and database. They limit how much the handle may
    /// take. See [`Self::for_holder`].
    shares: Shares,
}

#[derive(Default)]
struct Waiters {
    /// When each current wait for memory began. The keys are sequence numbers, so the oldest wait comes first.
    since: BTreeMap<u64, Instant>,
    /// When [`BytePool::try_take`] last failed.
    refused: Option<Instant>,
}

/// A number of bytes taken from a pool. Dropping the permit returns them.
#[derive(Default)]
pub struct BytePermit {
    bytes: usize,
    permits: Option<OwnedSemaphorePermit>,
    shares: SharePermits,
    /// The right to exceed the pool's budget, which only one `BytePermit` has at a time. While it is set, `bytes` grows
    /// without taking more from the pool.
    overdraft: Option<OwnedSemaphorePermit>,
}

impl BytePool {
    pub fn new(budget: usize) -> Self {
        Self {
            budget,
            free: Arc::new(Semaphore::new(budget.min(Semaphore::MAX_PERMITS))),
            overdraft: Arc::new(Semaphore::new(1)),
            waiting: Arc::default(),
            all_shares: Arc::default(),
            shares: Shares::default(),
        }
    }

    /// Returns a handle to the same pool, through which `holder` can take no more than its share of the pool. If a
    /// permit grows later, the added bytes are charged to the same share as its first bytes.
    pub fn for_holder(&self, holder: QuotaHolder) -> Self {
        Self {
            shares: self.all_shares.shares(holder, self.budget),
            ..self.clone()
        }
    }

    /// Returns a pool as large as the part of `self` that `holder` may use. Bytes taken from it count against the limit
    /// of `holder`, but not against the total of `self`.
    pub(super) fn share_as_pool(&self, holder: QuotaHolder) -> Self {
        Self {
            free: self.all_shares.get(holder, self.budget),
            ..Self::new(share_bytes(holder, self.budget))
        }
    }

    /// Returns a handle to the same pool, whose permits do not compete with those of `self` for the right to exceed the
    /// budget.
    pub(super) fn with_own_overdraft(&self) -> Self {
        Self {
            overdraft: Arc::new(Semaphore::new(1)),
            ..self.clone()
        }
    }

    /// The size of the pool, in bytes.
    pub fn budget(&self) -> usize {
        self.budget
    }

    /// The bytes in use. The result is never above the pool's size: one permit at a time may exceed that size, but its
    /// excess is not counted.
    pub(super) fn used(&self) -> usize {
        self.budget.saturating_sub(self.free.available_permits())
    }

    /// Whether at least half of the pool is free.
    pub fn is_half_free(&self) -> bool {
        self.free.available_permits() >= self.budget / 2
    }

    /// How long the oldest request has waited; `None` if none waits.
    pub fn longest_wait(&self) -> Option<Duration> {
        let waiting = self.waiting.lock();
        waiting.since.first_key_value().map(|(_, since)| since.elapsed())
    }

    /// Takes `bytes` if they are free now.
    pub fn try_take(&self, bytes: usize) -> Option<BytePermit> {
        let count = u32::try_from(bytes).ok()?;
        let Some((shares, permits)) = self.try_acquire(&self.shares, count) else {
            self.waiting.lock().refused = Some(Instant::now());
            return None;
        };
        Some(BytePermit {
            bytes,
            permits: Some(permits),
            shares,
            overdraft: None,
        })
    }

    fn try_acquire(&self, shares: &Shares, count: u32) -> Option<(SharePermits, OwnedSemaphorePermit)> {
        Some((
            shares.try_take(count)?,
            self.free.clone().try_acquire_many_owned(count).ok()?,
        ))
    }

    /// True if a task waits for bytes, or `try_take` failed within the last `GRACE_PERIOD`.
    pub fn is_contended(&self) -> bool {
        let waiting = self.waiting.lock();
        !waiting.since.is_empty() || waiting.refused.is_some_and(|at| at.elapsed() < GRACE_PERIOD)
    }

    /// The bytes that no permit holds.
    pub fn free(&self) -> usize {
        self.free.available_permits()
    }

    /// Adds `bytes` to `permit`. Waits while the pool or the tenant's share has too few free bytes, unless this permit
    /// may exceed the budget.
    pub async fn grow(&self, permit: &mut BytePermit, bytes: usize) {
        let count = u32::try_from(bytes).unwrap_or(u32::MAX);
        let earlier = permit.shares.source();
        let shares = earlier.as_ref().unwrap_or(&self.shares);
        if permit.overdraft.is_some() {
            // A permit that already exceeds the budget grows without taking more from the pool.
        } else if let Some((of_shares, more)) = self.try_acquire(shares, count) {
            permit.add(of_shares, more);
        } else {
            let _waiting = Waiting::new(&self.waiting);
            let within = async {
                (
                    shares.take(count).await,
                    self.free.clone().acquire_many_owned(count).await,
                )
            };
            // Wait for the bytes to become free, or for the right to exceed the budget, whichever comes first. Neither
            // wait can fail, because the semaphores are never closed.
            tokio::select! {
                biased;
                (of_shares, Ok(more)) = Box::pin(within) => permit.add(of_shares, more),
                overdraft = self.overdraft.clone().acquire_owned() => permit.overdraft = overdraft.ok(),
            }
        }
        permit.bytes += bytes;
    }
}

/// An entry in [`Waiters`]. Dropping it removes the entry, also when the waiting future is dropped.
struct Waiting<'m> {
    waiters: &'m Mutex<Waiters>,
    number: u64,
}

impl<'m> Waiting<'m> {
    fn new(waiters: &'m Mutex<Waiters>) -> Self {
        let since = &mut waiters.lock().since;
        let number = since.last_key_value().map_or(0, |(last, _)| last + 1);
        since.insert(number, Instant::now());
        Self { waiters, number }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.waiters.lock().since.remove(&self.number);
    }
}

impl BytePermit {
    /// Whether this permit is the one that may exceed its pool.
    pub fn has_overdraft(&self) -> bool {
        self.overdraft.is_some()
    }

    /// Adds `bytes` without taking them from the pool.
    pub(super) fn overdraw(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    /// Combines two permits of one pool.
    pub fn absorb(mut self, other: Self) -> Self {
        if let Some(more) = other.permits {
            self.add(other.shares, more);
        }
        self.bytes += other.bytes;
        self.overdraft = self.overdraft.or(other.overdraft);
        self
    }

    /// The bytes that this permit holds.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Shrinks the permit to at most `bytes`, and returns the excess to the pool.
    pub fn shrink_to(&mut self, bytes: usize) {
        self.bytes = self.bytes.min(bytes);
        self.shares.shrink_to(bytes);
        let within = self.permits.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        if within >= bytes {
            self.overdraft = None;
            drop(self.permits.as_mut().and_then(|permits| permits.split(within - bytes)));
        }
    }

    fn add(&mut self, of_shares: SharePermits, more: OwnedSemaphorePermit) {
        self.shares.absorb(of_shares);
        match &mut self.permits {
            Some(permits) => permits.merge(more),
            none => *none = Some(more),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn one_goes_beyond_the_budget_and_the_next_waits() {
        let memory = BytePool::new(100);
        let mut a = BytePermit::default();
        let mut b = BytePermit::default();
        let mut c = BytePermit::default();
        memory.grow(&mut a, 60).now_or_never().unwrap();
        memory.grow(&mut b, 60).now_or_never().unwrap();
        assert_eq!(memory.used(), 60);
        assert!(!memory.is_half_free() && memory.longest_wait().is_none());
        let mut waiting = Box::pin(memory.grow(&mut c, 60));
        assert!((&mut waiting).now_or_never().is_none());
        assert!(memory.longest_wait().is_some());
        drop(waiting);
        assert!(memory.longest_wait().is_none());
        memory.grow(&mut b, 1_000_000).now_or_never().unwrap();
        drop(b);
        memory.grow(&mut c, 60).now_or_never().unwrap();
        drop(a);
        let mut d = BytePermit::default();
        memory.grow(&mut d, 100).now_or_never().unwrap();
        assert!(memory.grow(&mut BytePermit::default(), 1).now_or_never().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_take_marks_the_pool_as_contended() {
        let memory = BytePool::new(100);
        let permit = memory.try_take(60);
        assert!(permit.is_some() && !memory.is_contended());
        assert!(memory.try_take(60).is_none() && memory.is_contended());
        tokio::time::advance(GRACE_PERIOD).await;
        assert!(!memory.is_contended());
    }
}
