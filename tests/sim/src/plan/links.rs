//! Plans whose only fault is a pattern of broken links.

use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::BTreeSet;

/// A million seeds from this one on have such a plan.
/// With three nodes, each 64 in a row have all patterns of one [`Loss`].
pub const FIRST_SEED: u64 = 1_000_000;

/// What a broken link loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// All packets in its direction. No connection works between the two nodes then.
    Everything,
    /// Packets of more than 1,400 bytes.
    LargePackets,
    /// The connections that its first node opens. Those of the other node work.
    Connections,
}

/// The links that break together.
#[derive(Clone, Debug)]
pub struct LinkPattern {
    /// From and to.
    pub broken: BTreeSet<(usize, usize)>,
    pub loss: Loss,
    nodes: usize,
}

impl LinkPattern {
    /// `None` for a seed with other faults.
    pub fn of(seed: u64, nodes: usize, random: &mut StdRng) -> Option<Self> {
        let number = seed.checked_sub(FIRST_SEED)?;
        let loss = [Loss::Everything, Loss::LargePackets, Loss::Connections][(number / 64 % 3) as usize];
        let share = random.random_range(0.1..0.6);
        let links = (0..nodes).flat_map(|from| (0..nodes).filter(move |to| *to != from).map(move |to| (from, to)));
        let broken = links.enumerate().filter(|(bit, _)| match nodes {
            3 => number >> bit & 1 == 1,
            _ => random.random_bool(share),
        });
        let broken = broken.map(|(_, link)| link).collect();
        Some(Self { broken, loss, nodes })
    }

    /// A majority of nodes that can all call each other, directly or through others. Empty if there is none.
    pub fn majority(&self) -> BTreeSet<usize> {
        let connected = |node| -> BTreeSet<usize> {
            let reached = self.reached_from(node).into_iter();
            reached
                .filter(|other| self.reached_from(*other).contains(&node))
                .collect()
        };
        (0..self.nodes)
            .map(connected)
            .find(|group| group.len() * 2 > self.nodes)
            .unwrap_or_default()
    }

    fn reached_from(&self, first: usize) -> BTreeSet<usize> {
        let mut reached = BTreeSet::from([first]);
        let mut open = vec![first];
        while let Some(from) = open.pop() {
            open.extend((0..self.nodes).filter(|to| self.can_call(from, *to) && reached.insert(*to)));
        }
        reached
    }

    fn can_call(&self, from: usize, to: usize) -> bool {
        let loses_responses = self.loss != Loss::Connections && self.broken.contains(&(to, from));
        !self.broken.contains(&(from, to)) && !loses_responses
    }
}
