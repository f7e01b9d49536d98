//! Divides a pool of memory into shares. A tenant may use three quarters of the pool, and each of its databases three
//! quarters of the tenant's share.
//!
//! Each share is a semaphore, so a request waits for its own share without holding up the requests of other tenants.

use super::response_pool::QuotaHolder;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// For one memory pool, the semaphores that limit how much of the pool each `QuotaHolder` may use. An entry lives as
/// long as its semaphore is in use.
#[derive(Default)]
pub(super) struct ShareTable(Mutex<HashMap<QuotaHolder, Weak<Semaphore>>>);

/// The semaphores that limit how much of a memory pool a client may use: one for its database, and one for its tenant.
#[derive(Clone, Default)]
pub(super) struct Shares([Option<Arc<Semaphore>>; 2]);

/// The bytes that one `BytePermit` has taken from its database's share and from its tenant's share of a memory pool.
#[derive(Default)]
pub(super) struct SharePermits([Option<OwnedSemaphorePermit>; 2]);

/// The most bytes that `holder` may take from a memory pool of `budget` bytes.
pub(super) fn share_bytes(holder: QuotaHolder, budget: usize) -> usize {
    let of_tenant = budget.min(Semaphore::MAX_PERMITS) / 4 * 3;
    match holder {
        QuotaHolder::Database(..) => of_tenant / 4 * 3,
        QuotaHolder::Tenant(_) | QuotaHolder::Address(_) => of_tenant,
    }
}

impl ShareTable {
    /// The semaphore that counts how many more bytes `holder` may take from a memory pool of `budget` bytes. Creates
    /// the semaphore if none is in use.
    pub fn get(&self, holder: QuotaHolder, budget: usize) -> Arc<Semaphore> {
        let mut shares = self.0.lock();
        shares.get(&holder).and_then(Weak::upgrade).unwrap_or_else(|| {
            shares.retain(|_, share| share.strong_count() > 0);
            let share = Arc::new(Semaphore::new(share_bytes(holder, budget)));
            shares.insert(holder, Arc::downgrade(&share));
            share
        })
    }

    /// The semaphores that limit how much `holder` may take from a memory pool of `budget` bytes. Anonymous clients get
    /// none, so only the pool's size limits them.
    pub fn shares(&self, holder: QuotaHolder, budget: usize) -> Shares {
        let holders = match holder {
            QuotaHolder::Database(tenant, _) => [Some(holder), Some(QuotaHolder::Tenant(tenant))],
            QuotaHolder::Tenant(_) => [None, Some(holder)],
            QuotaHolder::Address(_) => [None, None],
        };
        Shares(holders.map(|holder| Some(self.get(holder?, budget))))
    }
}

impl Shares {
    pub fn try_take(&self, bytes: u32) -> Option<SharePermits> {
        let mut permits = SharePermits::default();
        for (share, permit) in self.0.iter().zip(&mut permits.0) {
            if let Some(share) = share {
                *permit = Some(share.clone().try_acquire_many_owned(bytes).ok()?);
            }
        }
        Some(permits)
    }

    /// Takes `bytes` first from the database's share of the memory and then from the tenant's share, waiting for each.
    /// Because of this order, a request that waits for its database's share holds none of the tenant's memory, and so
    /// does not block the tenant's other databases.
    pub async fn take(&self, bytes: u32) -> SharePermits {
        let mut permits = SharePermits::default();
        for (share, permit) in self.0.iter().zip(&mut permits.0) {
            if let Some(share) = share {
                *permit = share.clone().acquire_many_owned(bytes).await.ok();
            }
        }
        permits
    }
}

impl SharePermits {
    /// The database's and the tenant's shares of the memory pool, from which these permits were taken. `None` if there
    /// are no permits.
    pub fn source(&self) -> Option<Shares> {
        let shares = self
            .0
            .each_ref()
            .map(|permit| Some(permit.as_ref()?.semaphore().clone()));
        shares.iter().any(Option::is_some).then_some(Shares(shares))
    }

    pub fn absorb(&mut self, other: Self) {
        for pair in self.0.iter_mut().zip(other.0) {
            match pair {
                (Some(own), Some(more)) if Arc::ptr_eq(own.semaphore(), more.semaphore()) => own.merge(more),
                // Permits of different semaphores can't be merged, so release the permit of `other`. This happens if a
                // user is deleted during a request, so that the request's later bytes are charged to another share of
                // the memory pool.
                (Some(_), _) => {}
                (none, more) => *none = more,
            }
        }
    }

    pub fn shrink_to(&mut self, bytes: usize) {
        for permit in self.0.iter_mut().flatten() {
            drop(permit.split(permit.num_permits().saturating_sub(bytes)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::QuotaHolder;
    use crate::{BytePermit, BytePool, ResponsePool, ResponseReservation};
    use futures::FutureExt;
    use std::sync::Arc;

    async fn take(pool: &BytePool, bytes: usize) -> BytePermit {
        let mut permit = BytePermit::default();
        pool.grow(&mut permit, bytes).await;
        permit
    }

    #[test]
    fn the_waiting_requests_of_a_database_hold_up_no_other() {
        let pool = BytePool::new(1600);
        let greedy = pool.for_holder(QuotaHolder::database(1, 1));
        let within = take(&greedy, 900).now_or_never().unwrap();
        let _beyond = take(&greedy, 700).now_or_never().unwrap();
        let mut waiting = Box::pin(take(&greedy, 500));
        assert!((&mut waiting).now_or_never().is_none());
        let _neighbour = take(&pool.for_holder(QuotaHolder::database(1, 2)), 300)
            .now_or_never()
            .unwrap();
        assert!(
            take(&pool.for_holder(QuotaHolder::database(1, 3)), 1)
                .now_or_never()
                .is_none()
        );
        let _other = take(&pool.for_holder(QuotaHolder::namespace(2)), 400)
            .now_or_never()
            .unwrap();
        drop(within);
        assert!(waiting.now_or_never().is_some());
    }

    #[test]
    fn a_permit_grows_and_shrinks_in_its_first_share() {
        let pool = BytePool::new(1600);
        let first = pool.for_holder(QuotaHolder::database(1, 1));
        let mut permit = first.try_take(100).unwrap();
        pool.for_holder(QuotaHolder::namespace(2))
            .grow(&mut permit, 800)
            .now_or_never()
            .unwrap();
        assert!(first.try_take(1).is_none());
        permit.shrink_to(100);
        assert!(first.try_take(800).is_some());
    }

    #[test]
    fn fetches_and_other_responses_of_a_database_have_one_share() {
        const MIB: usize = 1 << 20;
        let memory = Arc::new(ResponsePool::new(16 * MIB));
        let reservation = ResponseReservation::new(&memory, QuotaHolder::database(1, 1));
        reservation.try_reserve(4 * MIB).unwrap();
        let fetch_all = |holder| Vec::from_iter(std::iter::from_fn(|| memory.for_fetches(holder).try_take(MIB)));
        let permit = [
            QuotaHolder::database(1, 1),
            QuotaHolder::database(1, 2),
            QuotaHolder::namespace(2),
        ]
        .map(fetch_all);
        assert_eq!(permit.map(|permits| permits.len()), [4, 3, 4]);
    }
}
