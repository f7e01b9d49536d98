//! Read leases: they let a follower serve a backlog without asking the leader before each read.
//!
//! A consumer that is behind fills its response before it reaches the end of the follower's log. Newer records at the
//! leader would not change that response. Only a deletion of records could. So a deletion is acknowledged only once
//! each lease holder knows of it, or its lease has expired.

use super::FollowerReads;
use crate::ranges::LocalRange;
use crate::{Fetched, LeaderLocation, PartitionOffsets};
use futures::future::join_all;
use partition_log::Offset;
use proto::DeletionNotice;
use proto::commit_query::Purpose;
use proto::peer_request::Request;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use storage::clock::own_ms;
use storage::ids::{NodeId, PartitionId, RangeId};
use storage::machine::LogIndex;
use storage::planted::{self, Bug};
use storage::tasks;
use tokio::time::{Instant, sleep_until, timeout_at};

/// The duration of a read lease, counted from when the follower sent its request. If a lease holder does not respond, a
/// deletion of records must wait this long for the lease to expire.
pub(crate) const READ_LEASE: Duration = Duration::from_millis(500);
/// A read lease that is in use is renewed at this interval. That leaves time for two round trips to the leader before
/// the lease expires.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(125);

/// A follower's read lease for one range.
#[derive(Default)]
pub(super) struct ReadLease {
    /// The start of the read lease: when the follower sent the last request that was granted. It is kept by both the
    /// monotonic clock and the system clock, because the monotonic clock stops while the machine is suspended.
    began: Option<(Instant, i64)>,
    requested: Option<Instant>,
}

/// The notices that this follower has received about deleted records. For each partition, it holds the new log start
/// and when the notice arrived. A notice is needed until all read leases that began before it have expired. Outdated
/// notices are removed when the next one arrives.
pub(super) type Deletions = BTreeMap<PartitionId, (Offset, Instant)>;

impl FollowerReads {
    /// Whether a result of [`LocalReader::fetch_followed`](crate::LocalReader::fetch_followed) may be sent without
    /// [`Self::catch_up`]. That is so if the read ended before the high watermark, and a read lease shows that its
    /// records were not deleted. This call requests or renews the lease in the background.
    pub fn is_backlog(self: &Arc<Self>, id: PartitionId, fetched: &Fetched) -> bool {
        self.covers(id, &fetched.offsets, fetched.slice.next)
    }

    /// Whether a read lease allows this follower to serve a read without asking the leader. `offsets` are the
    /// partition's bounds at the time of the read, and `next` is the offset after the last record read.
    pub(crate) fn covers(self: &Arc<Self>, id: PartitionId, offsets: &PartitionOffsets, next: Offset) -> bool {
        if next >= offsets.high_watermark {
            return false;
        }
        let Some(range) = self.ranges.current(id) else {
            return false;
        };
        self.renew_if_due(range);
        let announced = self.deletions.lock().get(&id).map(|(log_start, _)| *log_start);
        // Records may have been deleted between the read and the start of the lease. So after checking the lease, check
        // that the log start is still the one that the read saw.
        self.has_lease(range)
            && announced <= Some(offsets.log_start)
            && self.ranges.followed(id).is_some()
            && self
                .logs
                .get(id)
                .is_some_and(|log| log.log_start() == offsets.log_start)
    }

    pub(crate) fn has_lease(&self, range: RangeId) -> bool {
        let began = self
            .ranges
            .get(range)
            .and_then(|replica| replica.follower.lock().lease.began);
        began.is_some_and(|(at, at_ms)| at.elapsed().max(Duration::from_millis(own_ms().abs_diff(at_ms))) < READ_LEASE)
    }

    fn renew_if_due(self: &Arc<Self>, range: RangeId) {
        let Some((leader, replica)) = self.ranges.followed_range(range) else {
            return;
        };
        let lease = &mut replica.follower.lock().lease;
        if lease.requested.is_none_or(|at| at.elapsed() >= RENEWAL_INTERVAL) {
            lease.requested = Some(Instant::now());
            let renewal = self.clone().renew(leader, replica.clone());
            tasks::spawn("read-lease", self.stop.clone().run_until_cancelled_owned(renewal));
        }
    }

    async fn renew(self: Arc<Self>, leader: NodeId, replica: Arc<LocalRange>) {
        let sent = (Instant::now(), own_ms());
        let commits = self.commits_at(leader, &[replica.range.id()], Purpose::Lease).await;
        if let Some(commit) = commits.first()
            && self.apply(&replica, commit, READ_LEASE).await
        {
            let lease = &mut replica.follower.lock().lease;
            lease.began = lease.began.max(Some(sent));
        }
    }

    /// Notifies the holders of read leases that the records below `log_start` are deleted. Resolves once no replica
    /// serves them any more, after [`READ_LEASE`] at the latest. The deletion must already be committed in `range`, at
    /// `index`.
    pub(crate) async fn announce_deletion(&self, range: RangeId, index: LogIndex, id: PartitionId, log_start: Offset) {
        if planted::has(Bug::TrustsOwnStart) {
            return;
        }
        let expired = Instant::now() + READ_LEASE;
        let notice = DeletionNotice {
            topic: id.topic.0,
            index: id.index,
            log_start: log_start.0,
        };
        let announced = async {
            let holders = self.lease_holders(range, index).await?;
            let notices = holders.into_iter().map(|holder| self.notify(holder, notice));
            Some(!join_all(notices).await.contains(&false))
        };
        if timeout_at(expired, announced).await != Ok(Some(true)) {
            sleep_until(expired).await;
        }
    }

    /// The members that may still hold a read lease that was granted before the Raft log entry at `index`. `None` if
    /// they are unknown, for example because the range's current leader does not respond.
    async fn lease_holders(&self, range: RangeId, index: LogIndex) -> Option<Vec<NodeId>> {
        let leader = match self.ranges.leader(range).await.ok()? {
            LeaderLocation::Here => self.ranges.node,
            LeaderLocation::At(node) => node,
        };
        let commit = self.commits_at(leader, &[range], Purpose::Deletion).await.pop();
        // The entry at `index` is known to be committed, so a lower commit index must come from a deposed leader.
        // Ignore its response, because it does not know the read leases that its successor has granted.
        let commit = commit.filter(|commit| commit.index >= index.0)?;
        commit.lease_holders.iter().map(|node| node.parse().ok()).collect()
    }

    /// Tells `holder`, a member with a read lease, that records of a partition were deleted. Returns whether it has
    /// confirmed the notice.
    async fn notify(&self, holder: NodeId, notice: DeletionNotice) -> bool {
        if holder == self.ranges.node {
            self.note_deletion(notice);
            return true;
        }
        let request = Request::Deletion(notice);
        self.forward.request(holder, request, READ_LEASE).await.is_ok()
    }

    /// Records another member's notice that records of a partition were deleted. Until the local replica has applied
    /// that deletion, reads of the partition can't use a read lease.
    pub(crate) fn note_deletion(&self, notice: DeletionNotice) {
        let id = PartitionId::new(notice.topic, notice.index);
        let mut deletions = self.deletions.lock();
        let now = Instant::now();
        deletions.retain(|_, (_, at)| now < *at + READ_LEASE);
        let known = deletions.get(&id).map_or(Offset(0), |(log_start, _)| *log_start);
        deletions.insert(id, (known.max(Offset(notice.log_start)), now));
    }
}
