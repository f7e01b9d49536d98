//! Balances the replicas over the members' disks.

use super::capacity::{self, DiskSpace, MoveReason};
use super::layout::{Layout, Placed, TOLERANCE};
use super::spread::{MoveRules, Share, Shift, Spread};
use std::collections::BTreeMap;

/// The replicas of the members. The dimensions are [`CEILING`], [`BYTES`], [`PARTITIONS`] and [`RANGES`]. Even
/// numbers of partitions and ranges let the members lead even shares, and predict where new records will go.
pub(super) type ReplicaSpread = Spread<4>;
/// The stored bytes, which should leave 20 % of the disk free.
pub(super) const CEILING: usize = 0;
/// The stored bytes, which should match the member's share.
pub(super) const BYTES: usize = 1;
/// The number of partitions.
pub(super) const PARTITIONS: usize = 2;
/// The number of ranges. Only nearly empty ranges move to balance it.
pub(super) const RANGES: usize = 3;

/// A difference of this many stored bytes is not worth a reassignment.
const BYTES_SLACK: u64 = 32 << 20;
/// A member's stored bytes may differ from its share by at most this fraction of its disk.
const DISK_TOLERANCE: f64 = 0.1;

/// How often `member` meets the members in `voters` in its ranges other than `range`.
pub(super) fn shared_ranges(now: &ReplicaSpread, member: usize, range: usize, voters: &[usize]) -> i64 {
    let others = now.ranges[member].iter().filter(|other| **other != range);
    let partners = others.flat_map(|other| &now.members[*other]);
    partners.filter(|partner| voters.contains(partner)).count() as i64
}

impl Layout<'_> {
    /// How the replicas are distributed, and the share of each member.
    pub fn replicas(&self) -> ReplicaSpread {
        let ranges = self.ranges.iter().map(|range| {
            let bytes = range.usage.bytes;
            (range.voters.clone(), [bytes, bytes, range.partitions, 1])
        });
        let mut spread = Spread::new(self.members.len(), ranges);
        let holders =
            self.members_where(|member| member.row.holds_data() && !member.is_absent && member.disk.is_some());
        let total = spread.total(&holders);
        let shares = self.disk_shares(&holders, total[BYTES].max(1.0));
        let largest = shares.iter().map(|(_, disk, _)| disk.size).fold(0.0, f64::max);
        for (member, disk, fraction) in shares {
            let [_, bytes, partitions, ranges] = total.map(|total| total * fraction);
            let shares = [
                Share::between(0, disk.ceiling()),
                Share::around(bytes, (TOLERANCE * bytes).min(DISK_TOLERANCE * disk.size), BYTES_SLACK),
                Share::around(partitions, TOLERANCE * partitions, 0),
                Share::around(ranges, TOLERANCE * ranges, 0),
            ];
            // The scale is coarse, so that nearly equal disks count as equal.
            let scale = (8.0 * largest / disk.size).round().min(10_000.0) as u64;
            spread.shares[member] = shares.map(|share| share.scaled(scale));
        }
        spread
    }

    /// Each of these members with its disk, and with the fraction of the `total` bytes that it should hold.
    fn disk_shares(&self, holders: &[usize], total: f64) -> Vec<(usize, DiskSpace, f64)> {
        let mut racks: BTreeMap<_, (Vec<usize>, Vec<DiskSpace>)> = BTreeMap::new();
        for &member in holders {
            let rack = racks.entry(self.members[member].row.rack().ok_or(member)).or_default();
            rack.extend(self.members[member].disk.map(|disk| (member, disk)));
        }
        let (members, disks): (Vec<_>, Vec<_>) = racks.into_values().unzip();
        // Each range counts one byte more, so that an empty store has shares, too.
        let bytes_in_one_of = |racks: usize| -> f64 {
            let bytes = |range: &Placed| (range.usage.bytes + 1) as f64 * range.voters.len().div_ceil(racks) as f64;
            self.ranges.iter().map(bytes).sum()
        };
        let rack_limit = total * bytes_in_one_of(members.len().max(1)) / bytes_in_one_of(1).max(1.0);
        let shares = capacity::shares(&disks, total, rack_limit);
        let members = members.concat().into_iter().zip(disks.concat());
        members
            .zip(shares)
            .map(|((member, disk), bytes)| (member, disk, bytes / total))
            .collect()
    }

    /// Reassigns replicas to balance the members.
    pub fn balance_replicas(&mut self) {
        let is_movable = |range: &usize| self.ranges[*range].may_reassign;
        let rules = ReplicaMoves {
            layout: self,
            ranges: (0..self.ranges.len()).filter(is_movable).collect(),
            members: self.members_where(|member| member.takes_replicas),
        };
        let mut now = self.replicas();
        now.balance(&rules);
        for (range, voters) in self.ranges.iter_mut().zip(now.members) {
            for member in voters.iter().filter(|member| !range.voters.contains(member)) {
                self.members[*member].reserve(range.usage.bytes as f64);
            }
            range.voters = voters;
        }
        self.fill_leaders();
    }

    /// How many of `voters` are in the rack of `member`, apart from `member` itself.
    pub fn rack_neighbours(&self, member: usize, voters: &[usize]) -> usize {
        let rack = self.members[member].row.rack();
        let is_near = |other: &&usize| **other != member && rack.is_some() && self.members[**other].row.rack() == rack;
        voters.iter().filter(is_near).count()
    }
}

/// No move may worsen the spread of a range over racks, or take a disk above 80 %.
struct ReplicaMoves<'l> {
    /// The placement before the moves.
    layout: &'l Layout<'l>,
    ranges: Vec<usize>,
    members: Vec<usize>,
}

/// In order of severity.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct MoveDrawbacks {
    /// False if the move only changes the target of a planned copy.
    adds_copy: bool,
    /// The order of magnitude of the bytes to copy, unless moving bytes is the purpose.
    needless_bytes: Option<u32>,
    /// By how much the move makes the same members meet more often.
    repeated_partners: i64,
    moves_leader: bool,
}

impl MoveRules<4> for ReplicaMoves<'_> {
    const LONGEST_CHAIN: usize = 1;
    type Drawbacks = MoveDrawbacks;

    fn members_for(&self, range: usize) -> &[usize] {
        if self.ranges.binary_search(&range).is_ok() {
            &self.members
        } else {
            &[]
        }
    }

    fn ranges_for(&self, member: usize) -> &[usize] {
        if self.layout.members[member].takes_replicas {
            &self.ranges
        } else {
            &[]
        }
    }

    fn judge(&self, now: &ReplicaSpread, Shift { range, from, to }: Shift, dimension: usize) -> Option<MoveDrawbacks> {
        let Layout { members, ranges, .. } = self.layout;
        let magnitude = (ranges[range].usage.bytes / BYTES_SLACK).checked_ilog2();
        let is_live = |member: &usize| members[*member].is_live;
        // A silent voter may soon return. Only a disk that is filling up does not wait for it.
        let may_move = now.members[range].iter().all(is_live) || dimension == CEILING && is_live(&from);
        if !may_move || dimension == RANGES && magnitude.is_some() {
            return None;
        }
        let staying = Vec::from_iter(now.members[range].iter().copied().filter(|member| *member != from));
        let keeps_racks = self.layout.rack_neighbours(to, &staying) <= self.layout.rack_neighbours(from, &staying);
        let planned = now.ranges[to].iter().chain([&range]).map(|range| &ranges[*range]);
        let copies = planned.filter(|placed| !placed.voters.contains(&to));
        let bytes = copies.map(|placed| placed.usage.bytes).sum();
        (keeps_racks && members[to].takes(bytes, MoveReason::Balance)).then(|| MoveDrawbacks {
            adds_copy: ranges[range].row.voters.contains(&members[from].node),
            needless_bytes: magnitude.filter(|_| dimension > BYTES),
            repeated_partners: shared_ranges(now, to, range, &staying) - shared_ranges(now, from, range, &staying),
            moves_leader: ranges[range].leader == Some(from),
        })
    }
}
