//! Moves the members of a range from their current to their desired state, one change at a time.
//!
//! ```text
//!   voter gone for good:  -> learner -> no member
//!   wanted voter:    no member -> learner -> (close to the end of the log) -> voter
//!   unwanted voter:  (its successors vote) -> learner -> no member
//!   leader:          (unwanted, or another is preferred) -> leader transfer to a voter close to the end of the log
//! ```
//!
//! A step changes one voter. A voter is removed only if [`may_give_up`] allows it.

use super::leader::{Choice, Condition, choose_leader};
use super::redundancy::{Loss, Replica, may_give_up};
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::NodeId;

/// The desired members of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Goal {
    /// The desired voters. The set is never empty.
    pub voters: BTreeSet<NodeId>,
    /// Members with a replica but no vote.
    pub learners: BTreeSet<NodeId>,
    /// The preferred leader; one of the voters.
    pub leader: Option<NodeId>,
}

/// A change that the range's leader makes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    AddLearner(NodeId),
    /// Sets the voters: one more or one fewer than before.
    Voters(BTreeSet<NodeId>),
    RemoveLearner(NodeId),
    Transfer(NodeId),
    /// Gives up the leadership of this term.
    Resign(u64),
}

impl Step {
    /// Whether the step changes the range's leader, and not its replicas.
    pub(super) fn moves_leadership(&self) -> bool {
        matches!(self, Self::Transfer(_) | Self::Resign(_))
    }
}

/// The next step for `me`, the leader. `None` if the goal is reached, or if the next step must wait for a member.
pub fn next_step(me: NodeId, goal: &Goal, members: &BTreeMap<NodeId, Replica>) -> Option<Step> {
    let voters: BTreeSet<NodeId> = members.iter().filter(|(_, m)| m.voter).map(|(node, _)| *node).collect();
    let heard = |node: &NodeId| members.get(node).is_some_and(|m| m.heard);
    let ready = |node: &NodeId| members.get(node).is_some_and(Replica::ready);
    let transfer = |condition, to: &BTreeSet<NodeId>| {
        let candidates = members.iter().filter(|(node, _)| to.contains(node));
        match choose_leader(me, condition, goal.leader, 0, candidates) {
            Choice::Transfer(successor) => Some(Step::Transfer(successor)),
            Choice::Stay | Choice::Resign => None,
        }
    };
    // Returns the set of voters minus `node`, or `None` if the range can't spare that node's vote.
    let without = |node: &NodeId| {
        let mut fewer = voters.clone();
        fewer.remove(node);
        may_give_up(*node, Loss::Vote, members).is_ok().then_some(fewer)
    };

    // Remove a voter that is gone for good before adding its replacement. The dead voter still counts when the quorum
    // size is computed. Adding a voter first could raise that size, so that one more failure would leave the range
    // without a majority.
    let gone = voters.iter().find(|node| members[node].gone);
    if let Some(fewer) = gone.and_then(without) {
        return Some(Step::Voters(fewer));
    }
    let mut wanted = goal.voters.union(&goal.learners);
    if let Some(new) = wanted.find(|node| !members.contains_key(node)) {
        return Some(Step::AddLearner(*new));
    }
    if let Some(new) = goal.voters.iter().find(|node| !voters.contains(node) && ready(node)) {
        return Some(Step::Voters(voters.iter().chain([new]).copied().collect()));
    }
    // Choose the order in which to remove unwanted voters. Silent voters go first, because they don't help the quorum.
    // This node goes last, because it must first transfer its leadership.
    let mut unwanted: Vec<_> = voters.difference(&goal.voters).collect();
    unwanted.sort_by_key(|node| (**node == me, heard(node)));
    // An unwanted voter may be removed only once its replacement votes. So the remaining voters (`fewer`) must include
    // all desired voters, or be at least as many.
    let replaced = |fewer: &BTreeSet<NodeId>| goal.voters.is_subset(fewer) || fewer.len() >= goal.voters.len();
    if let Some(fewer) = unwanted.into_iter().find_map(without).filter(replaced) {
        if fewer.contains(&me) {
            return Some(Step::Voters(fewer));
        }
        if let Some(step) = transfer(Condition::MustLeave, &(&goal.voters & &fewer)) {
            return Some(step);
        }
    }
    // This node may be the leader without being a voter, if it has completed a membership change that its predecessor
    // began. It then transfers the leadership to a voter, because a leader must not remove itself from the range.
    if !voters.contains(&me) {
        return transfer(Condition::MustLeave, &voters);
    }
    let idle =
        |(node, m): &(&NodeId, &Replica)| !m.voter && !goal.voters.contains(node) && !goal.learners.contains(node);
    if let Some((node, _)) = members.iter().find(idle) {
        return Some(Step::RemoveLearner(*node));
    }
    // A drained leader does not wait for the preferred leader, which may be down. The system range has none.
    if members[&me].is_drained && goal.leader != Some(me) {
        return transfer(Condition::Drained, &voters);
    }
    transfer(Condition::Healthy, &voters)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Whether a majority of `voters` is live.
    fn has_live_majority(voters: &BTreeSet<NodeId>, heard: impl Fn(&NodeId) -> bool) -> bool {
        voters.iter().filter(|node| heard(node)).count() * 2 > voters.len()
    }

    fn nodes(nodes: impl IntoIterator<Item = u128>) -> BTreeSet<NodeId> {
        nodes.into_iter().map(NodeId).collect()
    }

    fn replica(voter: bool, is_caught_up: bool, heard: bool) -> Replica {
        Replica {
            voter,
            is_caught_up,
            heard,
            ..Replica::default()
        }
    }

    /// A simulated range that executes steps. Node 1 is its leader.
    struct Sim {
        me: NodeId,
        members: BTreeMap<NodeId, Replica>,
    }

    impl Sim {
        fn of(voters: impl IntoIterator<Item = u128>) -> Self {
            let voters = voters.into_iter().map(|node| (NodeId(node), replica(true, true, true)));
            Self {
                me: NodeId(1),
                members: voters.collect(),
            }
        }

        fn voters(&self) -> BTreeSet<NodeId> {
            self.members.iter().filter(|(_, m)| m.voter).map(|(n, _)| *n).collect()
        }

        fn take(&mut self, step: &Step) {
            match step {
                Step::AddLearner(node) => {
                    self.members.insert(*node, replica(false, false, true));
                }
                Step::Voters(voters) => {
                    for (node, member) in &mut self.members {
                        member.voter = voters.contains(node);
                    }
                }
                Step::RemoveLearner(node) => {
                    self.members.remove(node);
                }
                Step::Transfer(to) => self.me = *to,
                Step::Resign(_) => unreachable!("only the control loop resigns"),
            }
        }

        /// Lets all learners catch up.
        fn catch_up(&mut self) {
            self.members.values_mut().for_each(|m| m.is_caught_up |= m.heard);
        }

        fn run(&mut self, goal: &Goal) -> Vec<Step> {
            let mut steps = Vec::new();
            while let Some(step) = next_step(self.me, goal, &self.members) {
                self.take(&step);
                self.catch_up();
                steps.push(step);
                assert!(steps.len() < 100, "no end: {steps:?}");
            }
            steps
        }
    }

    fn goal(voters: impl IntoIterator<Item = u128>, leader: u128) -> Goal {
        Goal {
            voters: nodes(voters),
            learners: BTreeSet::new(),
            leader: Some(NodeId(leader)),
        }
    }

    #[test]
    fn a_member_that_is_held_down_leads_only_as_the_last_resort() {
        let step = |held: &[u128], goal: Goal| {
            let mut sim = Sim::of([1, 2, 3]);
            for (node, member) in &mut sim.members {
                member.is_held_down = held.contains(&node.0);
            }
            next_step(sim.me, &goal, &sim.members)
        };
        assert_eq!(step(&[2], goal([1, 2, 3], 2)), None);
        assert_eq!(step(&[2], goal([2, 3], 2)), Some(Step::Transfer(NodeId(3))));
        assert_eq!(step(&[2, 3], goal([2, 3], 2)), Some(Step::Transfer(NodeId(2))));
    }

    #[test]
    fn a_leader_without_a_vote_hands_over_and_never_removes_itself() {
        let me = NodeId(1);
        let other = NodeId(2);
        let goal = Goal {
            voters: [other].into(),
            ..Goal::default()
        };
        for (is_ineligible, expected) in [(false, Some(Step::Transfer(other))), (true, None)] {
            let learner = Replica {
                is_caught_up: true,
                heard: true,
                ..Replica::default()
            };
            let voter = Replica {
                voter: true,
                is_ineligible,
                ..learner
            };
            assert_eq!(next_step(me, &goal, &[(me, learner), (other, voter)].into()), expected);
        }
    }

    #[test]
    fn a_drained_leader_hands_over_while_the_preferred_one_is_down() {
        let mut sim = Sim::of([1, 2, 3]);
        sim.members.insert(NodeId(2), replica(true, false, false));
        sim.members.get_mut(&NodeId(1)).unwrap().is_drained = true;
        assert_eq!(sim.run(&goal([1, 2, 3], 2)), [Step::Transfer(NodeId(3))]);
    }

    #[test]
    fn one_becomes_three_and_hands_over() {
        let mut sim = Sim::of([1]);
        let steps = sim.run(&goal([1, 2, 3], 2));
        let expected = [
            Step::AddLearner(NodeId(2)),
            Step::AddLearner(NodeId(3)),
            Step::Voters(nodes([1, 2])),
            Step::Voters(nodes([1, 2, 3])),
            Step::Transfer(NodeId(2)),
        ];
        assert_eq!(steps, expected);
    }

    #[test]
    fn a_learner_far_behind_is_waited_for() {
        let mut sim = Sim::of([1]);
        sim.take(&Step::AddLearner(NodeId(2)));
        assert_eq!(next_step(sim.me, &goal([1, 2], 1), &sim.members), None);
        sim.catch_up();
        assert_eq!(
            next_step(sim.me, &goal([1, 2], 1), &sim.members),
            Some(Step::Voters(nodes([1, 2])))
        );
    }

    #[test]
    fn a_leaving_leader_transfers_leadership_first() {
        let mut sim = Sim::of([1, 2, 3]);
        let steps = sim.run(&goal([2, 3], 3));
        let expected = [
            Step::Transfer(NodeId(3)),
            Step::Voters(nodes([2, 3])),
            Step::RemoveLearner(NodeId(1)),
        ];
        assert_eq!(steps, expected);
    }

    #[test]
    fn a_drain_waits_while_a_remaining_disk_is_full() {
        let mut sim = Sim::of([1, 2, 3]);
        sim.members.get_mut(&NodeId(3)).unwrap().is_ineligible = true;
        assert_eq!(next_step(sim.me, &goal([1, 3], 1), &sim.members), None);
        assert_eq!(sim.run(&goal([1], 1))[0], Step::Voters(nodes([1, 2])));
    }

    #[test]
    fn a_dead_voter_is_replaced_after_its_successor_votes() {
        let mut sim = Sim::of([1, 2, 3]);
        sim.members.insert(NodeId(3), replica(true, false, false));
        let steps = sim.run(&goal([1, 2, 4], 1));
        let expected = [
            Step::AddLearner(NodeId(4)),
            Step::Voters(nodes([1, 2, 3, 4])),
            Step::Voters(nodes([1, 2, 4])),
            Step::RemoveLearner(NodeId(3)),
        ];
        assert_eq!(steps, expected);
    }

    /// If the successor were added first, the range would have four voters with one dead, and would need all three live
    /// voters.
    #[test]
    fn a_voter_that_never_comes_back_loses_its_vote_before_its_successor_gets_one() {
        let mut sim = Sim::of([1, 2, 3]);
        let dead = replica(true, false, false);
        sim.members.insert(NodeId(3), Replica { gone: true, ..dead });
        let steps = sim.run(&goal([1, 2, 4], 1));
        let expected = [
            Step::Voters(nodes([1, 2])),
            Step::AddLearner(NodeId(4)),
            Step::Voters(nodes([1, 2, 4])),
            Step::RemoveLearner(NodeId(3)),
        ];
        assert_eq!(steps, expected);
    }

    #[test]
    fn leadership_is_not_transferred_to_a_silent_member() {
        let mut sim = Sim::of([1, 2]);
        sim.members.insert(NodeId(2), replica(true, true, false));
        assert_eq!(next_step(sim.me, &goal([1, 2], 2), &sim.members), None);
        assert_eq!(next_step(sim.me, &goal([2], 2), &sim.members), None);
    }

    /// Regression test: a stopping member got leadership back while it closed its connections.
    #[test]
    fn leadership_is_not_transferred_to_a_member_that_declines() {
        let mut sim = Sim::of([1, 2]);
        let two = sim.members.get_mut(&NodeId(2)).unwrap();
        two.is_ineligible = true;
        assert_eq!(next_step(sim.me, &goal([1, 2], 2), &sim.members), None);
        sim.members.get_mut(&NodeId(2)).unwrap().is_ineligible = false;
        assert_eq!(
            next_step(sim.me, &goal([1, 2], 2), &sim.members),
            Some(Step::Transfer(NodeId(2)))
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(500))]

        #[test]
        fn steps_reach_the_goal_without_losing_the_majority(
            voters in proptest::collection::btree_set(1..7u128, 1..6),
            wanted in proptest::collection::btree_set(1..7u128, 1..6),
            learners in proptest::collection::btree_set(1..7u128, 0..3),
            away in proptest::collection::btree_set(1..7u128, 0..3),
            pick in any::<proptest::sample::Index>(),
        ) {
            let living = voters.iter().find(|v| !away.contains(v)).copied();
            let leader = living.unwrap_or_else(|| *voters.first().unwrap());
            // The leader is never away.
            let silent: Vec<u128> = away.into_iter().filter(|node| *node != leader).collect();
            let mut sim = Sim::of(voters);
            sim.me = NodeId(leader);
            for node in &silent {
                if let Some(member) = sim.members.get_mut(&NodeId(*node)) {
                    member.heard = false;
                }
            }
            let preferred = wanted.iter().nth(pick.index(wanted.len())).copied();
            let goal = Goal {
                voters: nodes(wanted),
                learners: nodes(learners),
                leader: preferred.map(NodeId),
            };
            let mut steps = 0;
            while let Some(step) = next_step(sim.me, &goal, &sim.members) {
                let before = sim.voters();
                let live = |sim: &Sim| {
                    has_live_majority(&sim.voters(), |n| sim.members.get(n).is_some_and(|m| m.heard))
                };
                let went_on = live(&sim);
                sim.take(&step);
                // A node that is away stays away, even as a learner.
                for node in &silent {
                    if let Some(member) = sim.members.get_mut(&NodeId(*node)) {
                        member.heard = false;
                    }
                }
                prop_assert!(sim.voters().symmetric_difference(&before).count() <= 1, "{step:?}");
                prop_assert!(!went_on || live(&sim), "{step:?} stops the range");
                prop_assert!(sim.voters().contains(&sim.me), "{step:?} leaves a leader without a vote");
                sim.catch_up();
                steps += 1;
                prop_assert!(steps < 100);
            }
            // Once all members are back, the range reaches the goal.
            sim.members.values_mut().for_each(|m| m.heard = true);
            sim.catch_up();
            sim.run(&goal);
            prop_assert_eq!(sim.voters(), goal.voters.clone());
            prop_assert_eq!(Some(sim.me), goal.leader);
            let members: BTreeSet<NodeId> = sim.members.keys().copied().collect();
            prop_assert_eq!(members, goal.voters.union(&goal.learners).copied().collect());
        }
    }
}
