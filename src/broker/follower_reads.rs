//! Decides when a follower's replica may serve a read. Without follower reads, records would cross the network between
//! members twice: once for replication, and again for a client that reads through this member.
//!
//! A replica has only committed records. But it can't know whether newer records exist, or whether some of its records
//! have been deleted. It handles that as follows:
//!
//! * A read that stops before the end of the replica's log is served at once, under a read lease (`leases.rs`).
//! * For any other read, the follower first gets the leader's commit index and applies the log up to it (`catch_up`).
//! * While a read waits for new records, the leader pushes each new commit index to the follower (`watch.rs`).
//! * If the replica does not reach the commit index in time, the read is forwarded to the leader.

mod leader;
mod leases;
mod watch;

pub(crate) use leader::GrantedReadLeases;
pub(crate) use leases::READ_LEASE;
pub use watch::FollowerWatch;

use crate::RemoteReader;
use crate::machine::MachineParts;
use crate::ranges::{LocalRange, Ranges};
use crate::reads::wakeups::Wakeups;
use cluster::forward::Forward;
use futures::future::{BoxFuture, join_all};
use leases::{Deletions, ReadLease};
use parking_lot::Mutex;
use partition_log::Logs;
use proto::commit_query::Purpose;
use proto::peer_request::Request;
use proto::peer_response::Part;
use proto::{CommitQuery, RangeCommit};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use storage::ids::{NodeId, PartitionId, RangeId};
use storage::machine::LogIndex;
use storage::planted::{self, Bug};
use storage::wal::LogId;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use watch::Watchers;

/// How long a read waits for a follower's replica to apply what the leader has committed.
pub(crate) const MAX_LAG: Duration = Duration::from_millis(50);
/// After a follower's replica has fallen behind, reads go to the leader for at least this long. Without this pause,
/// every read would first wait in vain for a follower with a slow disk.
const LAG_PAUSE: Duration = Duration::from_millis(250);

/// What a follower knows about its replica of a range. The state is dropped with the replica.
#[derive(Default)]
pub(crate) struct FollowerState {
    /// The last commit index from the leader that this replica did not apply in time, and when that was noticed.
    missed: Option<(LogIndex, Instant)>,
    lease: ReadLease,
    /// Shared by the reads that wait for new records at this replica. The reference can be upgraded only while the
    /// leader is streaming its commit index to this follower.
    watchers: Weak<Watchers>,
}

impl LocalRange {
    /// Whether this replica has fallen behind its leader, so that reads must go to the leader.
    pub(crate) fn lags(&self) -> bool {
        let missed = &mut self.follower.lock().missed;
        missed.take_if(|(index, at)| at.elapsed() >= LAG_PAUSE && self.range.has_applied(*index));
        missed.is_some()
    }
}

/// Keeps this node's follower replicas current enough to serve reads.
pub struct FollowerReads {
    ranges: Arc<Ranges>,
    logs: Arc<Logs>,
    wakeups: Arc<Wakeups>,
    remote: RemoteReader,
    forward: Forward,
    deletions: Mutex<Deletions>,
    stop: CancellationToken,
}

impl FollowerReads {
    pub(crate) fn new(remote: RemoteReader, forward: Forward, machines: &MachineParts) -> Self {
        Self {
            ranges: remote.ranges.clone(),
            logs: machines.logs.clone(),
            wakeups: machines.wakeups.clone(),
            remote,
            forward,
            deletions: Mutex::default(),
            stop: machines.stop.clone(),
        }
    }

    /// Waits for the local replicas of `ranges` to catch up, and returns the ranges that did. Their replicas now have
    /// every entry that their leaders had committed at the time of the call. The local catalog is then also as new as
    /// the catalogs of these leaders. The other ranges must be read at their leaders.
    ///
    /// The call takes one round trip. It can't reuse another call's request that is in flight: the leader may have
    /// answered that request before a write that this call must see.
    pub async fn catch_up(&self, ranges: &BTreeSet<RangeId>) -> BTreeSet<RangeId> {
        let mut leaders: BTreeMap<NodeId, Vec<Arc<LocalRange>>> = BTreeMap::new();
        for (leader, replica) in ranges.iter().filter_map(|range| self.ranges.followed_range(*range)) {
            leaders.entry(leader).or_default().push(replica);
        }
        let mut calls = Vec::new();
        for (leader, replicas) in leaders {
            calls.push(self.catch_up_with(leader, replicas));
        }
        join_all(calls).await.into_iter().flatten().collect()
    }

    fn catch_up_with(&self, leader: NodeId, replicas: Vec<Arc<LocalRange>>) -> BoxFuture<'_, Vec<RangeId>> {
        Box::pin(async move {
            let ranges: Vec<RangeId> = replicas.iter().map(|replica| replica.range.id()).collect();
            if planted::has(Bug::TrustsOwnEnd) {
                return ranges;
            }
            let commits = self.commits_at(leader, &ranges, Purpose::Read).await;
            let mut waits = Vec::new();
            for replica in replicas {
                let range = replica.range.id();
                let commit = commits.iter().find(|commit| commit.range == range.0);
                waits.push(async move { self.keeps_up(&replica, commit).await.then_some(range) });
            }
            join_all(waits).await.into_iter().flatten().collect()
        })
    }

    /// Asks the member `leader` for the commit index of each of `ranges` that it leads. Empty if it does not respond.
    async fn commits_at(&self, leader: NodeId, ranges: &[RangeId], purpose: Purpose) -> Vec<RangeCommit> {
        let query = self.query(ranges, purpose);
        if leader == self.ranges.node {
            return self.commits(&query).await;
        }
        let sent = Instant::now();
        let limit = self.forward.timing().response();
        let expiry = self.forward.leases().expiry(leader);
        match self.forward.request(leader, Request::Commits(query), limit).await {
            Ok(Part::Commits(response)) => return response.commits,
            Ok(_) => tracing::warn!(
                member = self.forward.name_of(leader),
                "another member's response can't be read"
            ),
            Err(error) => tracing::debug!(%leader, %error, "a request for commits failed"),
        }
        if expiry.is_cancelled() || sent.elapsed() >= limit {
            self.remote.note_silent(leader);
        }
        Vec::new()
    }

    fn query(&self, ranges: &[RangeId], purpose: Purpose) -> CommitQuery {
        CommitQuery {
            ranges: ranges.iter().map(|range| range.0).collect(),
            purpose: purpose.into(),
            sender: self.ranges.node.to_string(),
        }
    }

    /// Waits briefly for a replica to apply its log up to the leader's commit index, and returns whether it did. If it
    /// did not, or if `commit` is `None`, reads of the range go to the leader for a while.
    async fn keeps_up(&self, replica: &LocalRange, commit: Option<&RangeCommit>) -> bool {
        if let Some(commit) = commit
            && self.apply(replica, commit, MAX_LAG).await
        {
            return true;
        }
        self.note_lag(replica, LogIndex(commit.map_or(0, |commit| commit.index)));
        false
    }

    /// Reports that this node's follower replica of partition `id` has lagged behind its leader for the duration
    /// [`MAX_LAG`]. Reads of its range then go to the leader for a while.
    pub(crate) fn note_lag_of(&self, id: PartitionId) {
        if let Some(replica) = self.ranges.followed(id) {
            self.note_lag(&replica, LogIndex(0));
        }
    }

    fn note_lag(&self, replica: &LocalRange, missed: LogIndex) {
        let before = replica.follower.lock().missed.replace((missed, Instant::now()));
        if before.is_none() {
            tracing::debug!(range = %replica.range.id(), "this replica lags, so its readers use the leader");
            self.wakeups.wake_for_routes();
        }
    }

    /// Waits until the replica and the local catalog have caught up with the leader's `commit`. Returns `false` if they
    /// do not catch up in the time `within`.
    async fn apply(&self, replica: &LocalRange, commit: &RangeCommit, within: Duration) -> bool {
        let term = commit.term;
        let index = commit.index;
        let applied = async {
            if !replica.range.apply_up_to(LogId { term, index }).await {
                return false;
            }
            let mut versions = self.ranges.catalog.changed();
            versions.wait_for(|own| *own >= commit.catalog_version).await.is_ok()
        };
        timeout(within, applied).await.unwrap_or(false)
    }
}
