//! The pools of data ranges, one for each replication factor. The first namespace with a replication factor creates the
//! ranges of its pool. The pool grows when members join or ranges split.

use super::super::error::CatalogError;
use super::super::model::{RangeRow, Topic};
use super::spreading::TopicSpread;
use super::{Candidate, CatalogState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::{NodeId, RangeId};

/// Each replication factor's pool has this many ranges for each member that holds data. Splits add more.
const RANGES_PER_MEMBER: usize = 2;
/// From this many members on, a pool has one more range for each member. After a failure, some survivors lead one range
/// more. With only two ranges each, they would then lead 1.4 times the mean or more.
const MANY_MEMBERS: usize = 15;
/// When all ranges of a pool have too few voters, the pool gets an extra range for new partitions. Such extra ranges
/// can grow the pool to at most this many times its normal number of ranges.
const MAX_POOL_GROWTH: usize = 4;
/// The replication factor of a namespace that declares none.
pub(super) const DEFAULT_REPLICAS: u8 = 3;
/// The maximum number of replicas of a range. More replicas don't make writes safer in practice.
pub const MAX_REPLICAS: u8 = 7;

/// Reasons to avoid a range when placing new partitions. The fields are in order of severity, so the derived ordering
/// sorts the best range first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Drawbacks {
    /// The range has no quorum, because too many of its voters are down or have full disks.
    is_down: bool,
    /// The range has fewer voters than its replication factor requires. This may last a while, because a new voter must
    /// first copy all the range's records.
    lacks_voters: bool,
}

impl CatalogState {
    /// The number of replicas that each range should have now: its [factor](Self::replication_factors), limited by the
    /// number of members that hold data.
    pub fn replicas_wanted(&self) -> BTreeMap<RangeId, usize> {
        let most = self.data_members().count().max(1);
        let factors = self.replication_factors().into_iter();
        factors.map(|(range, factor)| (range, factor.min(most))).collect()
    }

    /// The replication factor of each range. This is the highest factor among the namespaces that use the range. An
    /// unused range has the factor that it was created for.
    pub fn replication_factors(&self) -> BTreeMap<RangeId, usize> {
        let factor = |replication: Option<u8>| usize::from(replication.unwrap_or(DEFAULT_REPLICAS)).max(1);
        let mut wanted: BTreeMap<RangeId, usize> = BTreeMap::new();
        let mut want = |range: RangeId, replicas: usize| {
            let most = wanted.entry(range).or_insert(replicas);
            *most = replicas.max(*most);
        };
        let mut namespaces = BTreeMap::new();
        for namespace in self.namespaces() {
            let replicas = factor(namespace.replication);
            namespaces.insert(namespace.id, replicas);
            want(namespace.coordinator, replicas);
            if namespace.has_replicated_groups {
                want(namespace.coordinator, factor(None));
            }
        }
        if let Some(range) = self.store_coordinator() {
            want(range, factor(None));
        }
        for topic in self.topics_by_id.values() {
            let replicas = namespaces.get(&topic.namespace).copied().unwrap_or(1);
            topic.partitions.iter().for_each(|range| want(*range, replicas));
        }
        for row in self.ranges() {
            wanted.entry(row.id).or_insert_with(|| factor(row.replication));
        }
        wanted
    }

    /// The number of replicas for a replication factor, limited by the current number of members that hold data.
    pub fn replicas(&self, replication: Option<u8>) -> usize {
        usize::from(replication.unwrap_or(DEFAULT_REPLICAS))
            .min(self.data_members().count())
            .max(1)
    }

    /// The number of replicas that must have a topic's record before it is acknowledged. This is the topic's
    /// `min.insync.replicas`, limited to a majority of the replicas that the topic should have. `None` if the setting
    /// is unset or at most 1.
    pub fn min_in_sync(&self, topic: &Topic) -> Option<u32> {
        let requested = topic.min_in_sync.filter(|count| *count > 1)?;
        let replicas = self.replicas(self.namespace(&topic.namespace_name)?.replication);
        Some(u32::from(requested).min(replicas as u32 / 2 + 1))
    }

    pub fn find_range(&self, id: RangeId) -> Result<&Arc<RangeRow>, CatalogError> {
        let row = self.range(id);
        row.ok_or_else(|| CatalogError::InvalidValue(format!("there is no range {id}")))
    }

    pub fn range(&self, id: RangeId) -> Option<&Arc<RangeRow>> {
        self.ranges.get(&id)
    }

    /// The members that may hold data.
    pub fn data_members(&self) -> impl Iterator<Item = NodeId> {
        self.members()
            .filter(|member| member.holds_data())
            .filter_map(|member| member.node)
    }

    /// Chooses the coordinator range for a namespace with this replication factor.
    pub(super) fn pick_coordinator_range(&mut self, replication: Option<u8>) -> Result<RangeId, CatalogError> {
        let needs_more = self.has_recovery_commands() && replication.is_some_and(|factor| factor < DEFAULT_REPLICAS);
        let candidates = if needs_more {
            self.fully_replicated_ranges()
        } else {
            self.grow_pool(replication);
            self.pool(replication).cloned().collect()
        };
        let coordinator_range = candidates
            .iter()
            .min_by_key(|r| (self.drawbacks(r), r.coordinated_namespaces, r.partitions, r.id))
            .map(|r| r.id)
            .ok_or_else(|| CatalogError::InvalidValue("no member can hold a range".into()))?;
        self.change_range(coordinator_range, |r| r.coordinated_namespaces += 1);
        Ok(coordinator_range)
    }

    /// The ranges of the default pool that have at least the default replication factor, so that no topic gains
    /// replicas if they coordinate groups. Adds a range if there is none, or if the pool is not complete.
    fn fully_replicated_ranges(&mut self) -> Vec<Arc<RangeRow>> {
        let factors = self.replication_factors();
        let has_factor = |row: &&Arc<RangeRow>| factors[&row.id] >= DEFAULT_REPLICAS.into();
        let mut ranges = Vec::from_iter(self.pool(None).filter(has_factor).cloned());
        if ranges.is_empty() || self.pool(None).count() < self.pool_size() {
            let created = self.create_range(None);
            ranges.extend(created.and_then(|id| self.range(id)).cloned());
        }
        ranges
    }

    fn drawbacks(&self, row: &RangeRow) -> Drawbacks {
        Drawbacks {
            is_down: !row.has_majority(|node| !self.avoided.contains(&node)),
            lacks_voters: row.voters.len() < self.replicas(row.replication) || self.avoided_ranges.contains(&row.id),
        }
    }

    /// Whether the range existed, and was removed. False for a range that this state has not seen yet.
    pub fn was_removed(&self, id: RangeId) -> bool {
        (1..self.next.range).contains(&id.0) && !self.ranges.contains_key(&id)
    }

    /// Whether this catalog state dates from before the range was created.
    pub fn predates(&self, id: RangeId) -> bool {
        id.0 >= self.next.range
    }

    /// Removes an empty range. The pool creates a new range when it needs one.
    pub(super) fn remove_range(&mut self, id: RangeId) -> Result<(), CatalogError> {
        if self
            .range(id)
            .is_some_and(|row| !row.is_empty() || self.awaits_split(row))
        {
            return Err(CatalogError::InvalidValue(format!("range {id} is in use")));
        }
        if let Some(split) = self.ranges.remove(&id).as_ref().and_then(|row| row.split.as_ref()) {
            self.ranges.remove(&split.child);
        }
        self.forget_former_range(id, |_| true);
        Ok(())
    }

    /// The empty ranges that their pools don't need for new partitions. Within a pool, the newest comes first.
    pub fn spare_ranges(&self) -> Vec<RangeId> {
        let factors: BTreeSet<Option<u8>> = self.ranges().map(|row| row.replication).collect();
        let mut spare = Vec::new();
        for factor in factors {
            let is_used = self.namespaces().any(|namespace| namespace.replication == factor);
            let pool: Vec<_> = self.pool(factor).collect();
            let extra = pool.len().saturating_sub(if is_used { self.pool_size() } else { 0 });
            let empty = pool
                .into_iter()
                .rev()
                .filter(|row| row.is_empty() && row.split.is_none());
            spare.extend(empty.take(extra).map(|row| row.id));
        }
        spare
    }

    /// The ranges with this replication factor that may get new partitions.
    pub(super) fn pool(&self, replication: Option<u8>) -> impl Iterator<Item = &Arc<RangeRow>> {
        self.ranges()
            .filter(move |row| row.replication == replication && !row.lost && !self.awaits_split(row))
    }

    fn pool_size(&self) -> usize {
        let members = self.data_members().count();
        let extra = usize::from(self.has_current_placement() && members >= MANY_MEMBERS);
        (RANGES_PER_MEMBER + extra) * members
    }

    fn grow_pool(&mut self, replication: Option<u8>) {
        let count = self.pool(replication).count();
        let mut wanted = self.pool_size();
        let founders: Vec<NodeId> = self.data_members().filter(|node| !self.is_excluded(*node)).collect();
        if founders.is_empty() {
            return;
        }
        // If every range of the pool has too few voters, add a range for new partitions. Do so only if the new range
        // would be better: there must be enough members for all its voters, and enough of them running for a quorum.
        let replicas = self.replicas(replication);
        let running = founders.iter().filter(|node| !self.avoided.contains(node)).count();
        let would_be_complete = founders.len() >= replicas && running > replicas / 2;
        if would_be_complete && self.pool(replication).all(|row| self.drawbacks(row).lacks_voters) {
            wanted = (count + 1).clamp(wanted, wanted * MAX_POOL_GROWTH);
        }
        for _ in count..wanted {
            self.create_range(replication);
        }
    }

    /// Adds an empty range to a pool. `None` if no member can hold it.
    pub(super) fn create_range(&mut self, replication: Option<u8>) -> Option<RangeId> {
        let candidate = |node| Candidate {
            node,
            is_last_resort: self.avoided.contains(&node),
            rank: self.ranges().filter(|row| row.voters.contains(&node)).count(),
        };
        let founders = self.data_members().filter(|node| !self.is_excluded(*node));
        let candidates: Vec<_> = founders.map(candidate).collect();
        if candidates.is_empty() {
            return None;
        }
        let (mut voters, leader) = if self.has_current_placement() {
            self.choose_varied_voters(candidates, replication)
        } else {
            (self.choose(candidates, self.replicas(replication)), None)
        };
        self.add_waiting_members(&mut voters, replication);
        voters.sort_unstable();
        Some(self.add_range(RangeRow {
            founders: voters.clone(),
            voters,
            leader,
            replication,
            ..RangeRow::default()
        }))
    }

    /// Adds a range under the next free id, and returns the id.
    pub(super) fn add_range(&mut self, row: RangeRow) -> RangeId {
        let id = RangeId(self.next.range);
        self.next.range += 1;
        self.ranges.insert(id, Arc::new(RangeRow { id, ..row }));
        id
    }

    /// Places new partitions on ranges until the topic has `wanted` partitions. If a dropped topic had the same name,
    /// each partition goes to the range that held it before, so that its leader epoch does not fall. Every other
    /// partition goes to a range with the fewest [`Drawbacks`]: the one that [spreads the topic](TopicSpread) best, and
    /// then the least used.
    pub(super) fn place_partitions(&mut self, topic: &mut Topic, wanted: u32) {
        let replication = self.namespace_by_id(topic.namespace).and_then(|row| row.replication);
        self.grow_pool(replication);
        let earlier = topic.previous.and_then(|_| self.dropped.last(&topic.full_name()));
        let earlier = earlier.map_or(&[][..], |dropped| &dropped.ranges);
        let partitions = &mut topic.partitions;
        let pool = self.pool(replication);
        let mut load: Vec<(Drawbacks, u32, RangeId)> = pool.map(|r| (self.drawbacks(r), r.partitions, r.id)).collect();
        let mut spread = self
            .has_current_placement()
            .then(|| TopicSpread::new(self, replication, partitions));
        let mut successors = BTreeSet::new();
        while (partitions.len() as u32) < wanted {
            let earlier = earlier.get(partitions.len());
            // A recreated topic reuses the ranges of the dropped topic with the same name, so that its leader epochs
            // don't fall. A restored topic does not reuse a range that is down, because that outage may be the reason
            // for the restore. Its leader epochs can't fall, because a restore raises the terms of its ranges.
            let is_usable = |drawbacks: &Drawbacks| !topic.is_restoring || !drawbacks.is_down;
            let reused = load
                .iter()
                .position(|(drawbacks, _, id)| Some(id) == earlier && is_usable(drawbacks));
            let rank = |at: &usize| {
                let (drawbacks, count, id) = load[*at];
                (drawbacks, spread.as_ref().map(|spread| spread.rank(*at)), count, id)
            };
            let Some(at) = reused.or_else(|| (0..load.len()).min_by_key(rank)) else {
                return;
            };
            if let Some(spread) = &mut spread {
                spread.add(at);
            }
            let (_, count, id) = &mut load[at];
            if earlier.is_some_and(|earlier| self.was_removed(*earlier)) {
                successors.insert(*id);
            }
            *count += 1;
            partitions.push(*id);
        }
        let term = self.retired_term;
        for id in successors {
            self.raise_min_term(id, term);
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
