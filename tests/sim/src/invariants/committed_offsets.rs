//! A group's committed offset never goes back once it was acknowledged, and no refused one is stored.

use super::{Checked, check};
use std::collections::{BTreeMap, BTreeSet};

const NAME: &str = "positions";

#[derive(Default)]
pub struct CommittedOffsets {
    /// By group: acknowledged, and the largest that was tried.
    groups: BTreeMap<u32, (i64, i64)>,
    /// Each with its group.
    refused: BTreeSet<(u32, i64)>,
}

impl CommittedOffsets {
    /// Acknowledged so far.
    pub fn acknowledged(&self, group: u32) -> i64 {
        self.groups.get(&group).map_or(0, |(acknowledged, _)| *acknowledged)
    }

    /// A commit is tried.
    pub fn tried(&mut self, group: u32, offset: i64) {
        let known = self.groups.entry(group).or_default();
        known.1 = offset.max(known.1);
    }

    /// A commit is tried with the returned offset, which exceeds all earlier ones.
    pub fn try_next(&mut self, group: u32) -> i64 {
        let (_, tried) = self.groups.entry(group).or_default();
        *tried += 1;
        *tried
    }

    /// The only attempt with this offset is refused.
    pub fn refuse(&mut self, group: u32, offset: i64) {
        self.refused.insert((group, offset));
    }

    /// It is acknowledged.
    pub fn acknowledge(&mut self, group: u32, offset: i64) {
        let known = self.groups.entry(group).or_default();
        known.0 = offset.max(known.0);
    }

    /// A look that began when `before` was acknowledged found this.
    pub fn read(&mut self, group: u32, before: i64, offset: i64) -> Checked {
        let tried = self.groups.get(&group).map_or(0, |(_, tried)| *tried);
        check(NAME, (before..=tried).contains(&offset), || {
            format!("group {group} is at {offset}; {before} was acknowledged before, {tried} tried")
        })?;
        check(NAME, !self.refused.contains(&(group, offset)), || {
            format!("group {group} is at {offset}, which was refused")
        })?;
        // What was read once is as good as acknowledged.
        self.acknowledge(group, offset);
        Ok(())
    }
}
