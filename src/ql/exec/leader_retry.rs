//! Retries statements that failed for lack of a leader and were surely not applied.
//!
//! Kafka clients retry by themselves. A script in a shell does not, and should not fail because a leader has just died.

use super::super::error::ErrorKind;
use broker::Broker;
use cluster::catalog::Topic;
use cluster::lease::Origin;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;
use storage::ids::TopicId;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

/// The delay before a statement is retried. It ends early if this node learns of a new leader.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Waits for the result of a command that was handed to a leader. The command can't be withdrawn.
///
/// # Errors
/// `OutcomeUnknown` if there is no result in time. Without a majority, a result might never come.
pub async fn with_commit_timeout<T>(broker: &Broker, result: impl Future<Output = T>) -> Result<T, ErrorKind> {
    let limit = broker.timing().request();
    let why = || ErrorKind::OutcomeUnknown(format!("no majority of the members responded in {limit:?}"));
    timeout(limit, result).await.map_err(|_| why())
}

/// Runs `operation`, and repeats it for a limited time while it fails for lack of a leader.
pub async fn retry_without_leader<T, F>(broker: &Broker, operation: impl Fn() -> F) -> Result<T, ErrorKind>
where
    F: Future<Output = Result<T, ErrorKind>>,
{
    let mut retry = LeaderRetry::new(broker);
    loop {
        match operation().await {
            Err(kind) if retry.wait_for_retry(&kind).await => {}
            result => return result,
        }
    }
}

/// Like [`retry_without_leader`], for an operation on the partitions of `topic`. Fails at once if the topic is dropped.
pub(super) async fn retry_in_topic<T, F>(
    broker: &Broker,
    topic: TopicId,
    operation: impl Fn() -> F,
) -> Result<T, ErrorKind>
where
    F: Future<Output = Result<T, ErrorKind>>,
{
    let mut retry = LeaderRetry::new(broker);
    loop {
        match operation().await.map_err(|why| explain_by_drop(broker, topic, why)) {
            Err(kind) if retry.wait_for_retry(&kind).await => {}
            result => return result,
        }
    }
}

/// Replaces a transient error if `topic` was dropped. Its partitions never get a leader again, and a client that
/// retried could apply its positions to a new topic of the same name.
pub(super) fn explain_by_drop(broker: &Broker, topic: TopicId, why: ErrorKind) -> ErrorKind {
    match why {
        ErrorKind::NoLeader(_) | ErrorKind::Retry(_) if broker.catalog().view().was_dropped(topic) => {
            ErrorKind::TopicDropped
        }
        why => why,
    }
}

/// Lets one statement wait for a leader and try again, until a deadline.
pub(super) struct LeaderRetry {
    routes: watch::Receiver<u64>,
    until: Instant,
}

impl LeaderRetry {
    pub(super) fn new(broker: &Broker) -> Self {
        Self {
            routes: broker.routes().changed(),
            until: Instant::now() + broker.timing().failover(),
        }
    }

    /// Waits before the statement is tried again. Returns false if it must not be retried: `why` is not a missing
    /// leader, the retry time is over, the client may have given up, or the node is stopping.
    pub(super) async fn wait_for_retry(&mut self, why: &ErrorKind) -> bool {
        let now = Instant::now();
        if !matches!(why, ErrorKind::NoLeader(_)) || now >= self.until || Origin::current().is_late() {
            return false;
        }
        // Wait for a leader change, but at most `RETRY_DELAY`. If the channel of leader changes is closed, the node is
        // stopping, so do not retry.
        !matches!(timeout_at(now + RETRY_DELAY, self.routes.changed()).await, Ok(Err(_)))
    }
}

/// Waits briefly until the partitions have leaders: a new topic may have none for a moment.
pub(super) async fn wait_for_leaders(broker: &Broker, topic: &Topic, partitions: Range<u32>) -> Result<(), ErrorKind> {
    let partitions = partitions.start as usize..partitions.end as usize;
    let ranges: BTreeSet<_> = topic.partitions[partitions].iter().collect();
    for range in ranges {
        broker.ranges.leader(*range).await?;
    }
    Ok(())
}
