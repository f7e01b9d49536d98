//! The state of the engine, for `/state`, `/ready`, `/metrics` and the terminal.

use super::membership::{Membership, Pipeline};
use crate::event::id;
use crate::observe::{PartitionState, RunState, Snapshot, Waiting};
use std::time::Duration;

/// The maximum number of failed records awaiting a retry that a [`Snapshot`] of the engine's state lists.
const MAX_LISTED_RECORDS: usize = 20;
/// A partition with lag counts as stuck if it makes no progress for this long, beyond the wait for a batch.
const STUCK_TIMEOUT: Duration = Duration::from_secs(60);

/// Captures the engine's current state.
pub(super) fn snapshot(membership: &Membership, pipeline: &Pipeline) -> Snapshot {
    let Pipeline {
        partitions, dispatcher, ..
    } = pipeline;
    let scheduler = dispatcher.scheduler();
    let read_limit = partitions.read_limit(dispatcher);
    let states = partitions.iter().map(|(assignment, p)| PartitionState {
        topic: p.topic.clone(),
        partition: p.number,
        committed: p.ledger.frontier(),
        end: p.end,
        lag: p.lag(),
        oldest: p.ledger.oldest(),
        unfinished: p.ledger.open(),
        gap: p.ledger.gap(),
        metadata_bytes: p.committed.as_ref().map_or(0, |(_, metadata)| metadata.len()),
        full: !p.has_capacity(&read_limit) && !scheduler.has_ready(assignment) && !dispatcher.is_busy(&[assignment]),
        stuck: is_stuck(p.lag(), p.progress.elapsed(), scheduler.batch_wait()),
    });
    let mut states: Vec<PartitionState> = states.collect();
    states.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    let mut failed = Vec::from_iter((scheduler.delayed()).filter_map(|item| Some((item, item.failures.as_ref()?))));
    let blocked_keys = failed.len() + dispatcher.schemas.queues();
    failed.sort_by_key(|(item, failures)| (failures.since, item.record.offset));
    let waiting = failed
        .into_iter()
        .take(MAX_LISTED_RECORDS)
        .map(|(item, failures)| Waiting {
            id: id(&item.record),
            failures: failures.clone(),
        });
    // While this process has no partitions, report no outage of the handler. The outage could never end, because only a
    // delivery can show that the handler has recovered.
    let outage = dispatcher.outage().filter(|_| !partitions.is_empty());
    Snapshot {
        assigned: membership.is_assigned(),
        stopping: membership.is_stopping(),
        in_flight: dispatcher.in_flight().len(),
        buffered_bytes: partitions.iter().map(|(_, p)| p.bytes).sum(),
        blocked_keys,
        registry: dispatcher.schemas.trouble(),
        run: outage.map(|(since, reason)| RunState {
            seconds: since.elapsed().as_secs(),
            reason: reason.to_owned(),
        }),
        partitions: states,
        waiting: waiting.collect(),
    }
}

/// Whether a partition that has finished no record for the time `idle` is stuck.
fn is_stuck(lag: Option<i64>, idle: Duration, batch_wait: Duration) -> bool {
    lag.is_some_and(|lag| lag > 0) && idle > batch_wait + STUCK_TIMEOUT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_that_waits_for_its_batch_to_fill_is_not_stuck() {
        let minutes = |count: u64| Duration::from_secs(60 * count);
        assert!(is_stuck(Some(1), minutes(2), Duration::ZERO));
        assert!(!is_stuck(Some(1), minutes(2), minutes(5)));
        assert!(is_stuck(Some(1), minutes(7), minutes(5)));
    }
}
