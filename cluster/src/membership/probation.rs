//! Keeps leaderships away from a member that comes and goes. Each time it goes, its clients wait for an election.
//!
//! A member that was cut off or frozen must stay connected for some time before it gets its leaderships back. The time
//! doubles with each relapse. A restart ends the probation, so a rolling restart does not wait for it.

use super::connectivity::are_connected;
use super::gossip::ClusterView;
use std::collections::BTreeMap;
use std::time::Duration;
use storage::ids::NodeId;
use tokio::time::Instant;

const FIRST_PERIOD: Duration = Duration::from_secs(15);
const MAX_PERIOD: Duration = Duration::from_secs(8 * 60);
/// After this time without a relapse, the periods start anew.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(30 * 60);

/// The members that this node has lost its connection to.
#[derive(Default)]
pub(super) struct Probation(BTreeMap<NodeId, Outage>);

/// The last outage of a member's process.
struct Outage {
    process: u64,
    /// `None` while it lasts.
    ended: Option<Instant>,
    period: Duration,
}

impl Probation {
    /// Call it in each round.
    pub fn observe(&mut self, seen: &ClusterView, me: NodeId) {
        self.0.retain(|node, outage| {
            let has_same_process = seen
                .reports
                .get(node)
                .is_some_and(|report| report.process == outage.process);
            has_same_process && outage.ended.is_none_or(|ended| ended.elapsed() < FORGOTTEN_AFTER)
        });
        for (node, report) in &seen.reports {
            let is_away = !are_connected(seen, me, *node);
            match self.0.get_mut(node) {
                Some(outage) if is_away && outage.ended.is_some() => {
                    outage.ended = None;
                    outage.period = MAX_PERIOD.min(2 * outage.period);
                }
                Some(outage) if !is_away && seen.live.contains(node) => {
                    outage.ended.get_or_insert_with(Instant::now);
                }
                None if is_away => {
                    let outage = Outage {
                        process: report.process,
                        ended: None,
                        period: FIRST_PERIOD,
                    };
                    self.0.insert(*node, outage);
                }
                _ => {}
            }
        }
    }

    /// Whether a member must not get a leadership only because it is preferred.
    pub fn applies_to(&self, node: NodeId) -> bool {
        let outage = self.0.get(&node);
        outage.is_some_and(|outage| outage.ended.is_none_or(|ended| ended.elapsed() < outage.period))
    }
}

#[cfg(test)]
mod tests {
    use super::super::gossip::StatusReport;
    use super::*;
    use std::sync::Arc;

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    fn seen(is_away: bool, process: u64) -> ClusterView {
        let mut own = StatusReport::default();
        own.broken_links.cut_off.extend(is_away.then_some(OTHER));
        let other = StatusReport {
            process,
            ..StatusReport::default()
        };
        ClusterView::new(
            [(ME, Arc::new(own)), (OTHER, Arc::new(other))].into(),
            [ME, OTHER].into(),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn each_relapse_doubles_the_probation() {
        let mut probation = Probation::default();
        for seconds in [15, 30, 60, 120, 240, 480, 480] {
            probation.observe(&seen(true, 7), ME);
            probation.observe(&seen(false, 7), ME);
            tokio::time::advance(Duration::from_secs(seconds - 1)).await;
            assert!(probation.applies_to(OTHER));
            tokio::time::advance(Duration::from_secs(1)).await;
            assert!(!probation.applies_to(OTHER));
        }
    }

    #[test]
    fn a_restart_ends_the_probation() {
        let mut probation = Probation::default();
        probation.observe(&seen(true, 7), ME);
        probation.observe(&seen(false, 8), ME);
        assert!(!probation.applies_to(OTHER));
    }
}
