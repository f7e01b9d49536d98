//! Membership changes of a range, the progress of its members, and leader transfer.

use super::Types;
use super::checkpoint::purge_start;
use super::host::{RangeHost, span};
use super::range::Range;
use super::synthetic::{resign, skip_to_term};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, Fatal, RaftError};
use openraft::{ChangeMembers, EmptyNode, Instant};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use storage::ids::{NodeId, RangeId};
use tracing::Instrument;

/// A member that is more than this many Raft log entries behind may not become a voter or the leader.
pub(crate) const NEAR_ENTRIES: u64 = 1000;
/// A member that lacks more bytes of log entries than this may neither become a voter nor lead.
pub(crate) const NEAR_BYTES: u64 = 16 << 20;

/// Leadership is not transferred to a follower that lacks more entries than this.
const MAX_TRANSFER_LAG: u64 = 4096;

/// If the log has more bytes than this, a new replica gets a snapshot instead of the log. The reason is that only
/// snapshots are throttled to the reassignment rate.
const MAX_UNTHROTTLED_BYTES: u64 = 1 << 20;

/// Why a membership change or leader transfer failed. Each variant's description begins with the kind of outcome:
/// rejected, invalid, unknown or fatal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Rejected: another member leads, the range has no leader yet, or this node has no replica of it.
    #[error("this node does not lead range {range}")]
    NotLeader {
        range: RangeId,
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Rejected: another change is in progress.
    #[error("another change of the range's members is in progress; try again later")]
    Busy,
    /// Rejected: a new voter must be a learner first.
    #[error("node {0} is not a learner of the range; add it as a learner first")]
    NoLearner(NodeId),
    /// Rejected: the member lags too far behind to lead.
    #[error("node {0} lags too far behind to lead the range")]
    Behind(NodeId),
    /// Invalid: the requested membership is impossible, for example without any voter.
    #[error("{0}")]
    Invalid(String),
    /// Unknown: leadership was lost, or no new leader appeared in time.
    #[error("the outcome is unknown: {0}")]
    Unknown(&'static str),
    /// Fatal: the range has stopped.
    #[error("the range has stopped: {0}")]
    Fatal(String),
}

impl From<Fatal<Types>> for ChangeError {
    fn from(error: Fatal<Types>) -> Self {
        Self::Fatal(error.to_string())
    }
}

/// Replication progress of a range, as its leader knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeProgress {
    /// Term in which this node leads.
    pub term: u64,
    /// Index of the leader's last entry; `None` if its log is empty.
    pub last: Option<u64>,
    /// Index up to which the leader has purged its log. A member that lacks an earlier entry starts from a snapshot.
    pub purged: Option<u64>,
    /// Index up to which a majority is known to hold the log.
    pub committed: Option<u64>,
    /// The progress of each replica of the range, including the leader's.
    pub members: BTreeMap<NodeId, MemberProgress>,
    /// The new voters, while a change is in its joint phase. The range then needs a majority of both the old and the
    /// new voters.
    pub joint: Option<BTreeSet<NodeId>>,
}

/// Replication progress of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberProgress {
    /// Whether the member is a voter rather than a learner. During a change of voters, this is true only if the member
    /// votes both before and after the change.
    pub voter: bool,
    /// The index up to which the member is known to hold the log durably.
    pub matched: Option<u64>,
    /// The bytes of commands in the leader's log that the member lacks. A member that needs a snapshot must fetch more
    /// than this.
    pub lag_bytes: u64,
    /// The time since the member's last response; `None` if it has not responded since this node became the leader.
    /// Zero for the leader itself.
    pub silent_for: Option<Duration>,
}

impl RangeHost {
    /// Adds a node as a learner to a range that this node leads. The learner gets a replica but no vote. It must have
    /// started the range ([`Start::Join`](super::Start)) or do so soon. Does nothing if the node is already a voter or
    /// learner of the range. Returns once the change is committed, long before the replica is complete.
    pub async fn add_learner(&self, range: RangeId, node: NodeId) -> Result<(), ChangeError> {
        let has_whole_log = self.progress(range).is_some_and(|progress| progress.purged.is_none());
        if let Some(local) = self.range(range)
            && has_whole_log
            && self.group(range).bytes_from(0) > MAX_UNTHROTTLED_BYTES
        {
            // Purge the start of the Raft log, so that the learner gets a snapshot, whose transfer is throttled. The
            // purge fails only if the range has stopped, which the membership change below reports.
            purge_start(local.raft(), local.state(), &self.inner.log).await;
        }
        let add = ChangeMembers::AddNodes(BTreeMap::from([(node, EmptyNode::default())]));
        self.change_members(range, add).await
    }

    /// Sets the voters of a range that this node leads. Each new voter must already be a member of the range. Former
    /// voters stay as learners. Returns once the old and the new voters have committed the change. If the leader is not
    /// among the new voters, it keeps leading until a transfer. The call is safe to repeat when the outcome is unknown.
    pub async fn change_voters(&self, range: RangeId, voters: BTreeSet<NodeId>) -> Result<(), ChangeError> {
        self.change_members(range, ChangeMembers::ReplaceAllVoters(voters))
            .await
    }

    /// Removes a learner from a range that this node leads. Does nothing if `node` is not in the range's Raft group.
    pub async fn remove_learner(&self, range: RangeId, node: NodeId) -> Result<(), ChangeError> {
        let remove = ChangeMembers::RemoveNodes(BTreeSet::from([node]));
        self.change_members(range, remove).await
    }

    async fn change_members(
        &self,
        range: RangeId,
        change: ChangeMembers<NodeId, EmptyNode>,
    ) -> Result<(), ChangeError> {
        let not_leader = |leader: Option<NodeId>| ChangeError::NotLeader {
            range,
            leader: leader.filter(|leader| *leader != self.inner.node),
        };
        let local = self.range(range).ok_or_else(|| not_leader(None))?;
        let retain_as_learners = true;
        let error = match local.raft().change_membership(change, retain_as_learners).await {
            Ok(_) => return Ok(()),
            Err(RaftError::Fatal(fatal)) => return Err(fatal.into()),
            Err(RaftError::APIError(error)) => error,
        };
        Err(match error {
            ClientWriteError::ForwardToLeader(to) => not_leader(to.leader_id),
            ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_)) => ChangeError::Busy,
            ClientWriteError::ChangeMembershipError(ChangeMembershipError::LearnerNotFound(learner)) => {
                ChangeError::NoLearner(learner.node_id)
            }
            ClientWriteError::LogEntryDiscarded(_) => ChangeError::Unknown("leadership was lost"),
            other => ChangeError::Invalid(other.to_string()),
        })
    }

    /// Transfers the leadership of a range to another voter, and waits for the election. Commands submitted meanwhile
    /// are refused (Rejected).
    ///
    /// Returns [`ChangeError::Unknown`] if this node is elected again, if the election takes too long, or if `to`
    /// refuses or goes down. In all but the first case, this node resigns, and a new election follows.
    pub async fn transfer_leader(&self, range: RangeId, to: NodeId) -> Result<(), ChangeError> {
        let me = self.inner.node;
        let local = self
            .range(range)
            .ok_or(ChangeError::NotLeader { range, leader: None })?;
        if to == me {
            return Ok(());
        }
        let mut leadership = local.leadership();
        let leader = leadership.borrow().leader.filter(|leader| *leader != me);
        let progress = self.progress(range).ok_or(ChangeError::NotLeader { range, leader })?;
        let member = progress.members.get(&to).filter(|member| member.voter);
        let member =
            member.ok_or_else(|| ChangeError::Invalid(format!("node {to} is not a voter of range {range}")))?;
        if progress.last.unwrap_or(0).saturating_sub(member.matched.unwrap_or(0)) > MAX_TRANSFER_LAG {
            return Err(ChangeError::Behind(to));
        }
        // A target with a slow link or a hung disk shows itself here, while the range still accepts commands.
        if !syncs_next_entry(&local, to, progress.last).await {
            return Err(ChangeError::Behind(to));
        }
        // The target would refuse a second transfer, and this node would then resign during the first one's election.
        if let Some(running) = local.transfer_end() {
            running.cancelled().await;
            return Err(ChangeError::Busy);
        }
        let _transfer = local.begin_transfer().await;
        // The term rose while this node waited for its pending commands, so an unrelated election has taken place. Give
        // up. Otherwise that election would be mistaken for the result of this transfer.
        if leadership.borrow().term > progress.term {
            return Err(ChangeError::Busy);
        }
        let refused = local.state().transfer_failed.notified();
        local.raft().trigger().transfer_leader(to).await?;
        // The transfer ends as soon as any leader is elected, even this node again. Waiting longer for `to` would only
        // keep commands blocked.
        let elected = leadership.wait_for(|now| now.term > progress.term && now.leader.is_some());
        tokio::select! {
            biased;
            elected = elected => return match elected {
                Ok(now) if now.leader == Some(me) => Err(ChangeError::Unknown("this node was elected again")),
                Ok(_) => Ok(()),
                Err(_) => Err(ChangeError::Fatal("the node is stopping".into())),
            },
            () = refused => {}
            () = self.liveness().until_down(to) => {}
            () = tokio::time::sleep(self.timing().election_timeout().end) => {}
        }
        resign(local.raft(), progress.term).instrument(span(range)).await?;
        Err(ChangeError::Unknown("no new leader was elected in time"))
    }

    /// Replication progress of a range's members; `None` if this node does not lead it.
    pub fn progress(&self, range: RangeId) -> Option<RangeProgress> {
        let metrics = self.range(range)?.raft().metrics().borrow_watched().clone();
        let replication = metrics.replication?;
        // Get the range's log only after checking that this node leads the range. `group` creates an empty log if there
        // is none, which must not happen for a range that is being deleted on this node.
        let group = self.group(range);
        let heard = metrics.heartbeat.unwrap_or_default();
        let (voters, joint) = voters(metrics.membership_config.get_joint_config());
        let members = metrics.membership_config.nodes().map(|(node, _)| {
            let (matched, silent_for) = if *node == self.inner.node {
                (metrics.last_log_index, Some(Duration::ZERO))
            } else {
                (
                    replication.get(node).copied().flatten().map(|last| last.index),
                    heard.get(node).copied().flatten().map(|at| at.into_inner().elapsed()),
                )
            };
            let progress = MemberProgress {
                voter: voters.contains(node),
                matched,
                lag_bytes: group.bytes_from(matched.map_or(0, |index| index + 1)),
                silent_for,
            };
            (*node, progress)
        });
        Some(RangeProgress {
            term: metrics.current_term,
            last: metrics.last_log_index,
            purged: metrics.purged.map(|last| last.index),
            committed: metrics.cluster_committed.map(|last| last.index),
            members: members.collect(),
            joint,
        })
    }

    /// Resigns as the leader of `term`, and leaves the election to the other voters. Unlike a transfer, this does not
    /// wait until a successor has the whole log, so the pending commands have an unknown outcome. If the others elect
    /// no leader in time, this node may win again.
    pub(crate) async fn abdicate(&self, range: RangeId, term: u64) -> Result<(), ChangeError> {
        let local = self
            .range(range)
            .ok_or(ChangeError::NotLeader { range, leader: None })?;
        tracing::warn!(%range, term, "this node can't keep up with the other members, and resigns");
        local.state().abdicates.store(true, Relaxed);
        // The call fails only if the range has stopped.
        if skip_to_term(local.raft(), term + 1).await.is_ok() {
            local.abandon_commands();
            let mut leadership = local.leadership();
            let elected = leadership.wait_for(|now| now.term > term && now.leader.is_some());
            let _ = tokio::time::timeout(self.timing().synced_response(), elected).await;
        }
        local.state().abdicates.store(false, Relaxed);
        Ok(())
    }
}

/// Waits until the follower `node` has synced an entry after the index `last`, or this node no longer leads. Returns
/// `false` if the follower goes down or takes too long.
async fn syncs_next_entry(range: &Range, node: NodeId, last: Option<u64>) -> bool {
    let wait = range.raft().wait(Some(range.timing().synced_response()));
    let has_entry = |now: &openraft::RaftMetrics<Types>| {
        let matched = now.replication.as_ref().and_then(|followers| followers.get(&node));
        matched.is_none_or(|matched| matched.map(|entry| entry.index) > last)
    };
    tokio::select! {
        biased;
        () = range.liveness().until_down(node) => false,
        received = wait.metrics(has_entry, "the successor has the log") => received.is_ok(),
        // An idle range would not test the follower's disk. The write fails if this node has stopped leading.
        Err(_) = range.raft().write_blank() => true,
    }
}

/// Returns the voters of a Raft membership configuration, and `None`. For a joint configuration, returns the nodes that
/// are both old and new voters, and `Some` with all new voters.
fn voters(configuration: &[BTreeSet<NodeId>]) -> (BTreeSet<NodeId>, Option<BTreeSet<NodeId>>) {
    let parts = configuration.iter().cloned();
    let joint = configuration.last().filter(|_| configuration.len() > 1);
    (
        parts.reduce(|all, part| &all & &part).unwrap_or_default(),
        joint.cloned(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: a member counted as a voter too early, while the range still needed the member that it
    /// replaced.
    #[test]
    fn joint_voters_are_those_of_both_configurations() {
        let nodes = |nodes: &[u128]| nodes.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        let two = nodes(&[1, 2]);
        let three = nodes(&[1, 2, 3]);
        for change in [[two.clone(), three.clone()], [three.clone(), two.clone()]] {
            assert_eq!(voters(&change), (two.clone(), change.last().cloned()));
        }
        assert_eq!(voters(std::slice::from_ref(&three)), (three, None));
    }
}
