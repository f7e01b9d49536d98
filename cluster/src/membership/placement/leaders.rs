//! Chooses the preferred leader of each range among its voters.

use super::layout::{Layout, PlannedMember, TOLERANCE};
use super::spread::{MoveRules, Share, Shift, Spread};

/// The leaderships of the members. The dimensions are:
///
/// 0. the number of ranges, for a member with a `LEADS` setting
/// 1. [`PARTITIONS`]
/// 2. the number of namespaces whose groups the member coordinates
/// 3. [`TRAFFIC`]
/// 4. the number of ranges, for any other member
pub(super) type LeaderSpread = Spread<5>;
/// The number of partitions that a member leads.
pub(super) const PARTITIONS: usize = 1;
/// The bytes per second that clients write and read.
pub(super) const TRAFFIC: usize = 3;

/// Leaderships are moved away from a member if its traffic exceeds 1.5 times the average, and also exceeds the average
/// by this many bytes per second.
const TRAFFIC_SLACK: f64 = 1e6;
/// While a member is down, the others may lead this many times the mean. Nothing else is balanced then, because the
/// member may only be restarting.
const OUTAGE_FACTOR: f64 = 1.4;

/// Whether the member should lead an even share.
fn leads_evenly(member: &PlannedMember) -> bool {
    member.row.coordinates() && member.row.holds_data() && !member.is_absent && member.row.leads.is_none()
}

impl Layout<'_> {
    /// Whether the other members must share the leaderships of one that is down. In a store of three, the elections
    /// alone do that.
    fn has_outage(&self) -> bool {
        self.members.len() > 3
            && self
                .members
                .iter()
                .any(|member| member.row.holds_data() && !member.is_live && !member.is_absent)
    }

    /// How the leaderships are distributed, and the share of each member. During an outage, a range whose preferred
    /// leader is down counts for the member that has won the election.
    pub fn leaders(&self) -> LeaderSpread {
        let has_outage = self.has_outage();
        let ranges = self.ranges.iter().map(|range| {
            let leader = match range.leader {
                Some(member) if has_outage && !self.members[member].is_live => {
                    self.seen.leading(range.row.id).and_then(|node| self.index_of(node))
                }
                preferred => preferred,
            };
            let traffic = range.usage.traffic.unwrap_or(0);
            (
                Vec::from_iter(leader),
                [1, range.partitions, range.namespaces, traffic, 1],
            )
        });
        let mut spread = Spread::new(self.members.len(), ranges);
        for (member, shares) in self.members.iter().zip(&mut spread.shares) {
            shares[0] = member
                .row
                .leads
                .map_or(Share::ANY, |leads| Share::between(leads.into(), leads.into()));
        }
        let even = self.members_where(|member| leads_evenly(member) && (member.is_live || !has_outage));
        let [_, partitions, namespaces, traffic, ranges] = spread.total(&even).map(|total| total / even.len() as f64);
        let mut shares = [Share::ANY; 5];
        if has_outage {
            shares[PARTITIONS] = Share::between(0, (OUTAGE_FACTOR * partitions).max(partitions.ceil()) as u64);
        } else {
            let around = |mean: f64| Share::around(mean, TOLERANCE * mean, 0);
            shares = [
                Share::ANY,
                around(partitions),
                around(namespaces),
                Share::ANY,
                around(ranges),
            ];
            if self.knows_traffic {
                shares[TRAFFIC] = Share::between(0, (traffic + TRAFFIC_SLACK.max(traffic / 2.0)) as u64);
            }
        }
        for member in even {
            spread.shares[member] = shares;
        }
        spread
    }

    /// The voters of a range that may lead it.
    fn may_lead(&self, range: usize) -> impl Iterator<Item = usize> {
        let voters = self.ranges[range].voters.iter().copied();
        voters.filter(|member| self.members[*member].row.coordinates() && !self.members[*member].is_absent)
    }

    /// Keeps each leader that may still lead its range, and chooses a leader for every other range.
    pub fn fill_leaders(&mut self) {
        let mut now = self.leaders();
        for range in 0..self.ranges.len() {
            let leader = self.ranges[range].leader;
            if self.may_lead(range).all(|member| Some(member) != leader) {
                if let Some(&member) = now.members[range].first() {
                    now.remove(range, member);
                }
                let load = |member: &usize| {
                    let [_, partitions, _, _, ranges] = now.loads[*member];
                    (!self.members[*member].is_live, partitions, ranges, *member)
                };
                let leader = self.may_lead(range).min_by_key(load);
                leader.into_iter().for_each(|member| now.add(range, member));
                self.ranges[range].leader = leader;
            }
        }
    }

    /// Moves leaderships to balance the members.
    pub fn balance_leaders(&mut self) {
        let candidates = (0..self.ranges.len()).map(|range| {
            let live = self.may_lead(range).filter(|member| self.members[*member].is_live);
            (live.collect(), [])
        });
        let rules = LeaderMoves {
            candidates: Spread::new(self.members.len(), candidates),
        };
        let mut now = self.leaders();
        let before = now.members.clone();
        now.balance(&rules);
        for (range, (before, after)) in self.ranges.iter_mut().zip(before.iter().zip(&now.members)) {
            if before != after {
                range.leader = after.first().copied();
            }
        }
    }
}

struct LeaderMoves {
    /// The members that may take the leadership of each range.
    candidates: Spread<0>,
}

impl MoveRules<5> for LeaderMoves {
    /// Transfers are cheap, so a member may pass on one leadership in order to take another.
    const LONGEST_CHAIN: usize = 5;
    type Drawbacks = ();

    fn members_for(&self, range: usize) -> &[usize] {
        &self.candidates.members[range]
    }

    fn ranges_for(&self, member: usize) -> &[usize] {
        &self.candidates.ranges[member]
    }

    fn judge(&self, _: &LeaderSpread, _: Shift, _: usize) -> Option<()> {
        Some(())
    }
}
