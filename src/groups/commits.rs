//! Tracks the offset commits that the coordinator has accepted but not yet applied, so that offset fetches can wait for
//! them.
//!
//! A member that is assigned a partition first fetches its committed offset. If the response missed a pending commit,
//! the member would start too early, and its own commits would move the offset back.

use cluster::catalog::ScopeKey;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;

/// The offset commits that are in progress on this node. Clones share the same set.
#[derive(Clone, Default)]
pub(super) struct PendingCommits(watch::Sender<OpenCommits>);

#[derive(Default)]
struct OpenCommits {
    next: u64,
    commits: BTreeSet<Commit>,
}

/// Identifies a pending offset commit: its group scope, its group id, and a sequence number.
type Commit = (ScopeKey, Arc<str>, u64);

/// A pending commit. Dropping this guard marks the commit as finished.
pub(super) struct PendingCommit(PendingCommits, Commit);

impl PendingCommits {
    /// Registers an offset commit as pending until the returned guard is dropped. Call this before the commit is
    /// validated, so that an offset fetch waits for every accepted commit.
    pub(super) fn begin(&self, scope: ScopeKey, group: &Arc<str>) -> PendingCommit {
        let mut commit = (scope, group.clone(), 0);
        self.0.send_if_modified(|open| {
            commit.2 = open.next;
            open.next += 1;
            open.commits.insert(commit.clone());
            // Don't wake the waiting offset fetches: they wait for commits to finish, not to begin.
            false
        });
        PendingCommit(self.clone(), commit)
    }

    /// Waits until all commits of the group that are pending now have finished. Does not wait for later commits.
    pub(super) async fn settled(&self, scope: ScopeKey, group: &Arc<str>) {
        let before = (scope, group.clone(), self.0.borrow().next);
        let all = (scope, group.clone(), 0)..before;
        let is_settled = |open: &OpenCommits| open.commits.range(all.clone()).next().is_none();
        // Waiting can't fail: `self` holds a sender, so the channel stays open.
        let _ = self.0.subscribe().wait_for(is_settled).await;
    }
}

impl Drop for PendingCommit {
    fn drop(&mut self) {
        self.0.0.send_if_modified(|open| open.commits.remove(&self.1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    const SHOP: ScopeKey = ScopeKey(1);

    #[test]
    fn offset_fetch_waits_for_earlier_commits_only() {
        let commits = PendingCommits::default();
        let billing = Arc::from("billing");
        let other = Arc::from("other");
        let settled = || commits.settled(SHOP, &billing);
        assert!(settled().now_or_never().is_some());
        let first = commits.begin(SHOP, &billing);
        let mut waiting = Box::pin(settled());
        assert!((&mut waiting).now_or_never().is_none());
        assert!(commits.settled(SHOP, &other).now_or_never().is_some());
        let second = commits.begin(SHOP, &billing);
        let mut later = Box::pin(settled());
        drop(first);
        assert!((&mut waiting).now_or_never().is_some());
        assert!((&mut later).now_or_never().is_none());
        drop(second);
        assert!((&mut later).now_or_never().is_some());
        assert!(commits.0.borrow().commits.is_empty());
    }
}
