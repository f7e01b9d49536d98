//! Lets the leader stream its commit index to a follower while readers there wait for new records.
//!
//! Raft's own messages also carry the commit index, but that is not enough: they are delayed in a busy range, and a
//! replica that gets no messages would not notice that it lags.

use super::FollowerReads;
use crate::ranges::LocalRange;
use cluster::forward::ForwardError;
use proto::commit_query::Purpose;
use proto::peer_request::Request;
use proto::peer_response::Part;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;
use storage::ids::{NodeId, RangeId};
use storage::machine::LogIndex;
use storage::tasks;
use tokio::time::sleep;

/// The leader's stream of commit indexes is closed once no read has waited for new records for this long. The time must
/// exceed the pause between a consumer's fetches.
const LINGER: Duration = Duration::from_secs(1);
/// The request timeout for the leader's stream of commit indexes, set only because every request needs one. If the
/// leader goes silent, the stream ends earlier, when the lease between the members expires.
const MAX_DURATION: Duration = Duration::from_secs(24 * 3600);

/// Shared by the reads that wait for new records at one follower replica, and by the task that receives the leader's
/// commit indexes. The task uses the reference count to see whether any read still waits.
#[derive(Default)]
pub(super) struct Watchers {
    /// Set when a read begins to wait, and cleared periodically. It keeps the leader's stream of commit indexes open
    /// between two fetches of a consumer.
    has_new: AtomicBool,
}

/// While this guard lives, the leaders of the watched ranges push their commit indexes to this node. See
/// [`FollowerReads::watch`].
#[derive(Default)]
pub struct FollowerWatch(Vec<Arc<Watchers>>);

impl FollowerReads {
    /// Makes the leaders of `ranges` stream their commit indexes to this node for as long as the returned guard is
    /// kept. The local replicas then learn of each commit at once. All readers of a range share one stream.
    ///
    /// If a replica falls behind or loses its leader, it stops serving reads. Waiting readers are then woken, so that
    /// they can retry at the leader.
    pub fn watch(self: &Arc<Self>, ranges: &BTreeSet<RangeId>) -> FollowerWatch {
        let mut watch = FollowerWatch::default();
        for (leader, replica) in ranges.iter().filter_map(|range| self.ranges.followed_range(*range)) {
            let mut follower = replica.follower.lock();
            let watchers = follower.watchers.upgrade().unwrap_or_else(|| {
                let watchers = Arc::<Watchers>::default();
                follower.watchers = Arc::downgrade(&watchers);
                let task = self.clone().run_watch(leader, replica.clone(), watchers.clone());
                tasks::spawn("commit-watch", self.stop.clone().run_until_cancelled_owned(task));
                watchers
            });
            watchers.has_new.store(true, Relaxed);
            watch.0.push(watchers);
        }
        watch
    }

    async fn run_watch(self: Arc<Self>, leader: NodeId, replica: Arc<LocalRange>, watchers: Arc<Watchers>) {
        let expiry = self.forward.leases().expiry(leader);
        let mut leadership = replica.range.leadership();
        tokio::select! {
            biased;
            () = until_unused(&replica, &watchers) => return,
            _ = leadership.changed() => {}
            ended = self.apply_pushed(leader, &replica) => if let Err(error) = ended {
                tracing::debug!(%leader, %error, "a stream of commits has ended");
            }
        }
        if expiry.is_cancelled() {
            self.remote.note_silent(leader);
        }
        replica.follower.lock().watchers = Weak::new();
        self.note_lag(&replica, LogIndex(0));
    }

    async fn apply_pushed(&self, leader: NodeId, replica: &LocalRange) -> Result<(), ForwardError> {
        let request = Request::Commits(self.query(&[replica.range.id()], Purpose::Watch));
        let mut stream = self.forward.request_stream(leader, request, MAX_DURATION).await?;
        while let Some(Part::Commits(pushed)) = stream.next().await? {
            self.keeps_up(replica, pushed.commits.first()).await;
        }
        Ok(())
    }
}

/// Resolves once no read waits for new records at this replica. A later read must open a new stream of commit indexes
/// from the leader.
async fn until_unused(replica: &LocalRange, watchers: &Arc<Watchers>) {
    loop {
        sleep(LINGER).await;
        let mut follower = replica.follower.lock();
        if !watchers.has_new.swap(false, Relaxed) && Arc::strong_count(watchers) == 1 {
            follower.watchers = Weak::new();
            return;
        }
    }
}
