//! Keeps leaderships away from a member that has lost a leadership unexpectedly. Each such loss makes clients wait for
//! an election.
//!
//! The cause does not matter: the member was cut off or frozen, its link or disk is too slow, or a transfer to it
//! failed. The member must stay connected and keep up for some time, the *hold-down*, before it gets leaderships back.
//! Each further loss doubles that time. A restart ends the hold-down, so that a rolling restart is not delayed.

use super::congestion::is_congested;
use super::connectivity::are_connected;
use super::gossip::ClusterView;
use std::collections::BTreeMap;
use std::time::Duration;
use storage::ids::{NodeId, RangeId};
use tokio::time::Instant;

const FIRST_PERIOD: Duration = Duration::from_secs(15);
const MAX_PERIOD: Duration = Duration::from_secs(8 * 60);
/// A member's earlier losses of leadership are forgotten after this long without a fault. Until then, each unexpected
/// loss doubles the time for which the member gets no leaderships.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(30 * 60);

/// Tracks hold-downs: a member that has unexpectedly lost the leadership of a range is given no leaderships for a
/// while. The state is derived from the status reports, and has at most one entry per range and one per member.
#[derive(Default)]
pub(super) struct HoldDowns {
    expected: BTreeMap<RangeId, ExpectedLeader>,
    members: BTreeMap<NodeId, HoldDown>,
}

/// A member that is expected to lead a range: either the preferred leader, if it leads already, or the target of a
/// leader transfer. If another member leads instead, the expected leader counts as having lost the leadership.
#[derive(Clone, Copy)]
struct ExpectedLeader {
    node: NodeId,
    process: u64,
    term: u64,
    since: Instant,
}

struct HoldDown {
    process: u64,
    last_loss: Instant,
    /// When the member last lost a leadership, was unreachable or fell behind. The period in which it gets no
    /// leaderships counts from this time.
    last_fault: Instant,
    period: Duration,
}

impl HoldDowns {
    /// Detects members that have unexpectedly lost the leadership of a range. Call this in each round of the control
    /// loop, with all ranges and their preferred leaders.
    pub fn observe(
        &mut self,
        seen: &ClusterView,
        me: NodeId,
        ranges: impl IntoIterator<Item = (RangeId, Option<NodeId>)>,
    ) {
        self.members.retain(|node, hold_down| {
            if !seen.live.contains(node) || !are_connected(seen, me, *node) || is_congested(seen, *node) {
                hold_down.last_fault = Instant::now();
            }
            process_of(seen, *node) == Some(hold_down.process) && hold_down.last_fault.elapsed() < FORGOTTEN_AFTER
        });
        let before = std::mem::take(&mut self.expected);
        for (range, preferred) in ranges {
            let expected = before.get(&range).copied();
            let leader = seen.leading(range).zip(seen.range(range).map(|report| report.term));
            let is_news = |&(node, term): &(NodeId, u64)| match expected {
                Some(old) if (old.node, old.term) == (node, term) => preferred != Some(node),
                Some(old) => term >= old.term,
                None => true,
            };
            match (leader.filter(is_news), expected) {
                (None, Some(old)) => self.expected.extend([(range, old)]),
                (Some((node, term)), _) if preferred == Some(node) => self.expect(seen, range, node, term),
                (Some((node, _)), Some(old)) if node != old.node => self.note_loss(seen, range, old),
                _ => {}
            }
        }
    }

    /// Notes that `node` should lead a range from `term` on. Call this when a leader transfer starts. Otherwise a
    /// failed transfer would go unnoticed, because its target never reports itself as the leader.
    pub fn expect(&mut self, seen: &ClusterView, range: RangeId, node: NodeId, term: u64) {
        if let Some(process) = process_of(seen, node) {
            let since = Instant::now();
            self.expected.insert(
                range,
                ExpectedLeader {
                    node,
                    process,
                    term,
                    since,
                },
            );
        }
    }

    fn note_loss(&mut self, seen: &ClusterView, range: RangeId, leader: ExpectedLeader) {
        let ExpectedLeader { node, process, .. } = leader;
        if process_of(seen, node) != Some(process) {
            return;
        }
        let period = match self.members.get(&node) {
            None => FIRST_PERIOD,
            Some(hold_down) if leader.since > hold_down.last_loss => MAX_PERIOD.min(2 * hold_down.period),
            // The member already had this leadership at its previous loss, so do not double the hold-down period. One
            // fault can cost a member several leaderships, and must count only once.
            Some(hold_down) => hold_down.period,
        };
        tracing::debug!(%range, %node, ?period, "a member has lost a leadership, and is held down");
        let now = Instant::now();
        let hold_down = HoldDown {
            process,
            last_loss: now,
            last_fault: now,
            period,
        };
        self.members.insert(node, hold_down);
    }

    /// Whether a member should not be made the leader of any range for now. That is so if it has recently lost a
    /// leadership.
    pub fn applies_to(&self, node: NodeId) -> bool {
        let hold_down = self.members.get(&node);
        hold_down.is_some_and(|hold_down| hold_down.last_fault.elapsed() < hold_down.period)
    }
}

fn process_of(seen: &ClusterView, node: NodeId) -> Option<u64> {
    seen.reports.get(&node).map(|report| report.process)
}

#[cfg(test)]
mod tests {
    use super::super::gossip::{RangeReport, StatusReport};
    use super::*;
    use std::sync::Arc;
    use tokio::time::advance;

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);
    const RANGES: [RangeId; 2] = [RangeId(1), RangeId(2)];

    /// Two members, of which one leads both ranges.
    #[derive(Default)]
    struct Pair {
        hold_downs: HoldDowns,
        term: u64,
        process: u64,
        is_cut: bool,
        prefers_me: bool,
    }

    impl Pair {
        fn observe(&mut self, leader: NodeId) -> ClusterView {
            let report = |node| {
                let mut report = StatusReport {
                    process: self.process,
                    ..StatusReport::default()
                };
                report.broken_links.cut_off.extend(self.is_cut.then_some(OTHER));
                if node == leader {
                    let led = RangeReport {
                        term: self.term,
                        ..RangeReport::default()
                    };
                    report.led = RANGES.map(|range| (range, led.clone())).into();
                }
                (node, Arc::new(report))
            };
            let seen = ClusterView::new([ME, OTHER].map(report).into(), [ME, OTHER].into());
            let preferred = if self.prefers_me { ME } else { OTHER };
            self.hold_downs
                .observe(&seen, ME, RANGES.map(|range| (range, Some(preferred))));
            seen
        }

        fn elect(&mut self, leader: NodeId) -> ClusterView {
            self.term += 1;
            self.observe(leader)
        }

        /// Advances the time until the hold-down of the other member has ended, and returns the elapsed seconds.
        async fn remaining(&self) -> u64 {
            let start = Instant::now();
            while self.hold_downs.applies_to(OTHER) {
                advance(Duration::from_secs(1)).await;
            }
            start.elapsed().as_secs()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_relapse_doubles_the_hold_down_until_it_is_forgotten() {
        let mut pair = Pair::default();
        for _ in 0..2 {
            for seconds in [15, 30, 60, 120, 240, 480, 480] {
                pair.elect(OTHER);
                pair.elect(ME);
                assert_eq!(pair.remaining().await, seconds);
            }
            advance(FORGOTTEN_AFTER).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_hold_down_counts_from_the_return_of_the_member() {
        let mut pair = Pair::default();
        pair.elect(OTHER);
        pair.is_cut = true;
        pair.elect(ME);
        advance(MAX_PERIOD).await;
        pair.observe(ME);
        assert_eq!(pair.remaining().await, 15);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_transfer_holds_its_target_down() {
        let mut pair = Pair::default();
        let seen = pair.elect(ME);
        pair.hold_downs.expect(&seen, RANGES[0], OTHER, pair.term + 1);
        pair.observe(ME);
        assert_eq!(pair.remaining().await, 0, "the transfer is in progress");
        pair.elect(ME);
        assert_eq!(pair.remaining().await, 15);
    }

    #[test]
    fn a_transfer_to_the_preferred_leader_is_no_loss() {
        let mut pair = Pair::default();
        pair.elect(OTHER);
        pair.prefers_me = true;
        pair.elect(ME);
        assert!(!pair.hold_downs.applies_to(OTHER));
    }

    #[test]
    fn a_restart_before_or_after_the_election_ends_the_hold_down() {
        for leader_at_restart in [OTHER, ME] {
            let mut pair = Pair::default();
            pair.elect(OTHER);
            pair.elect(leader_at_restart);
            pair.process += 1;
            pair.elect(ME);
            assert!(!pair.hold_downs.applies_to(OTHER));
        }
    }
}
