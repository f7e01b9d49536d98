//! The leader's side of follower reads: it reports its commit indexes on request, pushes new ones to waiting followers,
//! and remembers which members have read leases.

use super::{FollowerReads, READ_LEASE};
use crate::ranges::LocalRange;
use cluster::forward::ResponseSender;
use futures::future::join_all;
use proto::commit_query::Purpose;
use proto::peer_response::Part;
use proto::{CommitQuery, RangeCommit, RangeCommits};
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::{NodeId, RangeId};
use storage::machine::LogIndex;
use storage::wal::LogId;
use tokio::time::{Instant, timeout};

/// The read leases on a range that this node has granted: at most one for each member.
#[derive(Default)]
pub(crate) struct GrantedReadLeases {
    /// This node's latest known term as the range's leader, and when it first noticed that leadership. Leases from the
    /// previous leader may stay valid for `READ_LEASE` after that time.
    led: Option<(u64, Instant)>,
    granted: BTreeMap<NodeId, Instant>,
}

impl GrantedReadLeases {
    /// The members that hold a read lease. Returns `None` just after an election or a split, when the holders are
    /// unknown: leases that the previous leader or the parent range granted may still be valid.
    fn holders(&mut self, term: u64) -> Option<BTreeSet<NodeId>> {
        self.granted.retain(|_, at| at.elapsed() < READ_LEASE);
        self.led.take_if(|(led, _)| *led != term);
        let (_, since) = self.led.get_or_insert_with(|| (term, Instant::now()));
        (since.elapsed() >= READ_LEASE).then(|| self.granted.keys().copied().collect())
    }
}

impl FollowerReads {
    /// Responds to another member that asks for the commit indexes of ranges that this node leads. If the query's
    /// purpose is `Watch`, it is about one range, and this keeps sending that range's commit index as it advances.
    pub(crate) async fn respond(&self, query: &CommitQuery, response: &ResponseSender) {
        if query.purpose() != Purpose::Watch {
            let commits = self.commits(query).await;
            return response.send(Part::Commits(RangeCommits { commits })).await;
        }
        let Some(replica) = query.ranges.first().and_then(|range| self.ranges.get(RangeId(*range))) else {
            return;
        };
        let mut leadership = replica.range.leadership();
        let deposed = async { drop(leadership.wait_for(|now| !now.serves_here).await) };
        tokio::select! {
            biased;
            () = deposed => {}
            () = self.stop.cancelled() => {}
            () = push_commits(&replica, response) => {}
        }
    }

    /// The commit index of each requested range that this node leads.
    pub(super) async fn commits(&self, query: &CommitQuery) -> Vec<RangeCommit> {
        let mut commits = Vec::new();
        for range in &query.ranges {
            // Limit the wait for each range, so that one that hangs does not hold up the response for the others. The
            // limit is the duration of a read lease, because a lease granted any later would already have expired.
            commits.push(timeout(READ_LEASE, self.commit(RangeId(*range), query)));
        }
        join_all(commits).await.into_iter().flatten().flatten().collect()
    }

    async fn commit(&self, range: RangeId, query: &CommitQuery) -> Option<RangeCommit> {
        let replica = self.ranges.get(range)?;
        if query.purpose() == Purpose::Lease {
            // Record the lease holder before reading the commit index, so that the holder can't miss a concurrent
            // deletion of records. A deletion after this point sees the holder and notifies it. An earlier deletion is
            // included in the commit index, which the holder applies before it uses the lease.
            let holder = query.sender.parse().ok()?;
            replica.read_leases.lock().granted.insert(holder, Instant::now());
            replica.range.read_barrier().await.ok()?;
        }
        let entry = replica.range.committed().await?;
        let now = replica.leadership();
        if !now.serves_here || now.term != entry.term {
            return None;
        }
        let mut commit = to_message(&replica, entry);
        commit.catalog_version = self.ranges.catalog.view().version();
        if query.purpose() == Purpose::Deletion {
            let holders = replica.read_leases.lock().holders(now.term);
            let holders =
                holders.unwrap_or_else(|| &self.ranges.other_members() | &self.ranges.other_replicas(&replica));
            commit.lease_holders = holders.iter().map(NodeId::to_string).collect();
        }
        Some(commit)
    }
}

/// Sends the range's commit index to a follower whenever it changes, until the range stops. On a slow connection,
/// intermediate values are skipped.
async fn push_commits(replica: &LocalRange, response: &ResponseSender) {
    let mut sent = LogIndex(0);
    while let Some(entry) = replica.range.next_commit(sent).await {
        sent = LogIndex(entry.index);
        let commits = vec![to_message(replica, entry)];
        response.send(Part::Commits(RangeCommits { commits })).await;
    }
}

fn to_message(replica: &LocalRange, entry: LogId) -> RangeCommit {
    RangeCommit {
        range: replica.range.id().0,
        term: entry.term,
        index: entry.index,
        ..RangeCommit::default()
    }
}
