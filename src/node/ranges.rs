//! The data ranges of this node: starts the ranges that the catalog assigns to the node, and removes the ranges that
//! were reassigned to other members.

pub(crate) mod reconcile;
mod splits;

use anyhow::Context;
use broker::{Broker, Survey, forget_range, given_up};
use cluster::catalog::RangeRow;
use cluster::membership::Membership;
use cluster::raft::{HostError, Leadership, RangeHost, Start};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use storage::ids::{NodeId, RangeId};
use storage::machine::Machine;
use storage::meta::{MetaError, MetaStore};
use tokio::time::Instant;

/// Starts the data ranges that this node has or should have. Skips ranges that already run, or are in `leaving`.
pub async fn start_all(
    host: &RangeHost,
    broker: &Broker,
    node: NodeId,
    leaving: &BTreeSet<RangeId>,
) -> anyhow::Result<()> {
    let view = broker.catalog().view();
    let known = local_ranges(host, broker)?;
    view.ranges().for_each(|row| host.expect_split(row.id, row.split_index));
    let stopped = |row: &RangeRow| host.range(row.id).is_none() && !leaving.contains(&row.id);
    // An empty replica of a parent makes its children wait. So one that is only needed until a move ends starts last.
    let (own, others): (Vec<_>, Vec<_>) = view
        .ranges()
        .filter(|row| stopped(row))
        .partition(|row| known.contains(&row.id) || row.voters.contains(&node));
    for row in own.into_iter().chain(others) {
        let is_needed = known.contains(&row.id) || needs_replica(broker, row, node)?;
        if !is_needed || !splits::may_start(host, broker, &view, row)? {
            continue;
        }
        let how = if known.contains(&row.id) {
            // Continue from the range's local state. Do so even if the range was reassigned to other members while this
            // node was down. The node then learns that from the range's leader, and removes its replica later.
            Start::Join
        } else {
            start_mode(row, node, broker.hosting.was_given_up(row.id)?)
        };
        start(host, broker, row, how)
            .await
            .with_context(|| format!("range {}", row.id))?;
    }
    Ok(())
}

/// Whether a range counts on a replica that this node does not have. The vote of a former voter counts until the move
/// has ended, even if that node has missed the split that created the range.
fn needs_replica(broker: &Broker, row: &RangeRow, node: NodeId) -> Result<bool, MetaError> {
    let is_holder = row.holders().any(|holder| holder == node);
    Ok(row.voters.contains(&node) || is_holder && !broker.hosting.was_given_up(row.id)?)
}

/// The ranges with a log or a checkpoint on this node.
fn local_ranges(host: &RangeHost, broker: &Broker) -> Result<BTreeSet<RangeId>, MetaError> {
    let in_log = host.ranges_in_log().into_iter();
    Ok(in_log.chain(broker.hosting.stored_ranges()?).collect())
}

/// Chooses how to start a range without local state: an initial voter creates the Raft group, and any other node joins
/// it.
///
/// `left` is true if this node had the range before, and removed its replica. Such a node must always join. After a
/// crash, its outdated catalog may still list it as an initial voter. If it then created the range again, two Raft
/// groups would exist, and members could follow the empty one.
fn start_mode(row: &RangeRow, node: NodeId, left: bool) -> Start {
    if row.founders.contains(&node) && !left {
        Start::CreateWith(row.founders.iter().copied().collect())
    } else {
        Start::Join
    }
}

async fn start(host: &RangeHost, broker: &Broker, row: &RangeRow, how: Start) -> anyhow::Result<()> {
    broker.hosting.finish_recovery(host, row.id).await?;
    let mut machine = broker.hosting.machine(row.id)?;
    if machine.has_unapplied_records() {
        let host = host.clone();
        machine = storage::threads::blocking(move || machine.adopt_records_if_alone(&host)).await??;
    }
    if let Some((parent, marker)) = row.ancestors.last().zip(machine.recovered()) {
        host.lift_new_child(row.id, *parent, &marker).await?;
    }
    let range = host.start(row.id, Box::new(machine), how).await?;
    broker.hosting.add_range(row.id, range);
    Ok(())
}

/// Interval between checks for ranges that were reassigned to other members.
const REMOVAL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a node keeps its replica after the range's reassignment to other members is complete. The delay restarts if
/// the replica receives an entry.
const REMOVAL_DELAY: Duration = Duration::from_secs(10);

/// Starts the ranges that the catalog assigns to this node, splits the ranges that the node leads, and removes the
/// ranges that were reassigned to other members. `survey` is what the node's ranges held at its start, if the store has
/// had a forced recovery.
pub async fn follow_catalog(
    host: RangeHost,
    broker: Arc<Broker>,
    membership: Option<Membership>,
    survey: Option<Survey>,
) {
    let is_reconciled = AtomicBool::new(survey.is_none());
    let reconcile = async {
        if let Some(survey) = survey {
            reconcile::claim_partitions(&host, &broker, &survey).await;
            is_reconciled.store(true, Relaxed);
            reconcile::report_missed_drops(&host, &broker, &survey).await;
        }
        std::future::pending().await
    };
    tokio::select! {
        () = reconcile => {}
        () = splits::run(&host, &broker) => {}
        () = start_and_remove(&host, &broker, membership, &is_reconciled) => {}
    }
}

async fn start_and_remove(
    host: &RangeHost,
    broker: &Arc<Broker>,
    membership: Option<Membership>,
    is_reconciled: &AtomicBool,
) {
    let node = broker.node();
    let mut changed = broker.catalog().changed();
    let mut passed = broker.hosting.splits_applied();
    let mut leaving = ReassignedRanges::default();
    let mut removals = storage::clock::ticks(REMOVAL_INTERVAL);
    // Run once immediately: the catalog and the splits may have changed since the node first started its ranges.
    changed.mark_changed();
    loop {
        tokio::select! {
            changed = changed.changed() => if changed.is_err() { return },
            Ok(()) = passed.changed() => {}
            _ = removals.tick(), if membership.is_some() => {}
        }
        // A range that the catalog has missed looks like one that was removed.
        let may_remove = is_reconciled.load(Relaxed) || !broker.catalog().view().has_recovery_commands();
        if let Some(membership) = membership.as_ref().filter(|_| may_remove)
            && let Err(e) = leaving.remove_settled(host, broker, membership).await
        {
            tracing::error!(
                error = format!("{e:#}"),
                "can't remove a range that was reassigned to other members"
            );
        }
        match start_all(host, broker, node, &leaving.stopped()).await {
            Err(e) if matches!(e.downcast_ref(), Some(HostError::Stopping(_))) => return,
            Err(e) => tracing::error!(error = format!("{e:#}"), "can't start a range"),
            Ok(()) => {}
        }
    }
}

/// Term and index of a range's last local entry.
type LastEntry = Option<(u64, u64)>;

/// The latest term that a replica knows to have had a leader. A removed replica may be a candidate in a later term,
/// which the range never reaches.
fn last_led_term(now: Leadership, last: LastEntry) -> u64 {
    match now.leader {
        Some(_) => now.term,
        None => last.map_or(0, |(term, _)| term),
    }
}

/// Ranges that are being reassigned from this node to other members.
#[derive(Default)]
struct ReassignedRanges {
    /// The ranges that have been completely reassigned to other members. Each value holds the time at which this node
    /// noticed that, and the last Raft log entry that its replica had then.
    settled: BTreeMap<RangeId, (Instant, LastEntry)>,
    /// The reassigned ranges whose local data is kept because the other replicas still need it. This set only serves to
    /// log the warning about each such range once.
    needed: BTreeSet<RangeId>,
    /// Stopped ranges whose local data is being removed. This process can't start them again, because their partition
    /// logs are ahead of their last checkpoint.
    removing: BTreeSet<RangeId>,
    /// Ranges that received a Raft log entry while they were being stopped for removal. The entry shows that a leader
    /// may still count on this replica. These ranges stay stopped, and keep their data until the node restarts.
    kept: BTreeSet<RangeId>,
}

impl ReassignedRanges {
    fn stopped(&self) -> BTreeSet<RangeId> {
        &self.removing | &self.kept
    }

    async fn remove_settled(
        &mut self,
        host: &RangeHost,
        broker: &Arc<Broker>,
        membership: &Membership,
    ) -> anyhow::Result<()> {
        let state = broker.catalog().view();
        let given_up = |id: &RangeId| {
            let leadership = host.range(*id).map(|range| *range.leadership().borrow());
            let term = leadership.map(|now| last_led_term(now, host.last(*id)));
            state.was_removed(*id) || term.is_some_and(|term| membership.has_settled_without_me(&state, *id, term))
        };
        let given_up: BTreeSet<RangeId> = local_ranges(host, broker)?.into_iter().filter(given_up).collect();
        // A reassigned range's replica is deleted only after `REMOVAL_DELAY`. Restart that delay if the replica has
        // received a new Raft entry, because the range may be moving back to this node.
        self.settled
            .retain(|id, (_, last)| given_up.contains(id) && host.last(*id) == *last);
        self.needed.retain(|id| given_up.contains(id));
        let mut due = Vec::new();
        for id in given_up {
            // The range's successor waits for its partitions.
            if state.was_given_up(id) {
                self.removing.extend(host.stop(id).await.ok().map(|_| id));
                continue;
            }
            let (since, last) = *self
                .settled
                .entry(id)
                .or_insert_with(|| (Instant::now(), host.last(id)));
            if since.elapsed() < REMOVAL_DELAY {
                continue;
            }
            match membership.may_delete(&state, host, id) {
                Ok(()) => due.push((id, last)),
                Err(why) if self.needed.insert(id) => {
                    tracing::warn!(range = %id, "keeping the local data of a reassigned range: {why}");
                }
                Err(_) => {}
            }
        }
        self.stop(host, due).await;
        self.remove(host, broker).await
    }

    /// Stops the ranges in `due`, and marks their local data for deletion. Each range comes with the last Raft entry
    /// that it had when its deletion was scheduled. A range that has received a newer entry keeps its data, because a
    /// leader may still count on this replica.
    async fn stop(&mut self, host: &RangeHost, due: Vec<(RangeId, LastEntry)>) {
        let stops = join_all(due.iter().map(|(id, _)| host.stop(*id))).await;
        for ((id, last), stopped) in due.into_iter().zip(stops) {
            if let Err(error) = stopped {
                // The range could not stop because it is writing a checkpoint. Retry it later, so that it does not
                // delay the removal of other ranges.
                tracing::warn!(range = %id, %error, "can't stop a reassigned range yet, will retry");
                continue;
            }
            if host.last(id) == last {
                self.removing.insert(id);
            } else {
                tracing::warn!(range = %id,
                    "a stopped range received new entries: it stays stopped until this node restarts");
                self.kept.insert(id);
            }
        }
    }

    async fn remove(&mut self, host: &RangeHost, broker: &Arc<Broker>) -> anyhow::Result<()> {
        for id in self.removing.clone() {
            tracing::info!(range = %id, "removing the local data of a range that was reassigned to other members");
            broker.hosting.give_up(id)?;
            host.forget(id).await?;
            let broker = broker.clone();
            storage::threads::blocking(move || broker.hosting.forget_range(id)).await??;
            self.removing.remove(&id);
        }
        Ok(())
    }
}

/// Finishes deleting the replicas of reassigned ranges, if a shutdown or crash interrupted that. Call it before the
/// ranges start.
pub async fn finish_removals(host: &RangeHost, meta: &MetaStore) -> anyhow::Result<()> {
    for id in given_up(meta)? {
        host.forget(id).await?;
        // Remove the range's checkpoint. Its segment files are deleted later in the startup, when `Logs::open` removes
        // all files that no checkpoint covers.
        forget_range(meta, id)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use cluster::raft::HostConfig;
    use std::io;
    use std::path::Path;
    use storage::fs::MemoryFs;
    use storage::machine::{BulkFetcher, CheckpointJob, EntryPosition, NewerVersion, Payload};
    use tokio::sync::mpsc;

    /// A state machine whose checkpoints finish only when the test ends.
    struct Busy(mpsc::UnboundedSender<std::sync::mpsc::Sender<()>>);

    impl Machine for Busy {
        fn apply(&mut self, _at: EntryPosition, _command: Payload) -> Result<Bytes, NewerVersion> {
            Ok(Bytes::new())
        }

        fn recovered(&self) -> Option<Vec<u8>> {
            None
        }

        fn checkpoint(&mut self, _marker: Vec<u8>) -> CheckpointJob {
            let begun = self.0.clone();
            Box::new(move || {
                let (held, released) = std::sync::mpsc::channel();
                // The test receives this sender. The checkpoint ends when the test drops it.
                let _ = begun.send(held);
                let _ = released.recv();
                Ok(())
            })
        }

        fn snapshot(&mut self) -> io::Result<Bytes> {
            Ok(Bytes::new())
        }

        fn install(&mut self, _: Bytes, marker: Vec<u8>, _: Box<dyn BulkFetcher>) -> io::Result<CheckpointJob> {
            Ok(self.checkpoint(marker))
        }
    }

    /// Regression: one range that was still receiving a snapshot blocked the removal of all others.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_range_that_cannot_stop_does_not_block_other_removals() {
        let config = HostConfig {
            checkpoint_bytes: 8,
            checkpoint_interval: Duration::from_secs(3600),
            ..HostConfig::default()
        };
        let files = Arc::new(MemoryFs::new(1));
        let host = RangeHost::open(files, Path::new("/wal"), NodeId(1), config)
            .await
            .unwrap();
        let (begun, mut checkpoints) = mpsc::unbounded_channel();
        for id in [1, 2] {
            let machine = Box::new(Busy(begun.clone()));
            host.start(RangeId(id), machine, Start::Bootstrap).await.unwrap();
        }
        let busy = host.range(RangeId(1)).unwrap();
        busy.propose(Payload::head(&b"anything"[..])).await.unwrap();
        let _held = checkpoints.recv().await.unwrap();

        let due = [1, 2].map(|id| (RangeId(id), host.last(RangeId(id))));
        let mut leaving = ReassignedRanges::default();
        leaving.stop(&host, due.into()).await;
        assert_eq!(leaving.stopped(), [RangeId(2)].into());
        assert!(host.range(RangeId(1)).is_some(), "it goes on until it can be stopped");
    }

    /// Regression: a removed candidate kept its replica for ever, which kept a child range from starting.
    #[test]
    fn a_removed_candidate_does_not_wait_for_a_leader_of_its_own_term() {
        let mut now = Leadership {
            term: 7,
            ..Leadership::default()
        };
        assert_eq!(last_led_term(now, Some((6, 100))), 6);
        now.leader = Some(NodeId(2));
        assert_eq!(last_led_term(now, Some((6, 100))), 7);
    }

    #[test]
    fn only_founders_bootstrap_a_range_that_never_moved() {
        let mut row = RangeRow {
            id: RangeId(1),
            founders: vec![NodeId(1), NodeId(2)],
            moved: false,
            voters: vec![NodeId(1), NodeId(2)],
            ..RangeRow::default()
        };
        let found = Start::CreateWith([NodeId(1), NodeId(2)].into());
        assert_eq!(start_mode(&row, NodeId(1), false), found);
        assert_eq!(start_mode(&row, NodeId(3), false), Start::Join);
        assert_eq!(
            start_mode(&row, NodeId(1), true),
            Start::Join,
            "the catalog may be an old one"
        );
        row.founders.clear();
        assert_eq!(start_mode(&row, NodeId(1), false), Start::Join);
    }
}
