//! Memory of responses, divided so that one client's responses don't block other clients.
//!
//! There are two size classes. The first 128 KiB of each response come from the small class, which has a sixteenth of
//! the budget. The rest comes from the large class. A tenant may use three quarters of each class, and each of its
//! databases three quarters of the tenant's share.
//!
//! A large response takes its maximum size in one step, and returns the surplus later. If responses grew step by step,
//! each could hold a part of the memory while waiting for the others' parts.

use super::memory::{BytePermit, BytePool};
use cluster::catalog::Tenant;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use storage::ids::DatabaseId;

/// Each response takes up to this many bytes from a separate pool, so that small responses never wait for memory that
/// large ones hold.
pub const SMALL_RESPONSE_BYTES: usize = 128 << 10;

/// A set of clients that together may use one share of a memory pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum QuotaHolder {
    /// The clients without a user that connect from this address.
    Address(IpAddr),
    /// The users of a tenant, at any address.
    Tenant(Tenant),
    /// Those users of the tenant whose scope is this database.
    Database(Tenant, DatabaseId),
}

#[cfg(test)]
impl QuotaHolder {
    pub(crate) fn namespace(id: u32) -> Self {
        Self::Tenant(Tenant::Namespace(storage::ids::NamespaceId(id)))
    }

    pub(crate) fn database(namespace: u32, id: u32) -> Self {
        Self::Database(Tenant::Namespace(storage::ids::NamespaceId(namespace)), DatabaseId(id))
    }
}

struct SizeClasses {
    small: BytePool,
    large: BytePool,
}

/// The response memory of all ports. A response takes its part through a [`crate::ResponseReservation`].
pub struct ResponsePool {
    all: Arc<SizeClasses>,
    /// The part of the response memory that each tenant, database or client address may use. An entry lives as long as
    /// that part is in use.
    quotas: Mutex<HashMap<QuotaHolder, Weak<SizeClasses>>>,
}

/// The memory limits that each response of one connection counts against, narrowest first: for example its database's
/// share of the response pool, its tenant's share, and the whole pool.
#[derive(Clone)]
pub(super) struct ResponseQuota(Vec<Arc<SizeClasses>>);

/// The memory that one response holds. Dropping the permit returns the memory.
#[derive(Default)]
pub(super) struct ResponsePermit(Vec<Taken>);

/// The memory that a response has taken from the response pool, or from one share of the pool. The memory stays charged
/// there even if the connection then authenticates as another user.
struct Taken {
    from: Arc<SizeClasses>,
    small: BytePermit,
    large: BytePermit,
}

impl SizeClasses {
    fn new(small: usize, large: usize) -> Arc<Self> {
        Arc::new(Self {
            small: BytePool::new(small),
            large: BytePool::new(large),
        })
    }

    fn is_contended(&self) -> bool {
        self.small.is_contended() || self.large.is_contended()
    }
}

impl ResponsePool {
    /// Creates a pool of `budget` bytes. A sixteenth of it is reserved for small responses.
    pub fn new(budget: usize) -> Self {
        let small = budget / 16;
        Self {
            all: SizeClasses::new(small, budget - small),
            quotas: Mutex::default(),
        }
    }

    /// The bytes in use, and the pool's total size in bytes.
    pub(super) fn usage(&self) -> (usize, usize) {
        let SizeClasses { small, large } = &*self.all;
        (small.used() + large.used(), small.budget() + large.budget())
    }

    /// Takes `bytes` from the memory for large responses, if they are free now.
    pub fn try_take(&self, bytes: usize) -> Option<BytePermit> {
        self.all.large.try_take(bytes)
    }

    /// Returns the memory pool for the records that the Kafka clients of `holder` fetch. These records count against
    /// the same share of the response memory as the holder's other responses.
    pub fn for_fetches(&self, holder: QuotaHolder) -> BytePool {
        self.all.large.for_holder(holder)
    }

    /// Returns the memory pool for converting batches to their topic's codec. One conversion may exceed the pool beside
    /// one response, because a script that holds response memory may be waiting for the conversion.
    pub fn for_recompression(&self) -> BytePool {
        self.all.large.with_own_overdraft()
    }

    /// True if a response waits for memory, or had to be shortened within the last two seconds.
    pub fn is_contended(&self) -> bool {
        let quotas = self.quotas.lock();
        // Check each share of the pool as well: a tenant's responses wait once its share is used up, even if the pool
        // has free memory.
        self.all.is_contended()
            || quotas
                .values()
                .filter_map(Weak::upgrade)
                .any(|quota| quota.is_contended())
    }

    /// Returns the memory limits for the responses to the clients in `holder`. A database has three: its own share of
    /// the pool, its tenant's share, and the whole pool. A tenant or an address has two: its share and the whole pool.
    pub(super) fn quota(&self, holder: QuotaHolder) -> ResponseQuota {
        let mut chain = match holder {
            QuotaHolder::Database(tenant, _) => self.quota(QuotaHolder::Tenant(tenant)).0,
            QuotaHolder::Tenant(_) | QuotaHolder::Address(_) => vec![self.all.clone()],
        };
        let mut quotas = self.quotas.lock();
        let own = quotas.get(&holder).and_then(Weak::upgrade).unwrap_or_else(|| {
            quotas.retain(|_, quota| quota.strong_count() > 0);
            let own = Arc::new(SizeClasses {
                small: self.all.small.share_as_pool(holder),
                large: self.all.large.share_as_pool(holder),
            });
            quotas.insert(holder, Arc::downgrade(&own));
            own
        });
        chain.insert(0, own);
        ResponseQuota(chain)
    }
}

impl ResponseQuota {
    /// Grows `permit` to at least `bytes`, waiting until enough memory is free. `most` is the largest size that the
    /// response may reach. If `bytes` exceeds [`SMALL_RESPONSE_BYTES`], the permit grows to `most` at once, as far as
    /// the client's share of the pool allows.
    pub async fn grow(&self, permit: &mut ResponsePermit, bytes: usize, most: usize) {
        let reserved_bytes = permit.bytes();
        if bytes <= reserved_bytes {
            return;
        }
        if permit.0.is_empty() {
            permit.0.extend(self.0.iter().map(|from| Taken {
                from: from.clone(),
                small: BytePermit::default(),
                large: BytePermit::default(),
            }));
        }
        let most = bytes.max(most.min(self.0[0].large.budget()));
        // The response that may exceed a wider limit must not wait for a narrower one. The response that may exceed the
        // narrower limit could be waiting for the wider one, and the two would deadlock.
        let is_small = bytes <= SMALL_RESPONSE_BYTES;
        let more = if is_small { bytes } else { most } - reserved_bytes;
        let overdrawn = permit
            .0
            .iter()
            .rposition(|taken| if is_small { &taken.small } else { &taken.large }.has_overdraft());
        for (level, Taken { from, small, large }) in permit.0.iter_mut().enumerate() {
            let (pool, part) = if is_small {
                (&from.small, small)
            } else {
                (&from.large, large)
            };
            if overdrawn.is_some_and(|wider| level < wider) {
                part.overdraw(more);
            } else {
                pool.grow(part, more).await;
            }
        }
    }
}

impl ResponsePermit {
    /// The bytes that this permit holds.
    pub fn bytes(&self) -> usize {
        self.0.last().map_or(0, |all| all.small.bytes() + all.large.bytes())
    }

    /// Shrinks the permit to at most `bytes`, and returns the excess to the pool.
    pub fn shrink_to(&mut self, bytes: usize) {
        for taken in &mut self.0 {
            taken.large.shrink_to(bytes.saturating_sub(taken.small.bytes()));
            taken.small.shrink_to(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    const MIB: usize = 1 << 20;

    fn pool_and_quotas() -> (Arc<ResponsePool>, ResponseQuota, ResponseQuota) {
        let pool = Arc::new(ResponsePool::new(16 * MIB));
        let greedy = pool.quota(QuotaHolder::namespace(1));
        let other = pool.quota(QuotaHolder::namespace(2));
        (pool, greedy, other)
    }

    async fn large(client_quota: &ResponseQuota) -> ResponsePermit {
        let mut permit = ResponsePermit::default();
        client_quota.grow(&mut permit, SMALL_RESPONSE_BYTES + 1, 4 * MIB).await;
        permit
    }

    #[test]
    fn one_address_leaves_memory_to_the_others() {
        let (pool, greedy, other) = pool_and_quotas();
        // Two responses fit into the quota, and a third may exceed it.
        let permits: Vec<ResponsePermit> = (0..3).map(|_| large(&greedy).now_or_never().expect("free")).collect();
        let waiting = large(&greedy);
        let mut waiting = Box::pin(waiting);
        assert!((&mut waiting).now_or_never().is_none());
        assert!(pool.is_contended());
        let its = large(&other).now_or_never().expect("not the greedy one's");
        assert_eq!(its.bytes(), 4 * MIB);
        drop(permits);
        assert!((&mut waiting).now_or_never().is_some());
        assert!(!pool.is_contended());
    }

    #[test]
    fn a_database_leaves_memory_for_responses_of_each_size_to_its_neighbours() {
        for bytes in [SMALL_RESPONSE_BYTES / 2, MIB] {
            let pool = ResponsePool::new(16 * MIB);
            let take_all = |holder| -> Vec<ResponsePermit> {
                let take = || {
                    let mut permit = ResponsePermit::default();
                    pool.quota(holder).grow(&mut permit, bytes, bytes).now_or_never()?;
                    Some(permit)
                };
                std::iter::from_fn(take).collect()
            };
            let taken = [
                QuotaHolder::database(1, 1),
                QuotaHolder::database(1, 2),
                QuotaHolder::namespace(2),
            ]
            .map(take_all);
            assert!(taken.iter().all(|permits| permits.len() > 1));
        }
    }

    #[test]
    fn responses_that_exceed_different_limits_do_not_deadlock() {
        let (_pool, greedy, other) = pool_and_quotas();
        let [mut others, mut first, mut second] = [(); 3].map(|()| ResponsePermit::default());
        other.grow(&mut others, 10 * MIB, 0).now_or_never().expect("free");
        greedy
            .grow(&mut first, 8 * MIB, 0)
            .now_or_never()
            .expect("exceeds the pool");
        let mut waiting = Box::pin(greedy.grow(&mut second, 20 * MIB, 0));
        assert!((&mut waiting).now_or_never().is_none());
        assert!(greedy.grow(&mut first, 20 * MIB, 0).now_or_never().is_some());
        drop(first);
        assert!(waiting.now_or_never().is_some());
    }

    #[test]
    fn small_responses_do_not_wait_for_large_ones() {
        let (_pool, greedy, _) = pool_and_quotas();
        let _permits: Vec<ResponsePermit> = (0..3).map(|_| large(&greedy).now_or_never().expect("free")).collect();
        assert!(large(&greedy).now_or_never().is_none());
        let mut small = ResponsePermit::default();
        greedy
            .grow(&mut small, SMALL_RESPONSE_BYTES, 4 * MIB)
            .now_or_never()
            .expect("free");
        assert_eq!(small.bytes(), SMALL_RESPONSE_BYTES);
    }

    #[test]
    fn what_a_response_did_not_need_is_given_back() {
        let (pool, greedy, _) = pool_and_quotas();
        let free = || (pool.all.small.free(), pool.all.large.free(), greedy.0[0].large.free());
        let before = free();
        let mut permit = ResponsePermit::default();
        greedy.grow(&mut permit, 10, 4 * MIB).now_or_never().expect("free");
        greedy.grow(&mut permit, MIB, 4 * MIB).now_or_never().expect("free");
        assert_eq!(permit.bytes(), 4 * MIB);
        greedy.grow(&mut permit, 4 * MIB, 4 * MIB).now_or_never().expect("held");
        permit.shrink_to(MIB);
        assert_eq!(free(), (before.0 - 10, before.1 - MIB + 10, before.2 - MIB + 10));
        permit.shrink_to(4);
        assert_eq!((permit.bytes(), free()), (4, (before.0 - 4, before.1, before.2)));
        drop(permit);
        assert_eq!(free(), before);
    }

    #[test]
    fn quotas_of_disconnected_addresses_are_removed() {
        let (pool, greedy, other) = pool_and_quotas();
        assert!(Arc::ptr_eq(&greedy.0[0], &pool.quota(QuotaHolder::namespace(1)).0[0]));
        drop((greedy, other));
        let _third = pool.quota(QuotaHolder::namespace(3));
        assert_eq!(pool.quotas.lock().len(), 1);
    }
}
