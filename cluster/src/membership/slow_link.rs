//! Finds out whether this member's commits are overdue because it can send too little.
//!
//! Such a member renews its leases, and keeps up as a follower, so only its commits show the fault. But overdue commits
//! may also mean that the load is too much for any member. So while one member's commits are overdue, each member
//! measures its own bandwidth and reports it. A link counts as slow only if most voters of the range have a clearly
//! faster one. It counts as slow until a measurement shows otherwise, since an idle link would always look healthy.

use super::disks::is_majority;
use super::gossip::ClusterView;
use crate::peer::Peers;
use crate::raft::DiskState;
use std::time::Duration;
use storage::ids::NodeId;
use storage::planted::{self, Bug};
use storage::tasks;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// A link counts as slow if others are this many times faster.
const CLEARLY_FASTER: u64 = 4;
/// A slow link has recovered once it is this many times faster than it was, or the others no longer are.
const RECOVERED: u64 = 2;
/// The time between two measurements, for as long as a member needs them.
const INTERVAL: Duration = Duration::from_secs(15);
/// The same for a member whose commits have become overdue since its last measurement.
const SHORT_INTERVAL: Duration = Duration::from_secs(6);

/// What a member reports about its link to the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkReport {
    /// Whether the member leads a range whose commits are overdue, although its disk is healthy.
    pub is_overdue: bool,
    /// Whether the member sends clearly more slowly than most others. It should then lead nothing.
    pub is_slow: bool,
    /// The bytes per second that the member can send, if it has measured that recently.
    pub send_rate: Option<u64>,
}

#[derive(Clone, Copy)]
struct Measurement {
    began: Instant,
    rate: u64,
}

/// The state of this member's link.
#[derive(Default)]
pub(super) struct LinkWatch {
    overdue_since: Option<Instant>,
    last: Option<Measurement>,
    /// The rate at which the link was found to be slow.
    slow_rate: Option<u64>,
    last_attempt: Option<Instant>,
    attempts: usize,
    measuring: JoinSet<Option<Measurement>>,
}

impl LinkWatch {
    pub fn report(&self) -> LinkReport {
        let recent = self.last.filter(|last| last.began.elapsed() < 2 * INTERVAL);
        LinkReport {
            is_overdue: self.overdue_since.is_some(),
            is_slow: self.slow_rate.is_some(),
            send_rate: recent.map(|last| last.rate),
        }
    }

    /// Collects the result of a measurement, and starts the next one if it is due. Call this in each round of the
    /// control loop.
    pub fn measure(&mut self, peers: &Peers, seen: &ClusterView) {
        if let Some(Ok(measured)) = self.measuring.try_join_next() {
            self.last = measured.or(self.last);
        }
        let is_suspect = |node: &NodeId| link(seen, *node).is_overdue || link(seen, *node).is_slow;
        let needs_own = self.overdue_since.is_some() && self.rate_while_overdue().is_none();
        let interval = if needs_own { SHORT_INTERVAL } else { INTERVAL };
        let is_due = self.last_attempt.is_none_or(|at| at.elapsed() >= interval);
        if !is_due || !self.measuring.is_empty() || !seen.live.iter().any(is_suspect) {
            return;
        }
        // The target's own link would limit the result. So avoid suspects, and take turns among the others.
        let mut targets = Vec::from_iter(seen.live.iter().copied().filter(|node| *node != peers.node()));
        if !targets.iter().all(is_suspect) {
            targets.retain(|node| !is_suspect(node));
        }
        let first = targets.partition_point(|node| *node < peers.node());
        let Some(&target) = targets.iter().cycle().nth(first + self.attempts) else {
            return;
        };
        let began = Instant::now();
        self.last_attempt = Some(began);
        self.attempts = (self.attempts + 1) % targets.len();
        let rate = peers.clone().measure_send_rate(target);
        tasks::spawn_in(&mut self.measuring, "send-rate", async move {
            rate.await.map(|rate| Measurement { began, rate })
        });
    }

    /// Decides whether the link of `me` is slow. `overdue` has the voters of each range whose commits are overdue.
    pub fn judge(&mut self, seen: &ClusterView, me: NodeId, overdue: &[Vec<NodeId>]) {
        let is_overdue = !overdue.is_empty() && seen.disk(me) == DiskState::Healthy;
        self.overdue_since = is_overdue.then(|| self.overdue_since.unwrap_or_else(Instant::now));
        let is_faster = |node: NodeId, rate: u64| node != me && link(seen, node).send_rate > Some(rate);
        match (self.slow_rate, self.last) {
            (Some(slow_rate), Some(Measurement { rate, .. })) => {
                let others = seen.live.iter().filter(|node| **node != me);
                let fastest = others.filter_map(|node| link(seen, *node).send_rate).max();
                if rate > RECOVERED * slow_rate || fastest.is_some_and(|fastest| fastest <= RECOVERED * rate) {
                    tracing::info!(rate, "the link of this node is no longer slow");
                    self.slow_rate = None;
                }
            }
            _ if planted::has(Bug::IgnoresSlowLink) => {}
            _ => {
                let is_clearly_slower = |rate: &u64| {
                    let does_better =
                        |node| is_faster(node, CLEARLY_FASTER * rate) && seen.disk(node) == DiskState::Healthy;
                    overdue
                        .iter()
                        .any(|voters| is_majority(voters.iter().copied(), does_better))
                };
                self.slow_rate = self.rate_while_overdue().filter(is_clearly_slower);
                if let Some(rate) = self.slow_rate {
                    tracing::warn!(rate, "this node sends too slowly to lead, in bytes per second");
                }
            }
        }
    }

    /// The result of the last measurement, if commits have been overdue ever since it began.
    fn rate_while_overdue(&self) -> Option<u64> {
        let since = self.overdue_since?;
        self.last.filter(|last| last.began >= since).map(|last| last.rate)
    }
}

/// What a live member has reported about its link.
pub(super) fn link(seen: &ClusterView, node: NodeId) -> LinkReport {
    seen.recent(node).map(|report| report.link).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::super::gossip::StatusReport;
    use super::*;

    const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// Lets node 1 judge its link, after it has measured `own` and the others have reported `others`.
    fn is_slow(watch: &mut LinkWatch, is_overdue: bool, own: u64, others: [Option<u64>; 2]) -> bool {
        let report = |send_rate| {
            let link = LinkReport {
                send_rate,
                ..LinkReport::default()
            };
            StatusReport {
                link,
                ..StatusReport::default()
            }
            .into()
        };
        let reports = VOTERS.into_iter().zip([Some(own), others[0], others[1]].map(report));
        let seen = ClusterView::new(reports.collect(), VOTERS.into());
        let overdue = Vec::from_iter(is_overdue.then(|| VOTERS.to_vec()));
        watch.judge(&seen, VOTERS[0], &overdue);
        let began = Instant::now();
        watch.last = Some(Measurement { began, rate: own });
        watch.judge(&seen, VOTERS[0], &overdue);
        watch.report().is_slow
    }

    #[test]
    fn a_link_is_slow_only_if_commits_are_overdue_and_a_majority_is_clearly_faster() {
        for (is_overdue, others, expected) in [
            (true, [Some(900), Some(900)], true),
            (false, [Some(900), Some(900)], false),
            (true, [Some(300), Some(300)], false),
            (true, [Some(900), Some(100)], false),
            (true, [Some(900), None], false),
        ] {
            let verdict = is_slow(&mut LinkWatch::default(), is_overdue, 100, others);
            assert_eq!(verdict, expected, "{is_overdue} {others:?}");
        }
    }

    #[test]
    fn a_link_stays_slow_without_load_until_a_measurement_shows_otherwise() {
        for (own, others, expected) in [(120, 900, true), (300, 900, false), (100, 150, false)] {
            let mut watch = LinkWatch::default();
            assert!(is_slow(&mut watch, true, 100, [Some(900); 2]));
            assert_eq!(is_slow(&mut watch, false, own, [Some(others); 2]), expected);
        }
    }
}
