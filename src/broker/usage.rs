//! Measures how much data a replica stores and how much traffic it serves, as input for replica placement.

use super::machine::RangeView;
use parking_lot::Mutex;
use partition_log::PartitionLog;
use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use storage::ids::PartitionId;
use storage::machine::RangeUsage;
use tokio::time::Instant;

/// Traffic is averaged over this time, so that a short burst causes no reassignment.
const AVERAGING_TIME: Duration = Duration::from_secs(30);

/// Measures the stored size and the traffic of one replica. While the range is idle, its partitions are scanned only
/// once per `AVERAGING_TIME`.
#[derive(Default)]
pub(super) struct UsageMeter {
    is_changed: AtomicBool,
    measured: Mutex<(RangeUsage, Option<AveragingWindow>)>,
}

struct AveragingWindow {
    /// This node's term as the range's leader (`None` on a follower), and the id of the range's newest child. They are
    /// kept to restart the traffic measurement after a change of leader or a split.
    leadership: (Option<u64>, u32),
    begun: Instant,
    /// Each partition's total of bytes written and read by clients, at the start of this averaging period. Partitions
    /// without any traffic have no entry.
    totals: HashMap<PartitionId, u64>,
}

fn total(log: &PartitionLog) -> u64 {
    log.traffic.appended_bytes.load(Relaxed) + log.traffic.read_bytes.load(Relaxed)
}

fn sum_and_max(values: impl Iterator<Item = u64>) -> (u64, u64) {
    values.fold((0, 0), |(sum, max), value| (sum + value, max.max(value)))
}

impl UsageMeter {
    pub fn set_changed(&self) {
        self.is_changed.store(true, Relaxed);
    }

    pub fn measure(&self, view: &RangeView) -> RangeUsage {
        let (usage, window) = &mut *self.measured.lock();
        let logs = view.logs.lock();
        let now = view.leadership.get().map(|(_, leadership)| *leadership.borrow());
        let leadership = (
            now.filter(|now| now.serves_here).map(|now| now.term),
            view.saved_child.load(Relaxed),
        );
        let is_over =
            |window: &AveragingWindow| window.leadership != leadership || window.begun.elapsed() >= AVERAGING_TIME;
        let is_due = window.as_ref().is_none_or(is_over);
        if is_due {
            let ended = window.take().filter(|window| window.leadership == leadership);
            let rates = ended.map(|AveragingWindow { begun, totals, .. }| {
                let bytes = logs
                    .iter()
                    .map(|(id, log)| total(log).saturating_sub(*totals.get(id).unwrap_or(&0)));
                sum_and_max(bytes.map(|bytes| bytes / begun.elapsed().as_secs()))
            });
            usage.traffic = rates.map(|(sum, _)| sum);
            usage.largest_traffic = rates.map_or(0, |(_, max)| max);
            let totals = logs
                .iter()
                .map(|(id, log)| (*id, total(log)))
                .filter(|(_, total)| *total > 0);
            *window = Some(AveragingWindow {
                leadership,
                begun: Instant::now(),
                totals: totals.collect(),
            });
        }
        if self.is_changed.swap(false, Relaxed) || is_due || view.is_installing.load(Relaxed) {
            (usage.bytes, usage.largest_bytes) = sum_and_max(logs.values().map(|log| log.size()));
        }
        *usage
    }
}
