//! Limits the rate and the memory with which a node fetches records from other replicas. All ranges share the limits.
//!
//! A new replica that only got the reassignment rate would never catch up with a range that is written faster. So the
//! bytes that are written to its range meanwhile are credited, and the rate limits how fast the backlog shrinks.

use super::source_stats::{MAX_FETCH_BYTES, MIN_FETCH_BYTES};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::NodeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

/// The most bytes that a node has requested and not yet passed to its ranges.
const MAX_IN_FLIGHT_BYTES: usize = 4 * MAX_FETCH_BYTES as usize;
/// The most debt of new replicas, in bytes. Entries arrive even if the rate does not allow them, and must not stall
/// later reassignments.
const MAX_DEBT: f64 = 64e6;
/// The most unused credit, in bytes. It bounds the burst after a period in which the link was the bottleneck.
const MAX_CREDIT: f64 = 64e6;
/// Unused credit expires once none was added for this long, so that a later reassignment does not inherit it.
const CREDIT_LIFETIME: Duration = Duration::from_secs(3);
/// In the recent fetch rate, the weight of fetched bytes decays exponentially with their age. This is the time constant
/// of that decay, in seconds.
const RECENT_SECONDS: f64 = 3.0;
/// A throttled fetch checks the limits again after at most this time, because the settings or its purpose may change.
const LONGEST_WAIT: Duration = Duration::from_millis(250);

/// Why a replica fetches records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::raft) enum FetchPurpose {
    /// A voter has fallen behind.
    CatchUp,
    /// The replica is new, so the reassignment rate applies.
    Reassignment,
    /// The range can't commit until this replica has caught up, so no rate applies.
    Quorum,
}

/// Limits and measures the rate at which this node fetches the records of snapshots from other members.
pub(in crate::raft) struct FetchThrottle {
    fetches: Mutex<Fetches>,
    memory: Arc<Semaphore>,
    /// The share of `memory` for each member with requests. It is half, so that a hung member can't block all fetches.
    shares: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
}

/// The memory that is reserved for one request.
pub(in crate::raft) struct FetchPermit {
    _share: OwnedSemaphorePermit,
    memory: OwnedSemaphorePermit,
    /// The purpose for which the bytes were charged.
    pub purpose: FetchPurpose,
}

impl FetchPermit {
    pub fn bytes(&self) -> usize {
        self.memory.num_permits()
    }
}

async fn acquire(semaphore: Arc<Semaphore>, bytes: u32) -> OwnedSemaphorePermit {
    let permit = semaphore.acquire_many_owned(bytes).await;
    permit.expect("the semaphore is never closed")
}

struct Fetches {
    /// The rate limit for all records that this node fetches from other members, in bytes per second.
    rate: Option<u64>,
    /// The limit on the fetches for new replicas, in bytes per second. It is 0 while reassignments are paused.
    reassignment_rate: Option<u64>,
    /// Bytes that were fetched in excess of `rate`. Fetches wait until this debt is paid off.
    debt: f64,
    /// Bytes that were fetched in excess of `reassignment_rate`. Negative while there is unused credit.
    reassignment_debt: f64,
    credited: Instant,
    /// The recent fetch rate in bytes per second, as an exponentially weighted average.
    recent: f64,
    updated: Instant,
}

impl Fetches {
    fn update(&mut self) -> &mut Self {
        let seconds = std::mem::replace(&mut self.updated, Instant::now())
            .elapsed()
            .as_secs_f64();
        let repaid = |debt: f64, rate: Option<u64>| rate.map_or(0.0, |rate| (debt - seconds * rate as f64).max(0.0));
        self.debt = repaid(self.debt, self.rate);
        if self.reassignment_debt > 0.0 || self.credited.elapsed() > CREDIT_LIFETIME {
            self.reassignment_debt = repaid(self.reassignment_debt, self.reassignment_rate);
        }
        self.recent *= (-seconds / RECENT_SECONDS).exp();
        self
    }

    fn charge(&mut self, bytes: f64, purpose: FetchPurpose) {
        if purpose != FetchPurpose::Quorum {
            self.debt += bytes;
        }
        if purpose == FetchPurpose::Reassignment && self.reassignment_rate != Some(0) {
            self.reassignment_debt = MAX_DEBT.min(self.reassignment_debt + bytes);
        }
    }

    /// The limits that apply, each as its rate and its debt.
    fn limits(&self, purpose: FetchPurpose) -> impl Iterator<Item = (f64, f64)> + use<> {
        let reassignment_rate = self.reassignment_rate.filter(|_| purpose == FetchPurpose::Reassignment);
        let rate = self.rate.filter(|_| purpose != FetchPurpose::Quorum);
        let limits = [(rate, self.debt), (reassignment_rate, self.reassignment_debt)];
        limits.into_iter().filter_map(|(rate, debt)| Some((rate? as f64, debt)))
    }

    /// How long to wait before checking the limits again. `None` if a fetch may begin now.
    fn delay(&self, purpose: FetchPurpose) -> Option<Duration> {
        let waits = self
            .limits(purpose)
            .map(|(rate, debt)| if rate > 0.0 { debt / rate } else { f64::MAX });
        let seconds = waits.fold(0.0, f64::max).min(LONGEST_WAIT.as_secs_f64());
        (seconds > 0.0).then(|| Duration::from_secs_f64(seconds.max(0.001)))
    }

    /// Charges a request and returns its size, or returns how long to wait. A low rate makes requests small, so that
    /// the traffic is even.
    fn try_admit(&mut self, wanted: u32, purpose: FetchPurpose) -> Result<u32, Duration> {
        if let Some(delay) = self.delay(purpose) {
            return Err(delay);
        }
        let allowed = self.limits(purpose).map(|(rate, debt)| (rate / 8.0 - debt) as u32);
        let bytes = allowed.fold(wanted, u32::min).clamp(MIN_FETCH_BYTES, MAX_FETCH_BYTES);
        self.charge(bytes.into(), purpose);
        Ok(bytes)
    }
}

impl FetchThrottle {
    pub fn new(rate: Option<u64>) -> Self {
        Self {
            fetches: Mutex::new(Fetches {
                rate: rate.map(|rate| rate.max(1)),
                reassignment_rate: None,
                debt: 0.0,
                reassignment_debt: 0.0,
                credited: Instant::now(),
                recent: 0.0,
                updated: Instant::now(),
            }),
            memory: Arc::new(Semaphore::new(MAX_IN_FLIGHT_BYTES)),
            shares: Mutex::default(),
        }
    }

    pub fn set_reassignment_rate(&self, rate: Option<u64>) {
        self.fetches.lock().update().reassignment_rate = rate;
    }

    /// Waits until a request may be sent. The result has a permit for each byte that the request may ask for. These
    /// bytes are charged at once, so that concurrent requests can't exceed the rate together.
    pub async fn admit(&self, source: NodeId, wanted: u32, purpose: impl Fn() -> FetchPurpose) -> FetchPermit {
        loop {
            let purpose = purpose();
            let admitted = self.fetches.lock().update().try_admit(wanted, purpose);
            match admitted {
                Ok(bytes) => {
                    return FetchPermit {
                        _share: acquire(self.share_of(source), bytes).await,
                        memory: acquire(self.memory.clone(), bytes).await,
                        purpose,
                    };
                }
                Err(delay) => sleep(delay).await,
            }
        }
    }

    fn share_of(&self, source: NodeId) -> Arc<Semaphore> {
        let mut shares = self.shares.lock();
        shares.retain(|_, share| Arc::strong_count(share) > 1);
        let create = || Arc::new(Semaphore::new(MAX_IN_FLIGHT_BYTES / 2));
        shares.entry(source).or_insert_with(create).clone()
    }

    /// Corrects the charge for a request to the bytes that have arrived.
    pub fn settle(&self, admitted: usize, received: usize, purpose: FetchPurpose) {
        let mut fetches = self.fetches.lock();
        fetches.update().charge(received as f64 - admitted as f64, purpose);
        fetches.recent += received as f64 / RECENT_SECONDS;
    }

    /// Lets new replicas fetch `bytes` beyond the reassignment rate, because that much was written to their ranges.
    pub fn credit(&self, bytes: u64) {
        let mut fetches = self.fetches.lock();
        let fetches = fetches.update();
        fetches.reassignment_debt = (fetches.reassignment_debt - bytes as f64).max(-MAX_CREDIT);
        fetches.credited = Instant::now();
    }

    /// Waits until the bytes that were charged so far are within the rates.
    pub async fn until_repaid(&self, purpose: FetchPurpose) {
        loop {
            let delay = self.fetches.lock().update().delay(purpose);
            let Some(delay) = delay else { return };
            sleep(delay).await;
        }
    }

    /// The average fetch rate of the last few seconds, in bytes per second.
    pub fn recent_rate(&self) -> u64 {
        self.fetches.lock().update().recent as u64
    }
}

#[cfg(test)]
mod tests {
    use super::FetchPurpose::{CatchUp, Quorum, Reassignment};
    use super::*;
    use futures::FutureExt;

    /// The MB per second that a replica fetches while its range gets `write_rate` bytes per second.
    async fn fetch_rate(throttle: &FetchThrottle, purpose: FetchPurpose, write_rate: f64) -> u64 {
        let start = Instant::now();
        let mut total = 0;
        while start.elapsed().as_secs() < 100 {
            let before = Instant::now();
            let bytes = throttle.admit(NodeId(1), MAX_FETCH_BYTES, || purpose).await.bytes();
            sleep(Duration::from_millis(5)).await;
            throttle.settle(bytes, bytes, purpose);
            throttle.credit((before.elapsed().as_secs_f64() * write_rate) as u64);
            total += bytes;
        }
        (total as f64 / 100e6).round() as u64
    }

    #[tokio::test(start_paused = true)]
    async fn the_reassignment_rate_limits_only_new_replicas() {
        let throttle = FetchThrottle::new(Some(20_000_000));
        throttle.set_reassignment_rate(Some(5_000_000));
        assert_eq!(fetch_rate(&throttle, CatchUp, 0.0).await, 20);
        assert_eq!(fetch_rate(&throttle, Reassignment, 0.0).await, 5);
        assert!((4_500_000..5_500_000).contains(&throttle.recent_rate()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_replica_fetches_the_rate_plus_what_is_written() {
        let throttle = FetchThrottle::new(None);
        throttle.set_reassignment_rate(Some(5_000_000));
        assert_eq!(fetch_rate(&throttle, Reassignment, 40e6).await, 45);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_stops_only_new_replicas() {
        let throttle = FetchThrottle::new(None);
        let admits = |purpose| throttle.admit(NodeId(1), 1, move || purpose).now_or_never().is_some();
        throttle.set_reassignment_rate(Some(0));
        throttle.credit(1_000_000);
        assert!(admits(CatchUp) && !admits(Reassignment));
        throttle.set_reassignment_rate(None);
        assert!(admits(Reassignment));
    }

    #[tokio::test(start_paused = true)]
    async fn a_sleeping_fetch_goes_on_once_a_quorum_waits_for_it_and_leaves_no_debt() {
        let throttle = FetchThrottle::new(Some(1));
        throttle.set_reassignment_rate(Some(0));
        let purpose = std::cell::Cell::new(Reassignment);
        let mut admitted = std::pin::pin!(throttle.admit(NodeId(1), u32::MAX, || purpose.get()));
        assert!((&mut admitted).now_or_never().is_none());
        purpose.set(Quorum);
        assert_eq!(admitted.await.bytes(), MAX_FETCH_BYTES as usize);
        assert!(throttle.admit(NodeId(1), 1, || CatchUp).now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn the_bytes_in_flight_are_bounded() {
        let throttle = FetchThrottle::new(None);
        let requests = (0..9).filter_map(|node| throttle.admit(NodeId(node), u32::MAX, || CatchUp).now_or_never());
        let permits: Vec<_> = requests.collect();
        assert_eq!(
            permits.iter().map(FetchPermit::bytes).sum::<usize>(),
            MAX_IN_FLIGHT_BYTES
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_source_leaves_memory_for_the_others() {
        let throttle = FetchThrottle::new(None);
        let admit = |node| throttle.admit(NodeId(node), u32::MAX, || CatchUp).now_or_never();
        let _hung = [1; 9].map(admit);
        assert!(admit(2).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn entries_leave_a_bounded_debt_and_none_during_a_pause() {
        for (rate, debt) in [(0, 0.0), (1000, MAX_DEBT)] {
            let throttle = FetchThrottle::new(None);
            throttle.set_reassignment_rate(Some(rate));
            throttle.settle(0, 1 << 30, Reassignment);
            assert!(throttle.fetches.lock().reassignment_debt <= debt);
        }
    }
}
