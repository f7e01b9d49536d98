//! The pool of data ranges. Ranges are created for the first namespace of a replication factor, and more when members
//! join.

use super::super::error::CatalogError;
use super::super::model::{RangeRow, Topic};
use super::CatalogState;
use crate::ids::{NodeId, RangeId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Each replication factor's pool is two ranges per member that holds data, within these bounds.
const RANGES: std::ops::RangeInclusive<u32> = 2..=16;
/// Most replicas of one range, even if a namespace wants one on every member. More replicas don't make writes safer in
/// practice.
pub const MAX_REPLICAS: u8 = 7;

impl CatalogState {
    /// The number of replicas that each range should have: the highest factor among the namespaces that use it, else
    /// the factor it was created for. At most the number of members that hold data.
    pub fn replicas_wanted(&self) -> BTreeMap<RangeId, usize> {
        let mut wanted: BTreeMap<RangeId, usize> = BTreeMap::new();
        let mut want = |range: RangeId, replicas: usize| {
            let most = wanted.entry(range).or_insert(replicas);
            *most = replicas.max(*most);
        };
        let mut namespaces = BTreeMap::new();
        for namespace in self.namespaces() {
            let replicas = self.replicas(namespace.replication);
            namespaces.insert(namespace.id, replicas);
            want(namespace.coordinator, replicas);
        }
        for topic in self.topics() {
            let replicas = namespaces.get(&topic.namespace).copied().unwrap_or(1);
            topic.partitions.iter().for_each(|range| want(*range, replicas));
        }
        for row in self.ranges() {
            let replicas = || self.replicas(row.replication);
            wanted.entry(row.id).or_insert_with(replicas);
        }
        wanted
    }

    /// The number of replicas that a replication factor gives with the present members.
    fn replicas(&self, replication: Option<u8>) -> usize {
        let most = self.holders().count().clamp(1, usize::from(MAX_REPLICAS));
        replication.map_or(most, |factor| usize::from(factor).clamp(1, most))
    }

    /// One data range.
    pub fn range(&self, id: RangeId) -> Option<&Arc<RangeRow>> {
        self.ranges.get(&id)
    }

    /// The members that may hold data.
    pub(crate) fn holders(&self) -> impl Iterator<Item = NodeId> {
        self.members()
            .filter(|member| member.holds_data())
            .filter_map(|member| member.node)
    }

    /// Chooses the coordinator range for a namespace with this replication factor.
    pub(super) fn pick_coordinator_range(&mut self, replication: Option<u8>) -> Result<RangeId, CatalogError> {
        self.grow_pool(replication);
        let coordinator_range = self
            .pool(replication)
            .min_by_key(|r| (self.is_down(r), r.coordinated_namespaces, r.partitions, r.id))
            .map(|r| r.id)
            .ok_or_else(|| CatalogError::InvalidValue("no member can hold a range".into()))?;
        self.change_range(coordinator_range, |r| r.coordinated_namespaces += 1);
        Ok(coordinator_range)
    }

    /// Whether a range has no majority without the avoided members.
    fn is_down(&self, row: &RangeRow) -> bool {
        !row.has_majority(|node| !self.avoided.contains(&node))
    }

    /// Whether the range existed, and was removed. False for a range that this state has not seen yet.
    pub fn was_removed(&self, id: RangeId) -> bool {
        (1..self.next.range).contains(&id.0) && !self.ranges.contains_key(&id)
    }

    /// Removes a range that holds nothing. The pool gets a new one when it is needed.
    pub(super) fn remove_range(&mut self, id: RangeId) -> Result<(), CatalogError> {
        if self.range(id).is_some_and(|row| !row.is_empty()) {
            return Err(CatalogError::InvalidValue(format!("range {id} is in use")));
        }
        self.ranges.remove(&id);
        Ok(())
    }

    fn pool(&self, replication: Option<u8>) -> impl Iterator<Item = &Arc<RangeRow>> {
        self.ranges()
            .filter(move |row| row.replication == replication && !row.lost)
    }

    fn grow_pool(&mut self, replication: Option<u8>) {
        let wanted = match self.holders().count() as u32 {
            0 => return,
            holders => (2 * holders).clamp(*RANGES.start(), *RANGES.end()),
        };
        for _ in self.pool(replication).count() as u32..wanted {
            let held = |node: &NodeId| self.ranges().filter(|row| row.voters.contains(node)).count();
            let mut voters: Vec<NodeId> = self.holders().collect();
            voters.sort_by_key(|node| (self.avoided.contains(node), held(node), *node));
            voters.truncate(self.replicas(replication));
            voters.sort_unstable();
            let id = RangeId(self.next.range);
            self.next.range += 1;
            let row = RangeRow {
                id,
                founders: voters.clone(),
                voters,
                moved: false,
                leader: None,
                replication,
                lost: false,
                partitions: 0,
                coordinated_namespaces: 0,
            };
            self.ranges.insert(id, Arc::new(row));
        }
    }

    /// Places new partitions until the topic has `wanted`. If the topic continues a dropped one, its partitions go to
    /// the same ranges; others to the least used range of the pool that is not down.
    pub(super) fn place_partitions(&mut self, topic: &mut Topic, wanted: u32) {
        let replication = self.namespace_by_id(topic.namespace).and_then(|row| row.replication);
        self.grow_pool(replication);
        let earlier = topic.previous.and_then(|_| self.dropped.last(&topic.full_name()));
        let earlier = earlier.map_or(&[][..], |dropped| &dropped.ranges);
        let partitions = &mut topic.partitions;
        let pool = self.pool(replication);
        let mut load: Vec<(bool, u32, RangeId)> = pool.map(|r| (self.is_down(r), r.partitions, r.id)).collect();
        while (partitions.len() as u32) < wanted {
            let earlier = earlier.get(partitions.len());
            let place = match load.iter().position(|(.., id)| Some(id) == earlier) {
                Some(at) => load.get_mut(at),
                None => load.iter_mut().min(),
            };
            let Some((_, count, id)) = place else { return };
            *count += 1;
            partitions.push(*id);
        }
        for (_, count, id) in load {
            self.change_range(id, |r| r.partitions = count);
        }
    }

    pub(super) fn change_range(&mut self, id: RangeId, change: impl FnOnce(&mut RangeRow)) {
        if let Some(row) = self.ranges.get_mut(&id) {
            change(Arc::make_mut(row));
        }
    }
}
