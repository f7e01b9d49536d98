//! A member that starts again under its id has every committed entry that it has confirmed.

use super::{Checked, check};
use cluster::raft::{RangeHost, RangeProgress};
use std::collections::BTreeMap;
use storage::ids::{NodeId, RangeId};

const NAME: &str = "promises";

/// The last index that each follower has confirmed.
#[derive(Default)]
pub struct Promises(BTreeMap<(NodeId, RangeId), u64>);

impl Promises {
    /// A leader shows how far its followers are.
    pub fn note(&mut self, leader: NodeId, range: RangeId, progress: &RangeProgress) -> Checked {
        for (node, member) in progress.members.iter().filter(|(node, _)| **node != leader) {
            let promised = self.0.entry((*node, range)).or_default();
            *promised = member.matched.min(progress.committed).unwrap_or(0).max(*promised);
        }
        Ok(())
    }

    /// A node has just opened.
    pub fn restarted(&self, node: NodeId, host: &RangeHost) -> Checked {
        let held = host.ranges_in_log();
        let mut own = self.0.iter().filter(|((of, _), _)| *of == node);
        own.try_for_each(|((_, range), promised)| {
            let last = held
                .contains(range)
                .then(|| host.last(*range))
                .flatten()
                .map_or(0, |(_, index)| index);
            check(NAME, last >= *promised, || {
                format!(
                    "node {} has range {range} up to {last}, but had confirmed {promised}",
                    node.0
                )
            })
        })
    }
}
