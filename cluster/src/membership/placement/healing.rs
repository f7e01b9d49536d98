//! Gives each range as many voters as it should have, in different racks, as far as the disks have space.

use super::super::departures::awaited_handover;
use super::capacity::MoveReason;
use super::layout::{Layout, Placed, PlannedMember};
use super::replicas::{BYTES, PARTITIONS, RANGES, ReplicaSpread, shared_ranges};
use crate::catalog::{Candidate, Member, MemberPhase};
use std::cell::LazyCell;
use std::cmp::Reverse;
use std::sync::Arc;
use storage::ids::RangeId;

/// The replicas that can't be rebuilt, because no member has the disk space for them.
#[derive(Debug, Default)]
pub struct SpaceShortfall {
    /// The ranges that lack a replica.
    pub ranges: Vec<RangeId>,
    /// The size of the missing replicas together.
    pub bytes: u64,
}

/// Reasons not to choose a member as a voter of a range, in order of severity. Racks come before all of them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct VoterDrawbacks {
    is_new: bool,
    is_silent: bool,
    /// A range that must give up a replica drops one that is still being copied, rather than a complete one.
    is_incomplete: bool,
    never_had_range: bool,
    exceeds_ceiling: bool,
    /// How far the member is above its share in each dimension, in coarse steps.
    levels: [i64; 3],
    repeated_partners: i64,
}

impl Layout<'_> {
    /// Plans the voters that each range must have. Existing voters are kept where possible.
    pub fn heal(&mut self) {
        self.cancel_copies_that_would_fill_a_disk();
        let wanted = self.state.replicas_wanted();
        let factors = LazyCell::new(|| self.state.replication_factors());
        let mut now = self.replicas();
        for range in 0..self.ranges.len() {
            let placed = &self.ranges[range];
            let wanted = self.voters_wanted_now(placed, wanted[&placed.row.id]);
            // Dropped members fill the places of successors that have not joined yet.
            let waiting = self
                .outgoing(placed)
                .filter_map(|member| awaited_handover(member.row, self.seen));
            let wanted = waiting.fold(wanted, |wanted, departure| {
                wanted + usize::from(wanted < departure.replicas.min(factors[&placed.row.id]))
            });
            let is_well_placed =
                |member: &usize| stays(&self.members[*member]) && self.rack_neighbours(*member, &placed.voters) == 0;
            if !placed.may_reassign || placed.voters.len() == wanted && placed.voters.iter().all(is_well_placed) {
                continue;
            }
            placed.voters.iter().for_each(|member| now.remove(range, *member));
            let voters = self.choose_voters(&now, range, wanted);
            for &member in &voters {
                now.add(range, member);
                if !placed.voters.contains(&member) {
                    let member = &mut self.members[member];
                    member.reserve(self.seen.bytes_left(placed.row.id, member.node) as f64);
                }
            }
            self.ranges[range].voters = voters;
        }
        self.fill_leaders();
    }

    /// A copy can take hours, during which the member's other replicas grow. Completing it must not stop their writes.
    fn cancel_copies_that_would_fill_a_disk(&mut self) {
        let mut copies = Vec::new();
        for (range, placed) in self.ranges.iter().enumerate().filter(|(_, placed)| placed.may_reassign) {
            let left = |member: usize| self.seen.bytes_left(placed.row.id, self.members[member].node);
            copies.extend(
                placed
                    .voters
                    .iter()
                    .map(|member| (Reverse(left(*member)), range, *member)),
            );
        }
        copies.sort_unstable();
        for (Reverse(left), range, member) in copies {
            let reason = self.reason(&self.ranges[range], &self.members[member]);
            let disk = self.members[member]
                .disk
                .filter(|_| self.seen.load(self.members[member].node).is_some());
            if left > 0 && disk.is_some_and(|disk| !disk.may_finish_copies(reason)) {
                self.ranges[range].voters.retain(|voter| *voter != member);
                self.members[member].reserve(-(left as f64));
            }
        }
    }

    /// The members that are joining again with a new disk. That ends when they have joined, can't join, or are absent.
    pub fn returning(&self) -> impl Iterator<Item = &Arc<Member>> {
        self.state.members().filter(|member| {
            member.phase == MemberPhase::Declared
                && !member.former_ranges.is_empty()
                && self.seen.join_error(member.broker).is_none()
                && member.node.is_none_or(|node| !self.seen.absent.contains(&node))
        })
    }

    /// Leaves a place open for each returning member that had the range, unless a running replica can fill it.
    fn voters_wanted_now(&self, placed: &Placed, wanted: usize) -> usize {
        let returning = self
            .returning()
            .filter(|member| member.former_ranges.contains(&placed.row.id));
        let actual = self
            .seen
            .range(placed.row.id)
            .into_iter()
            .flat_map(|report| report.voters());
        let running = actual.filter(|node| self.seen.live.contains(node) && self.index_of(*node).is_some());
        let present = running.count().max(placed.voters.len());
        wanted.saturating_sub(returning.count()).max(present).min(wanted)
    }

    /// The members that have a replica of the range, but should hold no data.
    fn outgoing(&self, placed: &Placed) -> impl Iterator<Item = &PlannedMember<'_>> {
        self.members.iter().filter(|member| {
            let votes = || {
                self.seen
                    .replica(placed.row.id, member.node)
                    .is_some_and(|replica| replica.voter)
            };
            !member.row.holds_data() && (placed.row.voters.contains(&member.node) || votes())
        })
    }

    fn reason(&self, placed: &Placed, member: &PlannedMember) -> MoveReason {
        // An older catalog does not record who had a range, so every member may be one whose disk was replaced.
        if member.row.former_ranges.contains(&placed.row.id) || !self.state.has_current_placement() {
            MoveReason::Return
        } else {
            MoveReason::Healing
        }
    }

    /// Chooses up to `wanted` voters. `now` is the plan so far, without this range.
    fn choose_voters(&self, now: &ReplicaSpread, range: usize, wanted: usize) -> Vec<usize> {
        let placed = &self.ranges[range];
        let id = placed.row.id;
        let candidate = |(index, member): (usize, &PlannedMember)| {
            let is_new = !placed.voters.contains(&index);
            let votes = self.seen.replica(id, member.node).is_some_and(|replica| replica.voter);
            let bytes = self.seen.bytes_left(id, member.node);
            let is_possible = !is_new || votes && member.is_live || member.takes(bytes, self.reason(placed, member));
            (is_possible && member.row.holds_data()).then(|| Candidate {
                node: member.node,
                is_last_resort: member.is_absent,
                rank: VoterDrawbacks {
                    is_new,
                    is_silent: !member.is_live,
                    is_incomplete: !votes,
                    never_had_range: !member.row.former_ranges.contains(&id),
                    exceeds_ceiling: !member.takes(bytes, MoveReason::Balance),
                    levels: [BYTES, PARTITIONS, RANGES]
                        .map(|d| now.shares[index][d].level(now.loads[index][d] + now.weights[range][d])),
                    repeated_partners: shared_ranges(now, index, range, &placed.voters),
                },
            })
        };
        let candidates = self.members.iter().enumerate().filter_map(candidate).collect();
        let chosen = self.state.choose(candidates, wanted);
        // A running member that gives up its replicas keeps each of them until another member can take it.
        let (waiting, others): (Vec<&PlannedMember>, Vec<&PlannedMember>) = self
            .outgoing(placed)
            .partition(|member| awaited_handover(member.row, self.seen).is_some());
        let outgoing = waiting
            .into_iter()
            .chain(others.into_iter().filter(|member| member.is_live));
        let voters = chosen.into_iter().chain(outgoing.map(|member| member.node));
        let voters = Vec::from_iter(voters.take(wanted).filter_map(|node| self.index_of(node)));
        if voters.is_empty() {
            placed.voters.clone()
        } else {
            voters
        }
    }

    /// What [`Self::heal`] has left undone for lack of disk space.
    pub fn shortfall(&self) -> SpaceShortfall {
        let wanted = self.state.replicas_wanted();
        let holders = self.members_where(|member| stays(member) && self.seen.load(member.node).is_some());
        let mut shortfall = SpaceShortfall::default();
        for placed in self
            .ranges
            .iter()
            .filter(|placed| placed.may_reassign && !placed.row.is_empty())
        {
            let staying = placed
                .voters
                .iter()
                .filter(|member| stays(&self.members[**member]))
                .count();
            let others = holders.iter().filter(|member| !placed.voters.contains(member));
            let too_full = others.map(|member| &self.members[*member]).filter(|member| {
                member
                    .disk
                    .is_some_and(|disk| !disk.fits(placed.usage.bytes, self.reason(placed, member)))
            });
            let missing = self
                .voters_wanted_now(placed, wanted[&placed.row.id])
                .saturating_sub(staying)
                .min(too_full.count());
            if missing > 0 {
                shortfall.ranges.push(placed.row.id);
                shortfall.bytes += missing as u64 * placed.usage.bytes;
            }
        }
        shortfall
    }
}

/// Whether the member keeps its replicas.
fn stays(member: &PlannedMember) -> bool {
    member.row.holds_data() && !member.is_absent
}
