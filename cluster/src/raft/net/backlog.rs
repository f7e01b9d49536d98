//! Applies the reassignment rate to a new replica that catches up from the leader's Raft log.
//!
//! Only the entries by which the replica gains on the leader are charged. New writes are thus never throttled.

use super::super::{NEAR_BYTES, NEAR_ENTRIES, Range, RangeHost};
use super::session::size;
use super::source_stats::MIN_FETCH_BYTES;
use super::throttle::FetchPurpose;
use proto::AppendRequest;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use storage::ids::{RangeId, SYSTEM_RANGE};
use tokio::time::timeout;

/// The longest delay of one request. The leader ends a session whose follower does not respond.
const MAX_DELAY: Duration = Duration::from_secs(1);

/// Tracks how far the follower of one replication session is behind.
#[derive(Default)]
pub(super) struct Backlog {
    /// The fewest committed entries that the follower has lacked so far.
    least_lag: Option<u64>,
}

impl Backlog {
    /// Charges a request to the reassignment rate if that applies. The future ends when the request may be handled.
    pub fn throttle(&mut self, host: &RangeHost, request: &AppendRequest) -> impl Future<Output = ()> + use<> {
        let throttle = self.charge(host, request).then(|| host.inner.fetch_throttle.clone());
        async move {
            if let Some(throttle) = throttle {
                // After a timeout, the debt remains for later requests.
                let _ = timeout(MAX_DELAY, throttle.until_repaid(FetchPurpose::Reassignment)).await;
            }
        }
    }

    /// Returns whether the request must wait for the rate.
    fn charge(&mut self, host: &RangeHost, request: &AppendRequest) -> bool {
        let entries = request.entries.len() as u64;
        let last = request.prev.map_or(0, |prev| prev.index).saturating_add(entries);
        let lag = request.committed.map_or(0, |id| id.index).saturating_sub(last);
        let gained = self.gain(lag).min(entries);
        let id = RangeId(request.range);
        // A replica that lags may be a voter without knowing it yet.
        let is_exempt = |range: Range| range.votes() || range.state().is_awaited.load(Relaxed);
        if gained == 0 || id == SYSTEM_RANGE || host.range(id).is_none_or(is_exempt) {
            return false;
        }
        let bytes = size(request) as u64;
        if bytes < u64::from(MIN_FETCH_BYTES) {
            return false;
        }
        let charged = (bytes * gained / entries) as usize;
        host.inner.fetch_throttle.settle(0, charged, FetchPurpose::Reassignment);
        // A replica near the end of the log may be a voter without knowing it yet. A delay could then stall commits.
        lag > NEAR_ENTRIES || lag * bytes / entries > NEAR_BYTES
    }

    /// By how many entries `lag` is below all earlier values.
    fn gain(&mut self, lag: u64) -> u64 {
        let before = self.least_lag.unwrap_or(lag);
        self.least_lag = Some(before.min(lag));
        before.saturating_sub(lag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_only_keeps_up_with_the_writes_is_not_charged() {
        let mut backlog = Backlog::default();
        assert_eq!(
            [90, 90, 80, 95, 80, 0, 0].map(|lag| backlog.gain(lag)),
            [0, 0, 10, 0, 0, 80, 0]
        );
    }
}
