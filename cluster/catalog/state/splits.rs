//! Splits in the catalog's state. `src/node/ranges/splits.rs` shows the steps of a split.

use super::super::error::CatalogError;
use super::super::model::{RangeRow, Split, Topic};
use super::CatalogState;
use storage::ids::{NodeId, PartitionId, RangeId};
use storage::machine::LogIndex;

/// The child of a split starts this many Raft terms above its parent. Clients see terms as leader epochs, which must
/// not fall when a partition moves to the child. The parent may still hold elections before all members know of the
/// split, and the gap keeps the child above those terms too.
pub const SKIPPED_TERMS: u64 = 100;

impl CatalogState {
    /// Whether the range is the parent or the child of a split in progress.
    pub fn is_splitting(&self, row: &RangeRow) -> bool {
        row.split.is_some() || self.awaits_split(row)
    }

    /// Whether the range is the child of a split in progress.
    pub fn awaits_split(&self, row: &RangeRow) -> bool {
        let parent = row.ancestors.last().and_then(|parent| self.range(*parent));
        parent.is_some_and(|parent| parent.split.as_ref().is_some_and(|split| split.child == row.id))
    }

    /// Requires the term of a range to exceed `term`. Also raises the minimum terms of the ranges that were split from
    /// it, so that each child's term stays above its parent's.
    ///
    /// That is needed because a member that has missed a split still reports the parent's term as the leader epoch of
    /// the child's partitions. Clients that have seen this epoch would ignore the child's leader if its term were
    /// lower.
    pub(super) fn raise_min_term(&mut self, range: RangeId, term: u64) {
        if self.range(range).is_none_or(|row| row.min_term >= term) {
            return;
        }
        let mut terms = vec![(range, term)];
        for row in self.ranges() {
            if let Some(at) = row.ancestors.iter().position(|ancestor| *ancestor == range) {
                let generations = (row.ancestors.len() - at) as u64;
                terms.push((row.id, term + generations * SKIPPED_TERMS));
            }
        }
        for (id, term) in terms {
            self.change_range(id, |row| row.min_term = row.min_term.max(term));
        }
    }

    pub(super) fn begin_split(&mut self, range: RangeId, voters: &[NodeId], count: u32) -> Result<(), CatalogError> {
        let parent = self.find_range(range)?.clone();
        if self.is_splitting(&parent) || parent.voters != voters || !(1..parent.partitions).contains(&count) {
            return Err(CatalogError::InvalidValue(format!(
                "range {range} has changed, and is not split"
            )));
        }
        // Choose the child's partitions at even intervals, so that each large topic gives the same fraction of its
        // partitions to the child.
        let due = |seen: u64| seen * u64::from(count) / u64::from(parent.partitions);
        let of_range = self.partitions_in(range);
        let chosen = (0..).zip(of_range).filter(|(seen, _)| due(seen + 1) > due(*seen));
        let partitions = chosen.map(|(_, id)| id).collect();
        let child = self.add_range(self.child_of(&parent));
        self.change_range(range, |row| row.split = Some(Split { child, partitions }));
        Ok(())
    }

    /// The row of a new child of `parent`, without an id and partitions.
    pub(super) fn child_of(&self, parent: &RangeRow) -> RangeRow {
        let former_voters = parent.former_voters.clone().unwrap_or_default();
        RangeRow {
            moved: true,
            voters: parent.voters.clone(),
            former_voters: self.has_recovery_commands().then_some(former_voters),
            leader: parent.leader,
            replication: parent.replication,
            ancestors: [&parent.ancestors[..], &[parent.id]].concat(),
            min_term: parent.min_term + SKIPPED_TERMS,
            ..RangeRow::default()
        }
    }

    /// The partitions of the declared and the kept topics that belong to a range.
    pub fn partitions_in(&self, range: RangeId) -> Vec<PartitionId> {
        let kept = self.kept_topics().map(|kept| &kept.topic);
        let of_range = self.topics_by_id.values().chain(kept).flat_map(|topic| {
            let indexes = (0..).zip(&topic.partitions).filter(|(_, of)| **of == range);
            indexes.map(|(index, _)| PartitionId { topic: topic.id, index })
        });
        of_range.collect()
    }

    /// The range of a partition of a declared or kept topic.
    pub fn range_of(&self, id: PartitionId) -> Option<RangeId> {
        self.stored_topic(id.topic)?.partitions.get(id.index as usize).copied()
    }

    /// Assigns existing partitions to the range `to`. Skips those whose topic was deleted.
    pub(super) fn move_partitions(&mut self, partitions: &[PartitionId], to: RangeId) {
        for partitions in partitions.chunk_by(|one, next| one.topic == next.topic) {
            let Some(topic) = self.stored_topic(partitions[0].topic) else {
                continue;
            };
            let mut topic = Topic::clone(topic);
            for id in partitions {
                let from = std::mem::replace(&mut topic.partitions[id.index as usize], to);
                self.change_range(from, |row| row.partitions -= 1);
                self.change_range(to, |row| row.partitions += 1);
            }
            self.put_stored_topic(topic);
        }
    }

    /// Completes the split of `range`: moves the partitions that were chosen when the split began to `child`. Does
    /// nothing if the split is complete already.
    pub(super) fn finish_split(&mut self, range: RangeId, child: RangeId, index: LogIndex) {
        let split = self.range(range).and_then(|row| row.split.clone());
        let Some(split) = split.filter(|split| split.child == child) else {
            return;
        };
        self.move_partitions(&split.partitions, child);
        self.change_range(range, |row| {
            row.split = None;
            row.split_index = index;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(state: &mut CatalogState, range: RangeId) -> RangeId {
        state.change_range(range, |row| row.partitions = 2);
        state.begin_split(range, &[], 1).unwrap();
        let child = state.range(range).unwrap().split.as_ref().unwrap().child;
        state.finish_split(range, child, LogIndex(1));
        child
    }

    #[test]
    fn a_raised_term_never_overtakes_the_terms_of_descendants() {
        let mut state = CatalogState::default();
        let [parent, other] = [(); 2].map(|()| state.add_range(RangeRow::default()));
        let child = split(&mut state, parent);
        let grandchild = split(&mut state, child);
        state.raise_min_term(parent, 1000);
        let later = split(&mut state, parent);
        let terms = [parent, child, grandchild, later, other].map(|id| state.range(id).unwrap().min_term);
        assert_eq!(terms, [1000, 1100, 1200, 1100, 0]);
    }
}
