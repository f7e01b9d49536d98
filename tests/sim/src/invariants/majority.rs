//! No repair, reassignment or drain takes a majority away: a member gives up a vote or a data directory only if most
//! voters still write.

use super::{Checked, check};
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::{NodeId, RangeId};

const NAME: &str = "majority";

/// Milliseconds after which the other members must know that a node is down, or that its disk is full.
const NOTICED_AFTER: u64 = 4_000;

#[derive(Default)]
pub struct Majority {
    now: u64,
    /// Milliseconds by which a long lease adds to [`NOTICED_AFTER`].
    pub extra_lease: u64,
    /// When each node was last able to write records.
    last_writable: BTreeMap<NodeId, u64>,
    /// The voters of each range, and all nodes that ever were.
    voters: BTreeMap<RangeId, (BTreeSet<NodeId>, BTreeSet<NodeId>)>,
}

impl Majority {
    /// These nodes can write records now.
    pub fn writable(&mut self, now: u64, nodes: impl Iterator<Item = NodeId>) {
        self.now = now;
        self.last_writable.extend(nodes.map(|node| (node, now)));
    }

    /// A leader shows the voters of a range.
    pub fn voters(&mut self, range: RangeId, voters: BTreeSet<NodeId>) -> Checked {
        let (known, ever) = self.voters.entry(range).or_default();
        ever.extend(&voters);
        let removed = &std::mem::replace(known, voters) - known;
        let mut useful = removed
            .into_iter()
            .filter(|node| self.last_writable.get(node) == Some(&self.now));
        useful.try_for_each(|node| self.check_without(range, node, "vote"))
    }

    /// A node stops serving from its damaged data directory, or empties it.
    pub fn gives_up_data_dir(&self, node: NodeId) -> Checked {
        let mut held = self.voters.iter().filter(|(_, (_, ever))| ever.contains(&node));
        held.try_for_each(|(range, _)| self.check_without(*range, node, "data directory"))
    }

    fn check_without(&self, range: RangeId, node: NodeId, what: &str) -> Checked {
        let (voters, _) = &self.voters[&range];
        let seems_writable = |voter: &NodeId| {
            self.last_writable
                .get(voter)
                .is_none_or(|at| self.now - at < NOTICED_AFTER + self.extra_lease)
        };
        let writable = voters
            .iter()
            .filter(|voter| **voter != node && seems_writable(voter))
            .count();
        check(NAME, writable * 2 > voters.len(), || {
            format!(
                "node {} gives up its {what}, but only {writable} other voters of range {range} can write",
                node.0
            )
        })
    }
}
