//! Finds the long-running operations that make no progress, for INFO FOR HEALTH: splits, reassignments, repairs, and
//! members that join, catch up or drain.
//!
//! Each member periodically derives the running operations from the catalog and the status reports, and compares their
//! progress with the previous time. Operations don't report themselves, so an operation that hangs or never starts is
//! found, too.

use super::gossip::ClusterView;
use super::overview::{MemberState, overview};
use super::status::reassignment_of;
use crate::catalog::{CatalogState, MemberPhase};
use crate::routes::Operation;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use storage::ids::{NodeId, RangeId, SYSTEM_RANGE};
use tokio::time::Instant;

/// A long-running operation, such as a reassignment, counts as stuck after this long without progress.
const STUCK_AFTER: Duration = Duration::from_secs(5 * 60);
/// The minimum time between two progress checks of long-running operations, such as reassignments. A check is costly,
/// because it visits all partitions.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The progress of an operation, such as a reassignment, is forgotten once the operation has not been seen for this
/// long. It is not forgotten at once, because an election can hide an operation for a moment. That must not reset the
/// timer that detects a stuck operation.
const FORGET_AFTER: Duration = Duration::from_secs(30);

/// Two counters that measure the progress of a long-running operation, in any unit. The operation makes progress if
/// `done` rises or `left` falls. Changes in the opposite direction are ignored, because a restart resets counters and
/// clients add work.
#[derive(Clone, Copy, Default)]
struct Progress {
    done: u64,
    left: u64,
}

impl Progress {
    /// Adds the progress of the replica on `node`: `done` grows by the bytes that it has copied, and `left` by the log
    /// entries that it lacks.
    fn add_replica(&mut self, seen: &ClusterView, range: RangeId, node: NodeId) {
        let copied = seen.reports.get(&node).and_then(|report| report.copied.get(&range));
        // Skip a replica that has caught up: its numbers change with each write, which would look like progress.
        if let Some(replica) = seen.replica(range, node).filter(|replica| !replica.is_caught_up()) {
            self.done += copied.copied().unwrap_or(0);
            self.left += replica.lag_entries;
        }
    }
}

/// The splits, reassignments, repairs, joins, catch-ups and drains that are running, each with its progress.
fn operations(state: &CatalogState, me: NodeId, seen: &ClusterView) -> BTreeMap<Operation, Progress> {
    let mut operations = BTreeMap::new();
    // For each member that is giving up replicas: the bytes that the new replicas on other members have copied so far.
    // This measures the progress of a drain.
    let mut handed_over: BTreeMap<NodeId, u64> = BTreeMap::new();
    for row in state.ranges() {
        if let Some(split) = &row.split {
            // A split has no measurable progress, so use the child range's id in its place. A second split of the same
            // range then counts as progress, and does not look like one long, stuck split.
            let done = split.child.0.into();
            operations.insert(Operation::Split(row.id), Progress { done, left: 0 });
        }
        if let Some(reassignment) = reassignment_of(seen, row) {
            let left = (reassignment.adding.len() + reassignment.removing.len()) as u64;
            let mut progress = Progress { done: 0, left };
            for node in reassignment.adding {
                progress.add_replica(seen, row.id, node);
            }
            for node in reassignment.removing {
                *handed_over.entry(node).or_default() += progress.done;
            }
            operations.insert(Operation::Reassignment(row.id), progress);
        }
    }
    for observed in overview(state, me, seen) {
        let Some(node) = observed.member.node else {
            let name = observed.member.label().unwrap_or_default().to_owned();
            operations.insert(Operation::Join(name), Progress::default());
            continue;
        };
        let name = state.member_name(node);
        if let Some(load) = &observed.load {
            let done = load.repaired_segments;
            let left = load.damaged_segments + u64::from(!load.damaged_data_dir.is_empty());
            if left > 0 {
                operations.insert(Operation::Repair(name.clone()), Progress { done, left });
            }
        }
        let replicas = observed.replicas as u64;
        let mut received = Progress {
            done: replicas,
            left: 0,
        };
        for range in state.ranges().map(|row| row.id).chain([SYSTEM_RANGE]) {
            received.add_replica(seen, range, node);
        }
        if observed.member.phase == MemberPhase::Declared {
            operations.insert(Operation::Join(name), received);
        } else if let MemberState::CatchingUp(_) = observed.state {
            operations.insert(Operation::CatchUp(name), received);
        } else if observed.state == MemberState::Draining {
            let done = handed_over.get(&node).copied().unwrap_or(0);
            let left = replicas + observed.leading as u64;
            operations.insert(Operation::Drain(name), Progress { done, left });
        }
    }
    operations
}

/// Remembers when each long-running operation of the store last made progress. There are at most two entries for each
/// range, and four for each member.
#[derive(Default)]
pub(super) struct ProgressWatch(Mutex<Samples>);

#[derive(Default)]
struct Samples {
    taken: Option<Instant>,
    last: BTreeMap<Operation, Sample>,
}

struct Sample {
    progress: Progress,
    taken: Instant,
    /// When the operation was first seen, or last made progress.
    advanced: Instant,
}

impl ProgressWatch {
    /// The stuck operations, each with its time without progress. Call this every few seconds.
    pub fn stuck(&self, state: &CatalogState, me: NodeId, seen: &ClusterView) -> BTreeMap<Operation, Duration> {
        let mut samples = self.0.lock();
        if samples.taken.is_none_or(|taken| taken.elapsed() >= SAMPLE_INTERVAL) {
            samples.add(operations(state, me, seen));
        }
        let running = samples
            .last
            .iter()
            .filter(|(_, sample)| Some(sample.taken) == samples.taken);
        let times = running.map(|(operation, sample)| (operation.clone(), sample.taken - sample.advanced));
        times.filter(|(_, time)| *time >= STUCK_AFTER).collect()
    }
}

impl Samples {
    fn add(&mut self, operations: BTreeMap<Operation, Progress>) {
        let taken = Instant::now();
        self.taken = Some(taken);
        self.last.retain(|_, sample| taken - sample.taken < FORGET_AFTER);
        for (operation, progress) in operations {
            let advanced = match self.last.get(&operation) {
                Some(last) if progress.done <= last.progress.done && progress.left >= last.progress.left => {
                    last.advanced
                }
                _ => taken,
            };
            self.last.insert(
                operation,
                Sample {
                    progress,
                    taken,
                    advanced,
                },
            );
        }
    }
}

#[cfg(test)]
mod tests;
