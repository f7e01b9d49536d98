//! Records the recent commit indexes of the ranges that this node leads, to tell for how long a replica has lacked a
//! committed entry.
//!
//! Counting the missing entries would not be enough. A stuck replica may respond to every heartbeat, and lack only the
//! last few entries for ever.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use storage::ids::RangeId;
use tokio::time::Instant;

/// A range's commit index at two earlier times. A replica that has not reached one of these indexes has been behind at
/// least since that time. A field is `None` if no commit index is known for its time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EarlierCommits {
    /// The commit index at the previous status report.
    pub previous: Option<u64>,
    /// The range's commit index as it was `max_lag` before now. A replica that lacks it is out of sync.
    pub overdue: Option<u64>,
}

/// The recent commit indexes of each range: one sample for each status report in the last `max_lag`, and one
/// older sample.
#[derive(Default)]
pub(super) struct CommitHistory(BTreeMap<RangeId, VecDeque<(Instant, Option<u64>)>>);

impl CommitHistory {
    /// Records a range's current commit index for a new status report. Returns two earlier commit indexes of the range:
    /// the one at the previous report, and the one from `max_lag` ago.
    pub fn record(&mut self, range: RangeId, committed: Option<u64>, max_lag: Duration) -> EarlierCommits {
        let samples = self.0.entry(range).or_default();
        let previous = samples.back().map_or(committed, |(_, index)| *index);
        samples.push_back((Instant::now(), committed));
        let old = samples.partition_point(|(at, _)| at.elapsed() >= max_lag);
        samples.drain(..old.saturating_sub(1));
        let overdue = samples[0].1.filter(|_| old > 0);
        EarlierCommits { previous, overdue }
    }

    /// Forgets the ranges that this node no longer leads.
    pub fn retain(&mut self, is_led: impl Fn(&RangeId) -> bool) {
        self.0.retain(|range, _| is_led(range));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_commit_is_overdue_after_five_seconds() {
        let mut history = CommitHistory::default();
        for second in 0..20_u64 {
            let earlier = history.record(RangeId(1), Some(second), Duration::from_secs(5));
            assert_eq!(earlier.previous, Some(second.saturating_sub(1)));
            assert_eq!(earlier.overdue, second.checked_sub(5));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
    }
}
