//! The replication factor is a promise: unless it is forced, the drop of a running member takes no range below its
//! factor.

use super::{Checked, check};
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::{NodeId, RangeId};

pub const NAME: &str = "factor";

/// The catalog has up to five voters, but three count as its factor.
pub const CATALOG_FACTOR: usize = 3;

#[derive(Default)]
pub struct Factor {
    /// The nodes that an operator has tried to drop, and whether each attempt was unforced and found the node running.
    dropped: BTreeMap<NodeId, bool>,
    ranges: BTreeMap<RangeId, Voters>,
}

/// The voters of a range, as its newest leader has shown them.
struct Voters {
    term: u64,
    nodes: BTreeSet<NodeId>,
    /// The lowest number of voters since the first drop. A drop need not restore what other faults have cost.
    fewest: usize,
}

impl Factor {
    /// An operator is about to drop a node.
    pub fn drops(&mut self, node: NodeId, is_protected: bool) {
        *self.dropped.entry(node).or_insert(true) &= is_protected;
    }

    /// The leader of `term` shows the voters of a range.
    pub fn voters(
        &mut self,
        range: RangeId,
        term: u64,
        nodes: BTreeSet<NodeId>,
        factor: impl FnOnce() -> usize,
    ) -> Checked {
        let count = nodes.len();
        let before = self.ranges.get(&range);
        if before.is_some_and(|before| before.term > term) {
            return Ok(());
        }
        let before = before.filter(|_| !self.dropped.is_empty());
        let had = before.map_or(count, |before| before.fewest);
        // A new leader may undo a change that was not committed, so only changes within a term count.
        let before = before.filter(|before| before.term == term);
        let removed = before.map(|before| &before.nodes - &nodes).unwrap_or_default();
        let fewest = had.min(count);
        self.ranges.insert(range, Voters { term, nodes, fewest });
        let is_by_drop = !removed.is_empty() && removed.iter().all(|node| self.dropped.get(node) == Some(&true));
        check(NAME, !is_by_drop || count >= had.min(factor()), || {
            format!("the drop of {removed:?} leaves range {range} with {count} voters")
        })
    }
}
