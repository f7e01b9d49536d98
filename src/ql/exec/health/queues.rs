//! Reports queues that are stalled because their dead letters can't be written.

use super::{GROUPS_TIMEOUT, MAX_GROUPS, Problem, ProblemCode, Subject, at_most};
use crate::exec::permissions::StatementPermissions;
use crate::exec::queues::{MAX_PARTITIONS, may_see};
use crate::value::Value;
use broker::Broker;
use broker::queues::QueueStatus;
use cluster::catalog::{CatalogState, DeadLetterFault, Queue, Topic};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A queue's dead letters are reported as stuck only if none of them is written within this time. They are written in
/// rounds, so a short wait is normal.
const OBSERVATION: Duration = Duration::from_millis(500);

const TOPIC_ADVICE: &str = "Declare the dead-letter topic, or choose another one.";
const WRITE_ADVICE: &str =
    "If this persists, check the dead-letter topic's leaders and the quota of its database. The log has the reason.";

/// Reports queues whose dead letters are not being written. Adds `queues` to `not_checked` if there are too many
/// queues, or if a leader does not respond.
pub(super) async fn queue_problems(
    broker: &Broker,
    permissions: &StatementPermissions<'_>,
    not_checked: &mut Vec<Value>,
) -> Vec<Problem> {
    let state = permissions.state;
    let mut queues: Vec<_> = state
        .queues()
        .filter(|queue| state.queue_rules(queue).dead_letters.is_some())
        .filter_map(|queue| Some((state.topic_by_id(queue.topic)?, queue)))
        .filter(|(topic, queue)| may_see(permissions, topic, queue))
        .collect();
    // Only a limited number of queues is inspected, so begin with those whose dead-letter topic is known to be
    // unusable.
    queues.sort_by_cached_key(|(_, queue)| fault(state, queue).is_none());
    let count = queues.len();
    let mut partitions = 0;
    queues.retain(|(topic, queue)| {
        let has_capacity = partitions < MAX_PARTITIONS;
        partitions += queue.partitions(topic).len();
        has_capacity
    });
    let inspect = || timeout(GROUPS_TIMEOUT, broker.queue_statuses(&queues));
    let before = inspect().await.unwrap_or_default();
    if before.iter().flatten().count() < count {
        not_checked.push("queues".into());
    }
    if before.iter().flatten().all(|status| status.unwritten == 0) {
        return Vec::new();
    }
    sleep(OBSERVATION).await;
    let after = inspect().await.unwrap_or_default();
    let problems = queues
        .iter()
        .zip(before.into_iter().zip(after))
        .filter_map(|((topic, queue), (before, after))| {
            problem(state, topic, queue, stuck_dead_letters(before?, after?)?)
        });
    at_most(MAX_GROUPS, problems, "stalled queue", "INFO FOR QUEUES lists them.")
}

/// Compares two successive statuses of a queue, and returns the number of dead letters that were waiting to be written
/// at both times. Returns `None` if the queue archived a record in between, which shows that it is not stuck.
fn stuck_dead_letters(before: QueueStatus, after: QueueStatus) -> Option<i64> {
    (before.archived == after.archived).then_some(before.unwritten.min(after.unwritten))
}

fn fault(state: &CatalogState, queue: &Queue) -> Option<DeadLetterFault> {
    state.queue_rules(queue).dead_letters?.find(state, queue.topic).err()
}

fn problem(state: &CatalogState, topic: &Topic, queue: &Queue, unwritten: i64) -> Option<Problem> {
    let limit = state.queue_rules(queue).max_unfinished;
    let is_stopped = limit.is_some_and(|limit| unwritten >= i64::from(limit));
    let (reason, advice) = match fault(state, queue) {
        Some(fault) if unwritten > 0 => (fault.to_string(), TOPIC_ADVICE),
        None if is_stopped => ("its dead letters are not written yet".to_owned(), WRITE_ADVICE),
        _ => return None,
    };
    let subject = Subject::Queue(queue.group.to_string());
    let verb = if is_stopped { "has stopped" } else { "will stop" };
    let what = format!("the {subject} on {} {verb}: {reason}", topic.full_name());
    Some(Problem::new(ProblemCode::QueueStalled, subject, what, advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dead_letters_are_stuck_only_if_they_wait_throughout_and_none_is_written() {
        let status = |unwritten, archived| QueueStatus {
            unwritten,
            archived,
            ..QueueStatus::default()
        };
        assert_eq!(stuck_dead_letters(status(1, 7), status(1, 8)), None);
        assert_eq!(stuck_dead_letters(status(0, 7), status(1, 7)), Some(0));
        assert_eq!(stuck_dead_letters(status(1, 7), status(2, 7)), Some(1));
    }
}
