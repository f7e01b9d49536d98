//! Reduces the number of Raft messages in a busy range: the commit index is sent with the next request that has
//! entries, instead of in a separate request.
//!
//! After each commit, openraft sends a request without entries. Such requests would be half of a range's messages.
//! Leaving them out is safe: consumers on a follower learn of commits through separate notices, every later request has
//! the commit index, and openraft matches responses to requests by their log ids.

use super::super::Types;
use futures::stream::{self, Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The longest delay of an `AppendEntries` request that only announces a commit. Such a request is held back until
/// `MAX_DELAY` after the previous such request was made, so that a later request can replace it. In a quiet range,
/// these requests are further apart anyway, and are not delayed.
const MAX_DELAY: Duration = Duration::from_millis(10);

type Request = AppendEntriesRequest<Types>;

/// Passes on the requests of one replication session. A request without entries only announces a commit. It may be held
/// back for up to `MAX_DELAY`, and is dropped if another request arrives meanwhile.
pub(super) fn delay_commits(requests: impl Stream<Item = Request> + Unpin) -> impl Stream<Item = Request> {
    stream::unfold((requests.fuse(), None), |(mut requests, mut last_commit)| async move {
        let mut request = requests.next().await?;
        if request.entries.is_empty()
            && let Some(before) = last_commit.replace(Instant::now())
        {
            let due = before + MAX_DELAY;
            while request.entries.is_empty()
                && Instant::now() < due
                && let Ok(Some(next)) = timeout_at(due, requests.next()).await
            {
                request = next;
            }
        }
        Some((request, (requests, last_commit)))
    })
}

#[cfg(test)]
mod tests {
    use super::super::super::{Entry, LogId, Vote};
    use super::*;
    use openraft::EntryPayload;
    use storage::ids::NodeId;

    const COMMIT: usize = 0;
    const ENTRIES: usize = 1;

    /// Makes requests at these times, in milliseconds. Returns for each one that is sent: (made at, sent at).
    async fn sent(made: &[(u64, usize)]) -> Vec<(u64, u128)> {
        let start = Instant::now();
        let requests = stream::iter(made).then(|&(at, entries)| async move {
            tokio::time::sleep_until(start + Duration::from_millis(at)).await;
            let log_id = LogId::new_term_index(1, at);
            let payload = EntryPayload::Blank;
            Request {
                vote: Vote::new_committed(1, NodeId(1)),
                prev_log_id: None,
                entries: vec![Entry { log_id, payload }; entries],
                leader_commit: Some(log_id),
            }
        });
        let times = |request: Request| (request.leader_commit.unwrap().index, start.elapsed().as_millis());
        delay_commits(Box::pin(requests)).map(times).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn the_commits_of_a_quiet_range_do_not_wait() {
        let made = [(0, COMMIT), (20, ENTRIES), (21, COMMIT), (50, ENTRIES)];
        assert_eq!(sent(&made).await, [(0, 0), (20, 20), (21, 21), (50, 50)]);
    }

    #[tokio::test(start_paused = true)]
    async fn entries_replace_a_waiting_commit_and_the_last_commit_is_sent() {
        let made = [
            (0, COMMIT),
            (2, COMMIT),
            (3, ENTRIES),
            (4, COMMIT),
            (5, COMMIT),
            (50, ENTRIES),
        ];
        assert_eq!(sent(&made).await, [(0, 0), (3, 3), (5, 12), (50, 50)]);
        assert_eq!(sent(&made[..2]).await, [(0, 0), (2, 2)]);
    }
}
