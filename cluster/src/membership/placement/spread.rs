//! Balances replicas or leaderships over the members, by a local search.
//!
//! Load has several dimensions, such as bytes and partitions, in order of priority. A range has a weight in each
//! dimension, and adds that weight to the load of each of its members.
//!
//! The search only helps members whose load is outside the tolerance, so a balanced store moves nothing. Each move
//! brings the members closer to their targets in one dimension, and no further from them in a more important one. The
//! moves therefore come to an end.

use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The maximum number of moves that one search for a chain of moves tries. It bounds the search's CPU time.
const CHAIN_BUDGET: usize = 600;

/// The load that a member should have in one dimension.
#[derive(Clone, Copy, Debug)]
pub(super) struct Share {
    /// Balancing begins when the load leaves these bounds.
    tolerated: (u64, u64),
    /// Balancing aims at these tighter bounds, so that a small change of load does not start it again.
    target: (u64, u64),
    /// Differences of load below this are not worth a move.
    pub margin: u64,
    /// How much a deviation of this member counts. The same bytes matter more on a smaller disk.
    scale: u64,
}

impl Share {
    pub const ANY: Self = Self::between(0, u64::MAX);

    pub const fn between(least: u64, most: u64) -> Self {
        Self {
            tolerated: (least, most),
            target: (least, most),
            margin: 0,
            scale: 1,
        }
    }

    /// A load within `tolerance` of `ideal`, with a target that is twice as tight. A difference of `slack` is always
    /// fine, and so are the whole numbers next to `ideal`.
    pub fn around(ideal: f64, tolerance: f64, slack: u64) -> Self {
        // Disks of nearly equal size must not round an ideal of 6 in different directions.
        let ideal = (ideal * 100.0).round() / 100.0;
        let bounds = |distance: f64| {
            let distance = distance.max(slack as f64);
            let least = (ideal - distance).ceil().min(ideal.floor());
            let most = (ideal + distance).floor().max(ideal.ceil());
            (least as u64, most as u64)
        };
        Self {
            tolerated: bounds(tolerance),
            target: bounds(tolerance / 2.0),
            margin: slack.max(tolerance as u64) / 2,
            scale: 1,
        }
    }

    pub fn scaled(self, scale: u64) -> Self {
        Self { scale, ..self }
    }

    /// By how many margins a load exceeds the lower bound of the target.
    pub fn level(&self, load: u64) -> i64 {
        (load.cast_signed() - self.target.0.cast_signed()) / self.margin.max(1).cast_signed()
    }

    fn cost(&self, (least, most): (u64, u64), load: u64) -> i128 {
        let distance = i128::from(least.saturating_sub(load) + load.saturating_sub(most));
        distance * distance * i128::from(self.scale)
    }
}

/// The move of a range from one member to another. The fields are indexes into the planner's lists of ranges and
/// members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shift {
    pub range: usize,
    pub from: usize,
    pub to: usize,
}

/// Which moves the search may make.
pub(super) trait MoveRules<const D: usize> {
    /// The most moves in a chain, in which each member that gets a range passes another one on.
    const LONGEST_CHAIN: usize;
    /// Orders moves that help about equally well. Less is better.
    type Drawbacks: Ord;

    /// The members to which a range might move.
    fn members_for(&self, range: usize) -> &[usize];
    /// The ranges that might move to a member.
    fn ranges_for(&self, member: usize) -> &[usize];
    /// Judges a move that is meant to balance `dimension`. `None` if it is not allowed.
    fn judge(&self, now: &Spread<D>, shift: Shift, dimension: usize) -> Option<Self::Drawbacks>;
}

/// An assignment of weighted ranges to members, and the resulting loads.
#[derive(Clone)]
pub(super) struct Spread<const D: usize> {
    /// The members of each range.
    pub members: Vec<Vec<usize>>,
    /// The ranges of each member, in ascending order.
    pub ranges: Vec<Vec<usize>>,
    pub weights: Vec<[u64; D]>,
    /// For each member, the sum of the weights of its ranges.
    pub loads: Vec<[u64; D]>,
    pub shares: Vec<[Share; D]>,
}

/// A member whose load is outside the tolerance in one dimension.
#[derive(Clone, Copy)]
pub(super) struct Outlier {
    pub member: usize,
    pub is_overloaded: bool,
    dimension: usize,
    cost: i128,
}

impl Outlier {
    /// The member to which a move passes this member's excess or deficit.
    fn other_end(self, shift: Shift) -> usize {
        if self.is_overloaded { shift.to } else { shift.from }
    }
}

impl<const D: usize> Spread<D> {
    /// Creates an assignment to `count` members, which may have any load until [`Self::shares`] are set. `ranges` has
    /// the members and the weights of each range.
    pub fn new(count: usize, ranges: impl Iterator<Item = (Vec<usize>, [u64; D])>) -> Self {
        let mut spread = Self {
            members: Vec::new(),
            ranges: vec![Vec::new(); count],
            weights: Vec::new(),
            loads: vec![[0; D]; count],
            shares: vec![[Share::ANY; D]; count],
        };
        for (range, (members, weights)) in ranges.enumerate() {
            spread.members.push(Vec::new());
            spread.weights.push(weights);
            members.into_iter().for_each(|member| spread.add(range, member));
        }
        spread
    }

    pub fn add(&mut self, range: usize, member: usize) {
        self.members[range].push(member);
        let ranges = &mut self.ranges[member];
        ranges.insert(ranges.partition_point(|other| *other < range), range);
        (0..D).for_each(|d| self.loads[member][d] += self.weights[range][d]);
    }

    pub fn remove(&mut self, range: usize, member: usize) {
        self.members[range].retain(|other| *other != member);
        self.ranges[member].retain(|other| *other != range);
        (0..D).for_each(|d| self.loads[member][d] -= self.weights[range][d]);
    }

    fn shift(&mut self, range: usize, from: usize, to: usize) {
        self.remove(range, from);
        self.add(range, to);
    }

    /// The sum of the loads of these members.
    pub fn total(&self, members: &[usize]) -> [f64; D] {
        std::array::from_fn(|d| members.iter().map(|member| self.loads[*member][d] as f64).sum())
    }

    fn excess(&self, member: usize, dimension: usize) -> i128 {
        let share = &self.shares[member][dimension];
        share.cost(share.tolerated, self.loads[member][dimension])
    }

    /// How far the members are outside the tolerance, as a sum of squares. 0 means balanced.
    pub fn imbalance(&self, dimension: usize) -> i128 {
        (0..self.loads.len()).map(|member| self.excess(member, dimension)).sum()
    }

    fn outlier(&self, member: usize, dimension: usize) -> Outlier {
        let share = &self.shares[member][dimension];
        let load = self.loads[member][dimension];
        Outlier {
            member,
            is_overloaded: load > share.target.1,
            dimension,
            cost: share.cost(share.target, load),
        }
    }

    /// The members that are outside the tolerance, the worst first.
    pub fn outliers(&self, dimension: usize) -> Vec<Outlier> {
        let members = (0..self.loads.len()).filter(|member| self.excess(*member, dimension) > 0);
        let mut outliers = Vec::from_iter(members.map(|member| self.outlier(member, dimension)));
        outliers.sort_by_key(|outlier| Reverse(outlier.cost));
        outliers
    }

    /// Moves ranges until no move helps a member that is, or was, outside the tolerance.
    pub fn balance(&mut self, rules: &impl MoveRules<D>) {
        while (0..D).any(|dimension| self.balance_dimension(rules, dimension)) {}
    }

    /// Returns whether anything has moved.
    fn balance_dimension(&mut self, rules: &impl MoveRules<D>, dimension: usize) -> bool {
        let outliers = self.outliers(dimension).into_iter();
        let mut pending = BTreeMap::from_iter(outliers.map(|outlier| (outlier.member, outlier.is_overloaded)));
        let mut has_moved = false;
        while let Some(worst) = pending
            .keys()
            .map(|member| self.outlier(*member, dimension))
            .max_by_key(|outlier| outlier.cost)
        {
            // A member that has overshot its target is left alone, unless it is now outside the tolerance again.
            let needs_more = worst.cost > 0 && worst.is_overloaded == pending[&worst.member];
            if needs_more && (self.move_one(rules, worst) || self.move_chain(rules, worst)) {
                has_moved = true;
            } else {
                pending.remove(&worst.member);
            }
        }
        has_moved
    }

    /// The possible moves away from a member, or else to it.
    fn shifts(&self, rules: &impl MoveRules<D>, member: usize, is_away: bool) -> Vec<Shift> {
        let mut shifts = Vec::new();
        if is_away {
            for &range in &self.ranges[member] {
                shifts.extend(rules.members_for(range).iter().map(|&to| Shift {
                    range,
                    from: member,
                    to,
                }));
            }
        } else {
            for &range in rules.ranges_for(member) {
                shifts.extend(self.members[range].iter().map(|&from| Shift {
                    range,
                    from,
                    to: member,
                }));
            }
        }
        shifts.retain(|shift| !self.members[shift.range].contains(&shift.to));
        shifts
    }

    /// By how much a move would bring its two members closer to their targets.
    fn gain(&self, Shift { range, from, to }: Shift, dimension: usize) -> i128 {
        let weight = self.weights[range][dimension].cast_signed();
        let gain = |member: usize, change: i64| {
            let share = &self.shares[member][dimension];
            let load = self.loads[member][dimension];
            share.cost(share.target, load) - share.cost(share.target, load.saturating_add_signed(change))
        };
        gain(from, -weight) + gain(to, weight)
    }

    /// Whether a move, or a chain that begins with it, is worth making for an outlier. `gain` has its gain in each
    /// dimension. Exchanging the loads of two members gains next to nothing, and noise in their reports would undo it.
    fn is_worthwhile(&self, outlier: Outlier, first: Shift, gain: impl Fn(usize) -> i128) -> bool {
        let Share { margin, scale, .. } = self.shares[outlier.member][outlier.dimension];
        let noise = i128::from(self.weights[first.range][outlier.dimension]) * i128::from(margin) * i128::from(scale);
        let possible_gain = outlier.cost + self.outlier(outlier.other_end(first), outlier.dimension).cost;
        gain(outlier.dimension) > noise.min(possible_gain / 4) && (0..outlier.dimension).all(|d| gain(d) >= 0)
    }

    /// Makes one move that helps the outlier, if there is any. All moves with half of the best gain count as equally
    /// good, which leaves a choice to the less important goals.
    fn move_one(&mut self, rules: &impl MoveRules<D>, outlier: Outlier) -> bool {
        let shifts = self.shifts(rules, outlier.member, outlier.is_overloaded).into_iter();
        let helpful = shifts.filter(|shift| self.is_worthwhile(outlier, *shift, |d| self.gain(*shift, d)));
        let mut helpful = Vec::from_iter(helpful.map(|shift| (self.gain(shift, outlier.dimension), shift)));
        helpful.sort_unstable_by_key(|(gain, shift)| (Reverse(*gain), *shift));
        let Some((best, _)) = helpful
            .iter()
            .find(|(_, shift)| rules.judge(self, *shift, outlier.dimension).is_some())
        else {
            return false;
        };
        let good = helpful.iter().take_while(|(gain, _)| 2 * gain >= *best);
        let ranked = good.filter_map(|&(gain, shift)| {
            let harms: [bool; D] = std::array::from_fn(|d| self.gain(shift, d) < 0);
            // A move between two outliers saves a second move.
            let helps_only_one = self.excess(outlier.other_end(shift), outlier.dimension) == 0;
            let loads = (Reverse(self.loads[shift.from]), self.loads[shift.to]);
            Some((
                helps_only_one,
                harms,
                rules.judge(self, shift, outlier.dimension)?,
                Reverse(gain),
                self.weights[shift.range],
                loads,
                shift,
            ))
        });
        let (.., Shift { range, from, to }) = ranked.min().expect("the best move is allowed");
        self.shift(range, from, to);
        true
    }

    /// Makes the shortest chain of moves that helps the outlier, if it finds one.
    fn move_chain<R: MoveRules<D>>(&mut self, rules: &R, outlier: Outlier) -> bool {
        let mut search = ChainSearch {
            rules,
            outlier,
            moved: Vec::new(),
            budget: CHAIN_BUDGET,
        };
        (2..=R::LONGEST_CHAIN).any(|length| search.extend(self, outlier.member, [0; D], length))
    }
}

struct ChainSearch<'r, R> {
    rules: &'r R,
    outlier: Outlier,
    /// The moves of the chain so far.
    moved: Vec<Shift>,
    budget: usize,
}

impl<R> ChainSearch<'_, R> {
    /// Extends a chain that ends at `member` to `length` moves. `gained` is the gain of its moves so far. On success,
    /// the moves stay applied to `spread`. Otherwise changes nothing, and returns false.
    fn extend<const D: usize>(
        &mut self,
        spread: &mut Spread<D>,
        member: usize,
        gained: [i128; D],
        length: usize,
    ) -> bool
    where
        R: MoveRules<D>,
    {
        for shift @ Shift { range, from, to } in spread.shifts(self.rules, member, self.outlier.is_overloaded) {
            let has_weight = spread.weights[range][self.outlier.dimension] > 0;
            let is_useless =
                self.moved.iter().any(|earlier| earlier.range == range) || self.moved.is_empty() && !has_weight;
            if self.budget == 0 || is_useless || self.rules.judge(spread, shift, self.outlier.dimension).is_none() {
                continue;
            }
            self.budget -= 1;
            let gain = |d: usize| gained[d] + spread.gain(shift, d);
            let is_last = self.moved.len() + 1 == length;
            if is_last && !spread.is_worthwhile(self.outlier, self.moved[0], gain) {
                continue;
            }
            let gained = std::array::from_fn(gain);
            spread.shift(range, from, to);
            self.moved.push(shift);
            if is_last || self.extend(spread, self.outlier.other_end(shift), gained, length) {
                return true;
            }
            self.moved.pop();
            spread.shift(range, to, from);
        }
        false
    }
}
