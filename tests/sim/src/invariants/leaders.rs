//! A (range, term), and so a (partition, epoch), has one leader for ever.

use super::{Checked, check};
use std::collections::BTreeMap;
use storage::ids::{NodeId, RangeId};

const NAME: &str = "leaders";

#[derive(Default)]
pub struct Leaders {
    of: BTreeMap<(RangeId, u64), (NodeId, NodeId)>,
}

impl Leaders {
    /// The latest term of a range that has had a leader.
    pub fn latest_term(&self, range: RangeId) -> u64 {
        let latest = self.of.range((range, 0)..=(range, u64::MAX)).next_back();
        latest.map_or(0, |((_, term), _)| *term)
    }

    /// `reporter` says that `leader` leads.
    pub fn report(&mut self, reporter: NodeId, range: RangeId, term: u64, leader: NodeId) -> Checked {
        let (known, first) = *self.of.entry((range, term)).or_insert((leader, reporter));
        check(NAME, known == leader, || {
            format!(
                "range {range} term {term}: node {} leads by node {}, node {} by node {}",
                known.0, first.0, leader.0, reporter.0
            )
        })
    }
}
