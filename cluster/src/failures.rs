//! Backs off background work that keeps failing in the same way, and lists it for INFO FOR HEALTH.
//!
//! Elections, leases and reconnects must keep their timing, so they don't use this. `membership/progress.rs` finds the
//! work that hangs without failing.

use parking_lot::Mutex;
use proto::RepeatedFailure;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::{BrokerId, NodeId, PartitionId, RangeId};
use tokio::time::Instant;

/// Work backs off, and is reported, once it has failed this often in a row for the same reason.
const REPEATED: u32 = 3;
/// The pause doubles at most this often. It stays short, because a quorum may wait for the work.
const MAX_DOUBLINGS: u32 = 2;
/// A failure is forgotten if the work has not failed again this long after its pause. It is then no longer wanted.
const FORGET_AFTER: Duration = Duration::from_secs(60);
/// The most failures in a status report, and the most characters of each reason.
const MAX_REPORTED: usize = 5;
const MAX_REASON: usize = 400;

/// Background work that is retried until it succeeds. Its text follows "failed to".
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub enum Work {
    /// The repair of the damaged segment with this offset.
    #[display("repair offset {_1} of partition {_0}")]
    Repair(PartitionId, i64),
    #[display("send a snapshot of range {_0} to {_1}")]
    Snapshot(RangeId, NodeId),
    #[display("change the replicas of range {_0}")]
    ReplicaChange(RangeId),
    #[display("adopt the node of broker {}", _0.0)]
    Adoption(BrokerId),
    #[display("reconcile its ranges with the catalog after a forced recovery")]
    Reconciliation,
}

/// The work whose last attempt has failed, with one entry each. Cheap to clone; all clones share their state.
#[derive(Clone, Default)]
pub struct Failures(Arc<Mutex<BTreeMap<Work, Failure>>>);

struct Failure {
    reason: String,
    count: u32,
    retry_at: Instant,
}

impl Failures {
    /// Records a failed attempt, and returns the pause before the next one. That is `pause` at first. It doubles with
    /// the third and the fourth failure in a row that have the same `reason`.
    pub fn note(&self, work: Work, reason: &str, pause: Duration) -> Duration {
        let reason: String = reason.chars().take(MAX_REASON).collect();
        let mut failures = self.0.lock();
        failures.retain(|_, failure| failure.is_recent());
        let same = failures.get(&work).filter(|last| last.reason == reason);
        let count = same.map_or(1, |last| last.count.saturating_add(1));
        let pause = pause * (1 << count.saturating_sub(REPEATED - 1).min(MAX_DOUBLINGS));
        let retry_at = Instant::now() + pause;
        failures.insert(
            work,
            Failure {
                reason,
                count,
                retry_at,
            },
        );
        pause
    }

    /// Whether the pause after the last failure of `work` still lasts.
    pub fn is_paused(&self, work: Work) -> bool {
        let failures = self.0.lock();
        failures.get(&work).is_some_and(|last| Instant::now() < last.retry_at)
    }

    /// Forgets the failures of `work`, because it has succeeded or is no longer wanted.
    pub fn clear(&self, work: Work) {
        self.0.lock().remove(&work);
    }

    /// Forgets the failures of all work that `is_wanted` rejects.
    pub fn retain(&self, is_wanted: impl Fn(Work) -> bool) {
        self.0.lock().retain(|work, _| is_wanted(*work));
    }

    /// Some of the work that keeps failing. Also forgets old failures.
    pub fn repeated(&self) -> Vec<RepeatedFailure> {
        let mut failures = self.0.lock();
        failures.retain(|_, failure| failure.is_recent());
        let repeated = failures.iter().filter(|(_, failure)| failure.count >= REPEATED);
        let report = |(work, failure): (&Work, &Failure)| RepeatedFailure {
            work: work.to_string(),
            reason: failure.reason.clone(),
            count: failure.count,
        };
        repeated.take(MAX_REPORTED).map(report).collect()
    }
}

impl Failure {
    fn is_recent(&self) -> bool {
        self.retry_at.elapsed() < FORGET_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORK: Work = Work::ReplicaChange(RangeId(7));
    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn the_third_failure_for_one_reason_backs_off_and_is_reported() {
        let failures = Failures::default();
        let fail = |reason| (failures.note(WORK, reason, SECOND).as_secs(), failures.repeated().len());
        let outcomes = ["a", "a", "b", "b", "b", "b", "b", "a"].map(fail);
        assert_eq!(
            outcomes,
            [(1, 0), (1, 0), (1, 0), (1, 0), (2, 1), (4, 1), (4, 1), (1, 0)]
        );
        assert!(failures.is_paused(WORK));
        tokio::time::advance(SECOND).await;
        assert!(!failures.is_paused(WORK));
    }

    #[tokio::test(start_paused = true)]
    async fn work_that_is_not_tried_again_is_forgotten() {
        let failures = Failures::default();
        let pauses = [(); 3].map(|()| failures.note(WORK, "a", SECOND));
        tokio::time::advance(pauses[2] + FORGET_AFTER).await;
        assert_eq!(failures.repeated(), []);
    }
}
