//! The changes of ranges that this node leads: at most one per range at a time.
//!
//! A leader transfer interrupts the range for a moment. If leadership does not stay on the preferred member, because
//! that member is overloaded or its connections are slow, transfers would repeat without end. Each further transfer
//! therefore waits twice as long, until leadership has stayed for a while.

use super::steps::Step;
use crate::raft::{ChangeError, RangeHost};
use futures::FutureExt;
use std::collections::BTreeMap;
use std::time::Duration;
use storage::ids::RangeId;
use storage::tasks;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

/// A change that takes longer is reconsidered. Raft may still complete it.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause of a range after a refused change.
const REFUSAL_BACKOFF: Duration = Duration::from_secs(2);

/// Pause after the first leader transfer.
const MIN_BACKOFF: Duration = Duration::from_secs(2);
/// The least pause after a failed transfer. It cost the range an election, and the members are probably overloaded.
const FAILURE_BACKOFF: Duration = Duration::from_secs(15);
/// The longest pause.
const MAX_BACKOFF: Duration = Duration::from_secs(64);
/// After this time without a transfer, the pauses start anew.
const BACKOFF_RESET: Duration = Duration::from_secs(180);

#[derive(Default)]
pub(super) struct Changes {
    /// Each returns whether it was a failed leader transfer.
    running: BTreeMap<RangeId, JoinHandle<bool>>,
    transfers: BTreeMap<RangeId, LastTransfer>,
}

/// The last leader transfer of a range.
struct LastTransfer {
    at: Instant,
    pause: Duration,
    failed: bool,
}

impl Changes {
    /// Starts a step, unless another one is in progress.
    pub fn consider(&mut self, host: &RangeHost, range: RangeId, step: Step) {
        if let Some(change) = self.running.get_mut(&range) {
            let Some(ended) = change.now_or_never() else { return };
            self.running.remove(&range);
            if ended.unwrap_or_default() {
                self.transfer_failed(range);
            }
        }
        if self.is_due(range, &step, Instant::now()) {
            self.running
                .insert(range, tasks::spawn("voter-change", execute(host.clone(), range, step)));
        }
    }

    /// Lets the next leader transfer of a range start after the shortest pause.
    pub fn hurry(&mut self, range: RangeId) {
        if self
            .transfers
            .get(&range)
            .is_some_and(|last| last.at.elapsed() >= MIN_BACKOFF)
        {
            self.transfers.remove(&range);
        }
    }

    /// Whether a step may start now. Only leader transfers have to wait.
    fn is_due(&mut self, range: RangeId, step: &Step, now: Instant) -> bool {
        if !matches!(step, Step::Transfer(_)) {
            return true;
        }
        let least = |last: &LastTransfer| if last.failed { FAILURE_BACKOFF } else { Duration::ZERO };
        let pause = match self.transfers.get(&range) {
            Some(last) if now < last.at + last.pause.max(least(last)) => return false,
            Some(last) if now < last.at + BACKOFF_RESET => (last.pause * 2).min(MAX_BACKOFF),
            _ => MIN_BACKOFF,
        };
        let (at, failed) = (now, false);
        self.transfers.insert(range, LastTransfer { at, pause, failed });
        true
    }

    fn transfer_failed(&mut self, range: RangeId) {
        self.transfers.entry(range).and_modify(|last| last.failed = true);
    }
}

/// Executes a step. Returns whether it was a failed leader transfer.
async fn execute(host: RangeHost, range: RangeId, step: Step) -> bool {
    let change = async {
        match step.clone() {
            Step::AddLearner(node) => host.add_learner(range, node).await,
            Step::RemoveLearner(node) => host.remove_learner(range, node).await,
            Step::Voters(voters) => host.change_voters(range, voters).await,
            Step::Transfer(to) => host.transfer_leader(range, to).await,
        }
    };
    match timeout(CHANGE_TIMEOUT, change).await {
        Ok(Ok(())) => tracing::info!(%range, ?step, "changed the members of a range"),
        // The new leader continues, or this one does once it can.
        Ok(Err(ChangeError::NotLeader { .. } | ChangeError::Busy)) => {}
        Ok(Err(error)) => {
            tracing::warn!(%range, ?step, %error, "cannot change the members of a range");
            if let Step::Transfer(_) = step {
                return true;
            }
            tokio::time::sleep(REFUSAL_BACKOFF).await;
        }
        Err(_) => tracing::warn!(%range, ?step, "changing the members of a range took too long"),
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use storage::ids::NodeId;

    /// Regression test: after a failed transfer, the range also delayed copies that it lacked.
    #[test]
    fn a_failed_transfer_delays_no_other_change() {
        let (range, to, now) = (RangeId(1), Step::Transfer(NodeId(2)), Instant::now());
        let mut changes = Changes::default();
        assert!(changes.is_due(range, &to, now));
        changes.transfer_failed(range);
        let soon = now + Duration::from_secs(10);
        assert!(!changes.is_due(range, &to, soon));
        assert!(changes.is_due(range, &Step::AddLearner(NodeId(3)), soon));
        assert!(changes.is_due(RangeId(2), &to, soon));
        assert!(changes.is_due(range, &to, now + Duration::from_secs(20)));
    }

    #[test]
    fn repeated_transfers_back_off() {
        let (range, to, mut now) = (RangeId(1), Step::Transfer(NodeId(2)), Instant::now());
        let mut changes = Changes::default();
        assert!(changes.is_due(range, &to, now));
        for seconds in [2, 4, 8, 16, 32, 64, 64, 64] {
            let pause = Duration::from_secs(seconds);
            assert!(!changes.is_due(range, &to, now + pause - Duration::from_millis(1)));
            now += pause;
            assert!(changes.is_due(range, &to, now));
        }
        now += BACKOFF_RESET;
        assert!(changes.is_due(range, &to, now));
        assert!(changes.is_due(range, &to, now + MIN_BACKOFF), "the pauses started anew");
    }
}
