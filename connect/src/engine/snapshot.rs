//! The state of the engine, for `/state`, `/ready`, `/metrics` and the terminal.

use super::membership::{Membership, Pipeline};
use crate::event::id;
use crate::observe::{PartitionState, RunState, Snapshot, Waiting};

/// The maximum number of failed records awaiting a retry that a [`Snapshot`] of the engine's state lists.
const MAX_LISTED_RECORDS: usize = 20;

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
        stuck: p.is_stuck(scheduler.batch_wait()),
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
