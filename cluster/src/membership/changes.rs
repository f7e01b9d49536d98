//! Runs membership changes and leader transfers for the ranges that this node leads, at most one per range at a time.

use super::steps::Step;
use crate::failures::Work;
use crate::raft::{ChangeError, RangeHost};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::RangeId;
use storage::tasks;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

/// The pause before the next change of a range, after a change was refused or has failed.
const REFUSAL_BACKOFF: Duration = Duration::from_secs(2);
/// The pause before a range's leader transfer is tried again after a failure. Each failed transfer costs an election.
///
/// `HoldDowns` makes leaders avoid the target of a failed transfer, but that is not enough. A leader that must step
/// down picks the same target again if no other voter is ready.
const TRANSFER_BACKOFF: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Changes {
    running: BTreeMap<RangeId, JoinHandle<()>>,
    /// A resignation does not wait for the running change, whose commit may be just as overdue as the others.
    resigning: BTreeMap<RangeId, JoinHandle<()>>,
    failed_transfers: FailedTransfers,
}

/// The time of the last failed leader transfer of each range.
type FailedTransfers = Arc<Mutex<BTreeMap<RangeId, Instant>>>;

impl Changes {
    /// Whether a planned leader transfer of the range must wait, because a transfer has failed recently.
    pub fn delays_transfer(&self, range: RangeId) -> bool {
        let mut failed = self.failed_transfers.lock();
        failed.retain(|_, at| at.elapsed() < TRANSFER_BACKOFF);
        failed.contains_key(&range)
    }

    /// Starts the membership change or leader transfer `step` in the background, unless one is already running for the
    /// range. Returns whether it was started.
    pub fn consider(&mut self, host: &RangeHost, range: RangeId, step: &Step) -> bool {
        if !step.moves_leadership() && host.failures().is_paused(Work::ReplicaChange(range)) {
            return false;
        }
        let running = match step {
            Step::Resign(_) => &mut self.resigning,
            _ => &mut self.running,
        };
        running.retain(|_, change| !change.is_finished());
        let Entry::Vacant(idle) = running.entry(range) else {
            return false;
        };
        idle.insert(tasks::spawn(
            "voter-change",
            execute(host.clone(), range, step.clone(), self.failed_transfers.clone()),
        ));
        true
    }
}

async fn execute(host: RangeHost, range: RangeId, step: Step, failed_transfers: FailedTransfers) {
    let change = async {
        match step.clone() {
            Step::AddLearner(node) => host.add_learner(range, node).await,
            Step::RemoveLearner(node) => host.remove_learner(range, node).await,
            Step::Voters(voters) => host.change_voters(range, voters).await,
            Step::Transfer(to) => host.transfer_leader(range, to).await,
            Step::Resign(term) => host.abdicate(range, term).await,
        }
    };
    let subject = if step.moves_leadership() { "leader" } else { "replicas" };
    let members = host.liveness();
    let shown = members.with_names(format!("{step:?}"));
    // After a timeout, the control loop decides again, although Raft may still complete the change.
    // The limit outlasts the waits of a transfer, because a leader must resign if its transfer fails.
    let outcome = timeout(host.timing().synced_response() + host.timing().failover(), change).await;
    if !step.moves_leadership() {
        note_outcome(
            &host,
            range,
            outcome
                .as_ref()
                .unwrap_or(&Err(ChangeError::Unknown("it took too long"))),
        );
    }
    match outcome {
        Ok(Ok(())) => tracing::info!(%range, step = shown, "changed the {subject} of a range"),
        // This node has lost the leadership, or another change is in progress. Neither needs a warning: the range's
        // leader tries again in a later round of its control loop.
        Ok(Err(ChangeError::NotLeader { .. } | ChangeError::Busy)) => {}
        Ok(Err(error)) => {
            let is_stop =
                matches!(error, ChangeError::Fatal(_)) || matches!(step, Step::Transfer(to) if members.is_stopping(to));
            if !is_stop {
                let error = members.with_names(error);
                tracing::warn!(%range, step = shown, error, "cannot change the {subject} of a range");
            }
            if let Step::Transfer(_) = step {
                failed_transfers.lock().insert(range, Instant::now());
            }
            tokio::time::sleep(REFUSAL_BACKOFF).await;
        }
        Err(_) => tracing::warn!(%range, step = shown, "changing the {subject} of a range took too long"),
    }
}

/// Makes a change of a range's replicas back off if it keeps failing.
fn note_outcome(host: &RangeHost, range: RangeId, outcome: &Result<(), ChangeError>) {
    let work = Work::ReplicaChange(range);
    match outcome {
        Ok(()) | Err(ChangeError::NotLeader { .. } | ChangeError::Fatal(_)) => host.failures().clear(work),
        Err(ChangeError::Busy) => {}
        Err(error) => {
            host.failures().note(work, &error.to_string(), REFUSAL_BACKOFF);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::tests::cluster::{RANGE, RaftCluster, config, until};
    use storage::ids::NodeId;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_failed_transfer_delays_the_next_one_of_its_range() {
        let cluster = RaftCluster::formed(1, config(), None).await;
        let mut changes = Changes::default();
        assert!(!changes.delays_transfer(RANGE));
        assert!(changes.consider(cluster.host(1), RANGE, &Step::Transfer(NodeId(2))));
        until("the transfer has failed", || changes.delays_transfer(RANGE)).await;
        assert!(!changes.delays_transfer(RangeId(2)));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_resignation_waits_neither_for_another_change_nor_for_its_backoff() {
        let cluster = RaftCluster::formed(1, config(), None).await;
        let host = cluster.host(1);
        let mut changes = Changes::default();
        assert!(changes.consider(host, RANGE, &Step::Transfer(NodeId(2))));
        let hour = Duration::from_secs(3600);
        host.failures().note(Work::ReplicaChange(RANGE), "refused", hour);
        assert!(changes.consider(host, RANGE, &Step::Resign(1)));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_change_of_voters_that_keeps_failing_backs_off_and_is_reported() {
        let cluster = RaftCluster::formed(1, config(), None).await;
        let host = cluster.host(1);
        let mut changes = Changes::default();
        let step = Step::Voters([1, 2].map(NodeId).into());
        until("the change is reported", || {
            changes.consider(host, RANGE, &step);
            !host.failures().repeated().is_empty()
        })
        .await;
        let failure = &host.failures().repeated()[0];
        assert_eq!(failure.reason, ChangeError::NoLearner(NodeId(2)).to_string());
    }
}
