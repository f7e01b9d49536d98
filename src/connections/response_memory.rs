//! Memory of responses, divided so that one client's responses don't block those of others.
//!
//! ```text
//!   the first 128 KiB of a response     -> small: a sixteenth of the budget, reserved for them
//!   the rest                            -> the quota of the client's address: three quarters of `large` -> large
//! ```
//!
//! The rest is taken in one step, up to the maximum size of the response, and the surplus is returned.
//! Responses that grow step by step would block each other.

use super::memory::{BytePermit, BytePool};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

/// Size up to which a response never waits for larger ones.
pub const SMALL_RESPONSE_BYTES: usize = 128 << 10;

/// The response memory of all ports.
pub struct ResponseMemory {
    small: BytePool,
    large: BytePool,
    /// Quotas by client address. An entry lives as long as a connection from the address.
    quotas: Mutex<HashMap<IpAddr, Weak<BytePool>>>,
}

/// Where the responses of one connection take their memory from.
pub struct ResponseQuota {
    answers: Arc<ResponseMemory>,
    quota: Arc<BytePool>,
}

/// Memory of one response. Dropping it returns the memory.
#[derive(Default)]
pub struct ResponsePermit {
    small: BytePermit,
    share: BytePermit,
    large: BytePermit,
}

impl ResponseMemory {
    /// Memory of `budget` bytes in all.
    pub fn new(budget: usize) -> Self {
        let small = budget / 16;
        Self {
            small: BytePool::new(small),
            large: BytePool::new(budget - small),
            quotas: Mutex::default(),
        }
    }

    /// Bytes in use, and their limit.
    pub(super) fn usage(&self) -> (usize, usize) {
        let budget = self.small.budget() + self.large.budget();
        (self.small.used() + self.large.used(), budget)
    }

    /// Takes `bytes` from `large` if they are free now.
    pub fn try_take(&self, bytes: usize) -> Option<BytePermit> {
        self.large.try_take(bytes)
    }

    /// True if a response waits for memory, or had to be shortened within the last two seconds.
    pub fn is_contended(&self) -> bool {
        let quotas = self.quotas.lock();
        // A used-up quota counts, too: responses to that address wait for it.
        let mut shares = quotas.values().filter_map(Weak::upgrade);
        self.small.is_contended() || self.large.is_contended() || shares.any(|share| share.is_contended())
    }

    /// The response memory for a connection from this address.
    pub fn quota(self: &Arc<Self>, address: IpAddr) -> ResponseQuota {
        let mut shares = self.quotas.lock();
        let share = shares.get(&address).and_then(Weak::upgrade).unwrap_or_else(|| {
            shares.retain(|_, share| share.strong_count() > 0);
            let share = Arc::new(BytePool::new(self.large.budget() / 4 * 3));
            shares.insert(address, Arc::downgrade(&share));
            share
        });
        ResponseQuota {
            answers: self.clone(),
            quota: share,
        }
    }
}

impl ResponseQuota {
    /// Grows `permit` to at least `bytes`, and waits while too much is in use. Beyond [`SMALL_RESPONSE_BYTES`], it takes `most` in one
    /// step.
    pub async fn grow(&self, permit: &mut ResponsePermit, bytes: usize, most: usize) {
        let held = permit.bytes();
        if bytes <= held {
            return;
        }
        if bytes <= SMALL_RESPONSE_BYTES {
            self.answers.small.grow(&mut permit.small, bytes - held).await;
        } else {
            let more = bytes.max(most.min(self.quota.budget())) - held;
            self.quota.grow(&mut permit.share, more).await;
            self.answers.large.grow(&mut permit.large, more).await;
        }
    }
}

impl ResponsePermit {
    /// The bytes that it holds.
    pub fn bytes(&self) -> usize {
        self.small.bytes() + self.large.bytes()
    }

    /// Returns what exceeds `bytes`.
    pub fn shrink_to(&mut self, bytes: usize) {
        let many = bytes.saturating_sub(self.small.bytes());
        self.share.shrink_to(many);
        self.large.shrink_to(many);
        self.small.shrink_to(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    const MIB: usize = 1 << 20;

    fn purses() -> (Arc<ResponseMemory>, ResponseQuota, ResponseQuota) {
        let answers = Arc::new(ResponseMemory::new(16 * MIB));
        let (greedy, other) = (answers.quota([10, 0, 0, 1].into()), answers.quota([10, 0, 0, 2].into()));
        (answers, greedy, other)
    }

    async fn large(client_quota: &ResponseQuota) -> ResponsePermit {
        let mut permit = ResponsePermit::default();
        client_quota.grow(&mut permit, SMALL_RESPONSE_BYTES + 1, 4 * MIB).await;
        permit
    }

    #[test]
    fn one_address_leaves_memory_to_the_others() {
        let (answers, greedy, other) = purses();
        // Two responses fit the quota, and one more is let through.
        let permits: Vec<ResponsePermit> = (0..3).map(|_| large(&greedy).now_or_never().expect("free")).collect();
        let waiting = large(&greedy);
        let mut waiting = Box::pin(waiting);
        assert!((&mut waiting).now_or_never().is_none());
        assert!(answers.is_contended());
        let its = large(&other).now_or_never().expect("not the greedy one's");
        assert_eq!(its.bytes(), 4 * MIB);
        drop(permits);
        assert!((&mut waiting).now_or_never().is_some());
        assert!(!answers.is_contended());
    }

    #[test]
    fn small_answers_do_not_wait_for_large_ones() {
        let (_answers, greedy, _) = purses();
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
    fn what_an_answer_did_not_need_is_given_back() {
        let (answers, greedy, _) = purses();
        let free = || (answers.small.free(), answers.large.free(), greedy.quota.free());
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
        let (answers, greedy, other) = purses();
        assert!(Arc::ptr_eq(&greedy.quota, &answers.quota([10, 0, 0, 1].into()).quota));
        drop((greedy, other));
        let _third = answers.quota([10, 0, 0, 3].into());
        assert_eq!(answers.quotas.lock().len(), 1);
    }
}
