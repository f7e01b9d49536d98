//! A model of the members and the ranges, in which placements are tried out.

use super::super::disks;
use super::super::gossip::ClusterView;
use super::spread::{Share, Spread};
use crate::catalog::{Candidate, CatalogState, Member, RangeRow};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use storage::ids::NodeId;
use storage::machine::RangeUsage;

/// A member counts as balanced if its stored bytes differ from an even share by at most this many bytes. Such a small
/// difference is not worth a reassignment.
const BYTES_SLACK: u64 = 32 << 20;
/// Leaderships are moved away from a member if its traffic exceeds 1.5 times the average, and also exceeds the average
/// by this many bytes per second.
const TRAFFIC_SLACK: u64 = 1_000_000;
/// The maximum number of leader transfers that the planner combines into one improvement, such as from member A to B
/// and then from B to C. Transfers are cheap, so a member may pass on one leadership in order to take another.
const MAX_CHAIN_LENGTH: usize = 4;

/// A member in the model that the planner uses to try out placements. Members that have no node yet are not in the
/// model.
#[derive(Clone, Copy)]
struct Site<'s> {
    node: NodeId,
    row: &'s Member,
    is_live: bool,
    is_absent: bool,
    /// How many more bytes the member can store, beyond the replicas that are already assigned to it. `None` if the
    /// member takes no new replicas.
    capacity: Option<u64>,
}

/// A range and its planned placement. `voters` and `leader` are indexes into `Layout::sites`.
#[derive(Clone)]
pub(super) struct Placed<'s> {
    pub row: &'s RangeRow,
    pub partitions: u64,
    pub namespaces: u64,
    pub usage: RangeUsage,
    voters: Vec<usize>,
    leader: Option<usize>,
    /// Whether the range's voters may change.
    pub may_reassign: bool,
}

/// A kind of load that splitting a range can help to balance among the members.
#[derive(Clone, Copy, Debug)]
pub(super) enum Measure {
    Bytes,
    Partitions,
    Traffic,
}

/// A candidate placement of all ranges on the members.
#[derive(Clone)]
pub(super) struct Layout<'s> {
    state: &'s CatalogState,
    sites: Vec<Site<'s>>,
    pub ranges: Vec<Placed<'s>>,
    /// Whether the stored bytes of all ranges are known from their leaders' reports. Empty ranges and ranges without a
    /// live majority are ignored.
    pub knows_bytes: bool,
    knows_traffic: bool,
}

impl Placed<'_> {
    /// The load of the whole range, and the load of its largest partition. `measure` selects the unit: bytes,
    /// partitions or traffic.
    pub fn weight(&self, measure: Measure) -> (u64, u64) {
        match measure {
            Measure::Bytes => (self.usage.bytes, self.usage.largest_bytes),
            Measure::Partitions => (self.partitions, 1),
            Measure::Traffic => (self.usage.traffic.unwrap_or(0), self.usage.largest_traffic),
        }
    }
}

/// The free disk space of a member, minus its headroom and the bytes that running reassignments will still copy to it.
/// `None` if the member can take no replicas.
fn remaining_capacity(state: &CatalogState, seen: &ClusterView, node: NodeId) -> Option<u64> {
    let members = state.data_members();
    let report = seen
        .recent(node)
        .filter(|report| !report.stopping && !disks::is_unfit(seen, node, members))?;
    let Some(load) = &report.load else {
        return Some(u64::MAX / 2);
    };
    let coming = state.ranges().filter(|row| row.voters.contains(&node));
    let coming: u64 = coming.map(|row| seen.bytes_left(row.id, node)).sum();
    load.disk_free.checked_sub(coming + load.disk_headroom)
}

impl<'s> Layout<'s> {
    /// Builds the layout of the catalog's current placement.
    pub fn new(state: &'s CatalogState, seen: &ClusterView) -> Self {
        let site = |row: &'s Member| {
            let node = row.node?;
            Some(Site {
                node,
                row,
                is_live: seen.live.contains(&node),
                is_absent: seen.absent.contains(&node),
                capacity: remaining_capacity(state, seen, node).filter(|_| row.holds_data()),
            })
        };
        let sites: Vec<Site> = state.members().filter_map(|row| site(row)).collect();
        let index = |node: &NodeId| sites.iter().position(|site| site.node == *node);
        let placed = |row: &'s RangeRow| Placed {
            row,
            partitions: row.partitions.into(),
            namespaces: row.coordinated_namespaces.into(),
            usage: seen.range(row.id).map(|report| report.usage).unwrap_or_default(),
            voters: row.voters.iter().filter_map(index).collect(),
            leader: row.leader.as_ref().and_then(index),
            may_reassign: seen.range(row.id).is_some() && !state.is_splitting(row) && !state.reassignments().is_paused,
        };
        let ranges: Vec<Placed> = state.ranges().map(|row| placed(row)).collect();
        // The ranges whose size and traffic must be known before balancing. Only a leader reports these numbers. So
        // leave out empty ranges and ranges without a live majority, which may have no leader for a long time.
        let working = || {
            state
                .ranges()
                .filter(|row| !row.is_empty() && row.has_majority(|node| seen.live.contains(&node)))
        };
        Self {
            knows_bytes: working().all(|row| seen.range(row.id).is_some()),
            knows_traffic: working().all(|row| seen.range(row.id).is_some_and(|report| report.usage.traffic.is_some())),
            state,
            sites,
            ranges,
        }
    }

    /// The planned voters of a range, sorted by node id, and its planned leader.
    pub fn nodes(&self, range: &Placed) -> (Vec<NodeId>, Option<NodeId>) {
        let mut voters: Vec<NodeId> = range.voters.iter().map(|site| self.sites[*site].node).collect();
        voters.sort_unstable();
        let voters = if range.may_reassign && !voters.is_empty() {
            voters
        } else {
            range.row.voters.clone()
        };
        (voters, range.leader.map(|site| self.sites[site].node))
    }

    /// The average number of replicas on a member.
    pub fn replicas_per_member(&self) -> usize {
        let replicas: usize = self.ranges.iter().map(|range| range.voters.len()).sum();
        replicas / self.state.data_members().count().max(1)
    }

    /// Builds the input of the search that balances load over the members. Load has `D` dimensions, such as bytes and
    /// partitions.
    ///
    /// - `members` returns the members that carry a range's load.
    /// - `weights` returns a range's load in each dimension.
    /// - `counts` selects the members that should have equal loads. The others may have any load.
    /// - `shares` can adjust a member's target loads.
    fn spread<const D: usize>(
        &self,
        members: impl Fn(&Placed) -> Vec<usize>,
        weights: impl Fn(&Placed) -> [u64; D],
        counts: impl Fn(&Site) -> bool,
        shares: impl Fn(&Site, [Share; D]) -> [Share; D],
    ) -> Spread<D> {
        let members: Vec<Vec<usize>> = self.ranges.iter().map(members).collect();
        let weights: Vec<[u64; D]> = self.ranges.iter().map(weights).collect();
        let counted = |members: &[usize]| members.iter().filter(|site| counts(&self.sites[**site])).count() as u64;
        let even = std::array::from_fn(|d| Share::Even {
            total: members
                .iter()
                .zip(&weights)
                .map(|(members, weights)| counted(members) * weights[d])
                .sum(),
            members: self.sites.iter().filter(|site| counts(site)).count().max(1) as u64,
            slack: 0,
        });
        let shares = self
            .sites
            .iter()
            .map(|site| shares(site, if counts(site) { even } else { [Share::Any; D] }));
        Spread::new(members, weights, shares.collect())
    }

    /// How the replicas are distributed over the members. A member's load is measured in bytes, partitions and ranges,
    /// in this order of priority.
    fn replicas(&self) -> Spread<3> {
        self.spread(
            |range| range.voters.clone(),
            |range| [range.usage.bytes, range.partitions, 1],
            |site| site.row.holds_data() && !site.is_absent,
            |_, [mut bytes, partitions, ranges]| {
                if let Share::Even { slack, .. } = &mut bytes {
                    *slack = BYTES_SLACK;
                }
                [bytes, partitions, ranges]
            },
        )
    }

    /// How the leaderships are distributed over the members. A member's load has five measures, in order of priority:
    ///
    /// 1. the number of ranges that it leads (only for a member with a `LEADS` setting)
    /// 2. the number of partitions that it leads
    /// 3. the number of namespaces whose groups it coordinates
    /// 4. its traffic
    /// 5. the number of ranges that it leads (for any member)
    fn leaders(&self) -> Spread<5> {
        self.spread(
            |range| Vec::from_iter(range.leader),
            |range| {
                [
                    1,
                    range.partitions,
                    range.namespaces,
                    range.usage.traffic.unwrap_or(0),
                    1,
                ]
            },
            |site| site.row.coordinates() && site.row.holds_data() && !site.is_absent && site.row.leads.is_none(),
            |site, [_, partitions, namespaces, traffic, ranges]| {
                let leads = site
                    .row
                    .leads
                    .map_or(Share::Any, |leads| Share::Between(leads.into(), leads.into()));
                let traffic = match traffic {
                    Share::Even { total, members, .. } if self.knows_traffic => {
                        Share::Between(0, total / members + TRAFFIC_SLACK.max(total / members / 2))
                    }
                    _ => Share::Any,
                };
                [leads, partitions, namespaces, traffic, ranges]
            },
        )
    }

    /// Whether the member `site` has the disk space for a replica of `range`, on top of the replicas already planned
    /// for it. `before` is the placement at the start of the planning, and `now` the plan so far.
    fn has_capacity(&self, site: usize, range: usize, before: &Spread<3>, now: &Spread<3>) -> bool {
        let added = now.loads[site][0].saturating_sub(before.loads[site][0]);
        self.sites[site]
            .capacity
            .is_some_and(|capacity| capacity >= added + now.weights[range][0])
    }

    fn set_replicas(&mut self, before: &Spread<3>, now: Spread<3>) {
        for (site, (before, now)) in self.sites.iter_mut().zip(before.loads.iter().zip(&now.loads)) {
            site.capacity = site
                .capacity
                .map(|capacity| capacity.saturating_sub(now[0].saturating_sub(before[0])));
        }
        for (range, voters) in self.ranges.iter_mut().zip(now.members) {
            range.voters = voters;
        }
        self.fill_leaders();
    }

    /// Gives each range as many voters as it should have, in different racks. Existing voters are kept where possible.
    pub fn fill_replicas(&mut self, seen: &ClusterView) {
        let wanted = self.state.replicas_wanted();
        let before = self.replicas();
        let mut now = before.clone();
        for (range, placed) in self.ranges.iter().enumerate().filter(|(_, placed)| placed.may_reassign) {
            placed.voters.iter().for_each(|site| now.remove(range, *site));
            let candidate = |(index, site): (usize, &Site)| {
                let is_new = !placed.voters.contains(&index);
                let [bytes, partitions, ranges] = now.loads[index];
                let is_possible = if is_new {
                    self.has_capacity(index, range, &before, &now)
                } else {
                    site.row.holds_data()
                };
                // Prefer members whose replica already votes. If the range must give up a replica, it then drops one
                // that is still being copied, rather than a complete one.
                let votes = seen
                    .replica(placed.row.id, site.node)
                    .is_some_and(|replica| replica.voter);
                is_possible.then_some(Candidate {
                    node: site.node,
                    is_last_resort: site.is_absent,
                    rank: (is_new, !site.is_live, !votes, bytes / BYTES_SLACK, partitions, ranges),
                })
            };
            let candidates = self.sites.iter().enumerate().filter_map(candidate).collect();
            let mut chosen = self.state.choose(candidates, wanted[&placed.row.id]);
            // A running member that gives up its replicas keeps each of them until another member can take it.
            if !chosen.is_empty() {
                let vacancies = wanted[&placed.row.id] - chosen.len();
                let voters = placed.voters.iter().map(|site| &self.sites[*site]);
                let outgoing = voters.filter(|site| site.is_live && !site.row.holds_data());
                chosen.extend(outgoing.map(|site| site.node).take(vacancies));
            }
            let keeps = |site: &usize| match &chosen[..] {
                [] => placed.voters.contains(site),
                chosen => chosen.contains(&self.sites[*site].node),
            };
            (0..self.sites.len())
                .filter(keeps)
                .for_each(|site| now.add(range, site));
        }
        self.set_replicas(&before, now);
    }

    /// Reassigns replicas to balance the members.
    pub fn balance_replicas(&mut self) {
        self.reassign_replicas(self.replicas());
    }

    /// Like [`Self::balance_replicas`], but continues until all members hold the same number of partitions.
    pub fn level_partitions(&mut self) {
        let mut replicas = self.replicas();
        replicas.tighten(1);
        self.reassign_replicas(replicas);
    }

    /// Plans reassignments that balance the replicas, starting from the placement `before`. No move may worsen the
    /// spread of a range's replicas over racks. A range is not moved unless all its voters are live.
    fn reassign_replicas(&mut self, before: Spread<3>) {
        let targets = |now: &Spread<3>, range: usize, from: usize| {
            let voters = &now.members[range];
            if !self.ranges[range].may_reassign || !voters.iter().all(|site| self.sites[*site].is_live) {
                return Vec::new();
            }
            let neighbours = |site: usize| {
                let rack = self.sites[site].row.rack();
                let others = voters.iter().filter(|other| **other != from);
                others
                    .filter(|other| rack.is_some() && self.sites[**other].row.rack() == rack)
                    .count()
            };
            let fits = |to: &usize| self.has_capacity(*to, range, &before, now) && neighbours(*to) <= neighbours(from);
            (0..self.sites.len())
                .filter(|to| !voters.contains(to))
                .filter(fits)
                .collect()
        };
        let mut now = before.clone();
        now.balance(&targets, 1);
        self.set_replicas(&before, now);
    }

    /// The voters of a range that may lead it.
    fn may_lead(&self, range: usize) -> impl Iterator<Item = usize> {
        let voters = self.ranges[range].voters.iter().copied();
        voters.filter(|site| self.sites[*site].row.coordinates() && !self.sites[*site].is_absent)
    }

    /// Keeps each leader that may still lead its range, and chooses a leader for every other range.
    fn fill_leaders(&mut self) {
        let mut now = self.leaders();
        for range in 0..self.ranges.len() {
            let leader = self.ranges[range].leader;
            if self.may_lead(range).all(|site| Some(site) != leader) {
                leader.into_iter().for_each(|site| now.remove(range, site));
                let load = |site: &usize| {
                    let [_, partitions, _, _, ranges] = now.loads[*site];
                    (!self.sites[*site].is_live, partitions, ranges, *site)
                };
                let leader = self.may_lead(range).min_by_key(load);
                leader.into_iter().for_each(|site| now.add(range, site));
                self.ranges[range].leader = leader;
            }
        }
    }

    /// Moves leaderships to balance the members.
    pub fn balance_leaders(&mut self) {
        let targets = |_: &Spread<5>, range: usize, from: usize| {
            self.may_lead(range)
                .filter(|to| *to != from && self.sites[*to].is_live)
                .collect()
        };
        let mut now = self.leaders();
        now.balance(&targets, MAX_CHAIN_LENGTH);
        for (range, leader) in self.ranges.iter_mut().zip(now.members) {
            range.leader = leader.first().copied();
        }
    }

    /// How unevenly the members are loaded: by stored bytes, by led partitions, and by traffic. 0 means balanced within
    /// the tolerance.
    pub fn imbalance(&self) -> [u128; 3] {
        let leaders = self.leaders().cost();
        [self.replicas().cost()[0], leaders[1], leaders[3]]
    }

    /// The load of each member in `measure`; `None` for a member that is left out of the balancing, for example because
    /// of its roles.
    fn loads(&self, measure: Measure) -> Vec<Option<u64>> {
        match measure {
            Measure::Bytes => self.replicas().shared_loads(0),
            Measure::Partitions => self.leaders().shared_loads(1),
            Measure::Traffic => self.leaders().shared_loads(3),
        }
    }

    /// The ranges whose splits are most likely to improve the balance: the `count` largest ranges of the busiest
    /// members, and `count` ranges that have a replica on the least busy members. A range qualifies only if its load
    /// exceeds `percent`% of the average member's load.
    pub fn split_candidates(
        &self,
        measure: Measure,
        percent: u64,
        count: usize,
        may_split: impl Fn(usize) -> bool,
    ) -> BTreeSet<usize> {
        let loads = self.loads(measure);
        let average = loads.iter().flatten().sum::<u64>() / loads.iter().flatten().count().max(1) as u64;
        let weight = |range: &usize| self.ranges[*range].weight(measure).0;
        let busiest = |range: &usize| match (measure, &self.ranges[*range]) {
            (Measure::Bytes, placed) => placed.voters.iter().filter_map(|site| loads[*site]).max(),
            (_, placed) => loads[placed.leader?],
        };
        let least_busy = |range: &usize| self.ranges[*range].voters.iter().filter_map(|site| loads[*site]).min();
        let large = (0..self.ranges.len()).filter(|range| weight(range) * 100 > average * percent && may_split(*range));
        let mut ranges: Vec<usize> = large.collect();
        ranges.sort_by_key(|range| Reverse((busiest(range), weight(range))));
        let mut chosen: BTreeSet<usize> = ranges.iter().take(count).copied().collect();
        ranges.sort_by_key(least_busy);
        chosen.extend(ranges.into_iter().take(count));
        chosen
    }

    /// Simulates a split that moves `partitions` partitions of a range to a new child. Each partition is assumed to
    /// have an equal part of the range's bytes and traffic.
    pub fn split(&mut self, range: usize, partitions: u64) {
        let parent = &mut self.ranges[range];
        let share = |weight: u64| (u128::from(weight) * u128::from(partitions) / u128::from(parent.partitions)) as u64;
        let bytes = share(parent.usage.bytes);
        let traffic = share(parent.usage.traffic.unwrap_or(0));
        let usage = RangeUsage {
            bytes,
            traffic: Some(traffic),
            ..parent.usage
        };
        let child = Placed {
            partitions,
            namespaces: 0,
            usage,
            ..parent.clone()
        };
        parent.partitions -= partitions;
        parent.usage.bytes -= bytes;
        parent.usage.traffic = Some(parent.usage.traffic.unwrap_or(0) - traffic);
        self.ranges.push(child);
    }
}
