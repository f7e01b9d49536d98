//! Balances replicas or leaderships over the members, by a local search.
//!
//! Load has several dimensions, such as bytes and partitions, in order of priority. A range has a weight in each
//! dimension, and adds that weight to the load of each of its members. A member should carry an even share of each
//! dimension, within a tolerance.

/// A store is balanced while each member's load differs from an even share of the total load by at most this
/// percentage.
const TOLERANCE_PERCENT: u64 = 20;
/// Once a store is unbalanced, rebalancing tries to bring each member within this percentage of its even share. It is
/// tighter than `TOLERANCE_PERCENT`, so that a small change in load does not trigger rebalancing again.
const TARGET_PERCENT: u64 = 10;
/// The maximum number of range moves that are tried when searching for a sequence of moves that improves the balance.
/// It bounds the search's CPU time.
const CHAIN_BUDGET: usize = 10_000;

/// How unbalanced the members are in each dimension of load, such as bytes or partitions. Each value is the sum of the
/// squared amounts by which the members' loads lie outside their allowed bounds. Less is better.
pub(super) type Cost<const D: usize> = [u128; D];

/// The target for a member's load in one dimension, such as bytes or partitions.
#[derive(Clone, Copy, Debug)]
pub(super) enum Share {
    Any,
    /// The load should lie between this minimum and this maximum.
    Between(u64, u64),
    /// Each member should have the load `total / members`. Its load may differ from that by a percentage (the
    /// tolerance) or by `slack`, whichever is more.
    Even {
        total: u64,
        members: u64,
        slack: u64,
    },
}

impl Share {
    /// The minimum and the maximum load, for a `tolerance` in percent.
    fn bounds(self, tolerance: u64) -> (u64, u64) {
        match self {
            Self::Any => (0, u64::MAX),
            Self::Between(least, most) => (least, most),
            Self::Even { total, members, slack } => {
                let below = total / members;
                let above = total.div_ceil(members);
                let least = (total.saturating_mul(100 - tolerance)).div_ceil(members * 100);
                let most = total.saturating_mul(100 + tolerance) / (members * 100);
                (least.min(below.saturating_sub(slack)), most.max(above + slack))
            }
        }
    }
}

/// The move of a range from one member to another. The fields are indexes into the planner's lists of ranges and
/// members.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shift {
    pub range: usize,
    pub from: usize,
    pub to: usize,
}

/// A function that lists the members to which a range may move. Its arguments are the current assignment, the range,
/// and the member that the range would leave.
pub(super) type Targets<'t, const D: usize> = &'t dyn Fn(&Spread<D>, usize, usize) -> Vec<usize>;

/// An assignment of weighted ranges to members, and the resulting loads.
#[derive(Clone)]
pub(super) struct Spread<const D: usize> {
    /// For each range, the indexes of the members to which it is assigned.
    pub members: Vec<Vec<usize>>,
    pub weights: Vec<[u64; D]>,
    /// The load of each member in each dimension (such as bytes or partitions): the sum of the weights of its ranges.
    pub loads: Vec<[u64; D]>,
    shares: Vec<[Share; D]>,
    bounds: Vec<[(u64, u64); D]>,
}

impl<const D: usize> Spread<D> {
    /// Creates an assignment. For each range, `members` has the members that carry it, and `weights` the load that it
    /// adds to each of them. For each member, `shares` has its target load.
    pub fn new(members: Vec<Vec<usize>>, weights: Vec<[u64; D]>, shares: Vec<[Share; D]>) -> Self {
        let mut spread = Self {
            members: vec![Vec::new(); weights.len()],
            weights,
            loads: vec![[0; D]; shares.len()],
            shares,
            bounds: Vec::new(),
        };
        spread.tolerate(TOLERANCE_PERCENT);
        for (range, members) in members.into_iter().enumerate() {
            members.into_iter().for_each(|member| spread.add(range, member));
        }
        spread
    }

    fn tolerate(&mut self, percent: u64) {
        self.bounds = self
            .shares
            .iter()
            .map(|shares| shares.map(|share| share.bounds(percent)))
            .collect();
    }

    /// Requires all members to have an equal load in one dimension, such as the number of partitions. The usual
    /// tolerance in percent no longer applies there: loads may differ only by rounding, or by the `slack` of
    /// `Share::Even`.
    pub fn tighten(&mut self, dimension: usize) {
        for shares in &mut self.shares {
            let (least, most) = shares[dimension].bounds(0);
            shares[dimension] = Share::Between(least, most);
        }
        self.tolerate(TOLERANCE_PERCENT);
    }

    pub fn add(&mut self, range: usize, member: usize) {
        self.members[range].push(member);
        (0..D).for_each(|d| self.loads[member][d] += self.weights[range][d]);
    }

    pub fn remove(&mut self, range: usize, member: usize) {
        self.members[range].retain(|other| *other != member);
        (0..D).for_each(|d| self.loads[member][d] -= self.weights[range][d]);
    }

    /// The load of each member in one dimension; `None` for a member that has no target there (`Share::Any`).
    pub fn shared_loads(&self, dimension: usize) -> Vec<Option<u64>> {
        let members = self.loads.iter().zip(&self.shares);
        members
            .map(|(loads, shares)| (!matches!(shares[dimension], Share::Any)).then_some(loads[dimension]))
            .collect()
    }

    fn cost_of(&self, member: usize, dimension: usize) -> u128 {
        let load = self.loads[member][dimension];
        let (least, most) = self.bounds[member][dimension];
        u128::from(least.saturating_sub(load) + load.saturating_sub(most)).pow(2)
    }

    pub fn cost(&self) -> Cost<D> {
        std::array::from_fn(|d| (0..self.loads.len()).map(|member| self.cost_of(member, d)).sum())
    }

    /// Moves a range from one member to another, and returns the resulting imbalance. `cost` is the imbalance before
    /// the move.
    fn shift(&mut self, Shift { range, from, to }: Shift, cost: Cost<D>) -> Cost<D> {
        let others: Cost<D> = std::array::from_fn(|d| cost[d] - self.cost_of(from, d) - self.cost_of(to, d));
        self.remove(range, from);
        self.add(range, to);
        std::array::from_fn(|d| others[d] + self.cost_of(from, d) + self.cost_of(to, d))
    }

    fn undo(&mut self, Shift { range, from, to }: Shift) {
        self.remove(range, to);
        self.add(range, from);
    }

    /// All allowed moves of a range away from the member `source`, or away from any member if `source` is `None`.
    fn shifts(&self, source: Option<usize>, targets: Targets<'_, D>) -> Vec<Shift> {
        let mut shifts = Vec::new();
        for (range, members) in self.members.iter().enumerate() {
            for &from in members.iter().filter(|from| source.is_none_or(|only| only == **from)) {
                let targets = targets(self, range, from);
                shifts.extend(targets.into_iter().map(|to| Shift { range, from, to }));
            }
        }
        shifts
    }

    /// If the members are unbalanced, moves ranges between them to reduce the imbalance. It also tries sequences of up
    /// to `longest_chain` moves, in which the member that has just received a range passes on another one.
    pub fn balance(&mut self, targets: Targets<'_, D>, longest_chain: usize) {
        if self.cost() == [0; D] {
            return;
        }
        for tolerance in [TARGET_PERCENT, TOLERANCE_PERCENT] {
            let mut next = self.clone();
            next.tolerate(tolerance);
            while next.cost() > [0; D] && next.improve(targets, longest_chain) {}
            next.tolerate(TOLERANCE_PERCENT);
            if next.cost() < self.cost() {
                *self = next;
            }
        }
    }

    /// Moves one range to another member, choosing the move that reduces the imbalance most. If no single move helps,
    /// makes the shortest sequence of moves that does. Returns false if nothing helps.
    fn improve(&mut self, targets: Targets<'_, D>, longest_chain: usize) -> bool {
        let cost = self.cost();
        let outcomes = self.shifts(None, targets).into_iter().map(|shift| {
            let after = self.shift(shift, cost);
            self.undo(shift);
            // Among moves that balance equally well, prefer the smallest range, and then the least loaded target
            // member.
            let Shift { range, from, to } = shift;
            ((after, self.weights[range], self.loads[to], range, from), shift)
        });
        if let Some((_, shift)) = outcomes.filter(|(key, _)| key.0 < cost).min_by_key(|(key, _)| *key) {
            self.shift(shift, cost);
            return true;
        }
        let mut search = ChainSearch {
            targets,
            to_beat: cost,
            budget: CHAIN_BUDGET,
        };
        (2..=longest_chain).any(|length| search.extend(self, None, cost, length))
    }
}

struct ChainSearch<'t, const D: usize> {
    targets: Targets<'t, D>,
    to_beat: Cost<D>,
    budget: usize,
}

impl<const D: usize> ChainSearch<'_, D> {
    /// Searches recursively for a sequence of range moves that reduces the imbalance. In the sequence, each member that
    /// receives a range passes another one on. `last` is the previous move, and `length` the number of moves still to
    /// add. On success, the moves stay applied to `spread`. Otherwise changes nothing, and returns false.
    fn extend(&mut self, spread: &mut Spread<D>, last: Option<Shift>, cost: Cost<D>, length: usize) -> bool {
        if length == 0 {
            return cost < self.to_beat;
        }
        let shifts = spread.shifts(last.map(|last| last.to), self.targets);
        for shift in shifts
            .into_iter()
            .filter(|shift| last.is_none_or(|last| last.range != shift.range))
        {
            let Some(budget) = self.budget.checked_sub(1) else {
                break;
            };
            self.budget = budget;
            let after = spread.shift(shift, cost);
            if self.extend(spread, Some(shift), after, length - 1) {
                return true;
            }
            spread.undo(shift);
        }
        false
    }
}
