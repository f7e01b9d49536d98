//! The state of the engine, for `/state`, `/ready`, `/metrics` and the terminal.

use super::driver::Driver;
use crate::event::id;
use crate::observe::{PartitionState, RunState, Snapshot, Waiting};
use std::time::Duration;

/// Records that are listed as waiting.
const LISTED: usize = 20;
/// Without progress for this time, though there are records, a partition counts as stuck.
const STUCK: Duration = Duration::from_secs(60);

impl Driver {
    /// The engine's state now.
    pub fn snapshot(&self) -> Snapshot {
        let mut partitions: Vec<PartitionState> = self
            .partitions
            .iter()
            .map(|(assignment, p)| PartitionState {
                topic: p.topic.clone(),
                partition: p.number,
                committed: p.ledger.frontier(),
                end: p.end,
                lag: p.lag(),
                oldest: p.ledger.oldest(),
                unfinished: p.ledger.open(),
                gap: p.ledger.gap(),
                metadata_bytes: p.committed.as_ref().map_or(0, |(_, metadata)| metadata.len()),
                full: !self.has_room(p) && p.in_flight.is_empty() && !self.scheduler.has_ready(*assignment),
                stuck: p.lag().is_some_and(|lag| lag > 0) && p.progress.elapsed() > STUCK,
            })
            .collect();
        partitions.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
        let mut waiting: Vec<Waiting> = self
            .scheduler
            .held()
            .filter_map(|(_, item)| {
                let failures = item.failures.clone()?;
                Some(Waiting {
                    id: id(&item.record),
                    failures,
                })
            })
            .collect();
        let blocked = waiting.len();
        waiting.sort_by_key(|w| w.failures.since);
        waiting.truncate(LISTED);
        // Without partitions, no record could show that the run is well again.
        let refusing = self.refusals.fault().filter(|_| !self.partitions.is_empty());
        Snapshot {
            assigned: self.assigned,
            stopping: self.stopping,
            in_flight: self.in_flight,
            buffered_bytes: self.partitions.values().map(|p| p.bytes).sum(),
            blocked_keys: blocked,
            registry: (self.scheduler.held().find(|(_, item)| item.waits_for_registry))
                .and_then(|(_, item)| Some(item.failures.as_ref()?.reason.clone())),
            run: self.breaker.open().or(refusing).map(|(since, reason)| RunState {
                seconds: since.elapsed().as_secs(),
                reason: reason.to_owned(),
            }),
            partitions,
            waiting,
        }
    }
}
