//! Brings a range and the catalog to the same split, after a forced recovery has cut the log of one of them.
//!
//! A range that has missed a split still holds the partitions of its child. If no replica of the child has survived,
//! the range takes them back. If the child has a replica elsewhere, or was given up, the range discards them.
//! `survey.rs` handles the splits that only the catalog has missed, except for their last step.

use crate::Hosting;
use crate::command::RangeCommand;
use crate::machine::LastSplit;
use cluster::catalog::{CatalogCommand, CatalogFailure, CatalogState, MemberCommand, RangeRow};
use cluster::liveness::LivenessState;
use futures::future::join_all;
use std::collections::BTreeSet;
use storage::ids::{NodeId, PartitionId, RangeId};

/// The next step for a range whose last split differs from that in the catalog.
enum Step {
    TakeBack(Vec<PartitionId>),
    /// Passes the splits up to this child, without creating it.
    Discard(RangeId, Vec<PartitionId>),
    /// Ends the range's own last split, and records its index in the catalog.
    Finish(LastSplit),
}

impl Hosting {
    /// Whether this node's replica disagrees with the catalog about the range's last split. For a leader with a current
    /// catalog, that happens only after a forced recovery.
    pub fn has_missed_split(&self, catalog: &CatalogState, row: &RangeRow) -> bool {
        let differs = |own: LastSplit| own.index < row.split_index || own.holds_child && row.split.is_none();
        catalog.has_recovery_commands() && self.last_split(row.id).is_some_and(differs)
    }

    /// Takes one step to end that disagreement in a range that this node leads. Does nothing while a child may have
    /// survived only on members that are down. The caller must limit the time.
    ///
    /// # Errors
    /// The range or the catalog has no leader, or an outcome is unknown. The call may be repeated.
    pub async fn reconcile_split(&self, range: RangeId) -> Result<(), CatalogFailure> {
        let survivors = self.leaderless_survivors(range).await;
        if self.next_step(range, &survivors).is_none() {
            return Ok(());
        }
        // Rule out that the catalog or the replica is merely outdated.
        self.catalog.read_barrier().await?;
        self.ranges.trim(range, Vec::new()).await?;
        let command = match self.next_step(range, &survivors).filter(|_| self.ranges.leads(range)) {
            None => return Ok(()),
            Some(Step::TakeBack(partitions)) => {
                tracing::warn!(%range, partitions = partitions.len(), "taking back the partitions of a lost child");
                MemberCommand::Claim {
                    range,
                    node: self.ranges.node,
                    partitions,
                }
            }
            Some(Step::Discard(child, partitions)) => {
                let discard = RangeCommand::SplitOff {
                    child,
                    voters: BTreeSet::new(),
                    partitions,
                };
                let index = self.ranges.propose_at(range, discard).await?.index;
                MemberCommand::ResetSplitIndex { range, index }
            }
            Some(Step::Finish(mut own)) => {
                if own.holds_child {
                    let release = RangeCommand::ReleaseChild(own.child);
                    own.index = self.ranges.propose_at(range, release).await?.index;
                }
                let index = own.index;
                MemberCommand::ResetSplitIndex { range, index }
            }
        };
        self.catalog.propose(CatalogCommand::Member(command)).await.map(drop)
    }

    fn last_split(&self, range: RangeId) -> Option<LastSplit> {
        Some(*self.ranges.get(range)?.view.last_split.lock())
    }

    /// The descendants of `range` that have no leader, but a replica on a running member. To elect a leader they may
    /// need the vote of this node, which can't start them while `range` holds their partitions.
    async fn leaderless_survivors(&self, range: RangeId) -> BTreeSet<RangeId> {
        let catalog = self.catalog.view();
        let forward = &self.ranges.forward;
        let runs = |node: &NodeId| !catalog.is_excluded(*node) && forward.liveness().state(*node) == LivenessState::Up;
        let descendants = catalog.ranges().filter(|row| row.ancestors.contains(&range));
        let leaderless = descendants.filter(|row| !self.ranges.has_leader(row.id));
        let nodes = BTreeSet::from_iter(leaderless.flat_map(|row| row.holders()).filter(runs));
        let replicas = join_all(nodes.into_iter().map(|node| forward.voting_replicas(node))).await;
        replicas.into_iter().flatten().flatten().collect()
    }

    fn next_step(&self, range: RangeId, survivors: &BTreeSet<RangeId>) -> Option<Step> {
        let catalog = self.catalog.view();
        catalog
            .range(range)
            .filter(|row| self.has_missed_split(&catalog, row))?;
        let own = self.last_split(range)?;
        let mut newest = None;
        let mut discarded = Vec::new();
        let mut waits = false;
        for row in catalog.ranges().filter(|row| !catalog.awaits_split(row)) {
            let line = row.ancestors.iter().chain([&row.id]);
            let child = line.skip_while(|id| **id != range).nth(1).copied();
            if child <= Some(own.child) {
                continue;
            }
            newest = newest.max(child);
            let partitions = catalog.partitions_in(row.id);
            let is_replaced = row.ancestors.iter().any(|id| *id > range && catalog.was_given_up(*id));
            // This node has no replica of the child, because its replica of the parent has missed the split.
            let is_lost = row
                .holders()
                .all(|node| node == self.ranges.node || catalog.is_excluded(node));
            if partitions.is_empty() || is_replaced || self.ranges.has_leader(row.id) || survivors.contains(&row.id) {
                discarded.extend(partitions);
            } else if is_lost {
                return Some(Step::TakeBack(partitions));
            } else {
                waits = true;
            }
        }
        (!waits).then(|| newest.map_or(Step::Finish(own), |child| Step::Discard(child, discarded)))
    }
}
