//! Reads the partitions' log starts for a backup round. Takes holds that keep all records from these offsets on
//! readable until the round uploads them.

use super::source::confirm_leaderships;
use crate::Backup;
use crate::generated::{LogStart, StartList, StartsRequest};
use parking_lot::Mutex;
use partition_log::{LogHold, PartitionLog};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::PartitionId;
use tokio::sync::Notify;
use tokio::time::timeout;

/// If a backup round's upload does not begin within this time after it took its holds, the round counts as abandoned.
/// The holds are then released, so that deleted records can be removed from disk.
const HOLD_TIME: Duration = Duration::from_secs(20);

/// A partition log with a hold, so that records deleted after the hold was taken stay readable for the upload.
pub(super) struct HeldLog {
    pub log: Arc<PartitionLog>,
    pub hold: LogHold,
}

impl HeldLog {
    pub fn new(log: Arc<PartitionLog>) -> Self {
        Self { hold: log.hold(), log }
    }
}

/// This member's holds for the latest backup round. They are taken when the round reads the partitions' log start
/// offsets, and keep deleted records readable until the round's upload.
#[derive(Default)]
pub(crate) struct Holds {
    logs: Mutex<BTreeMap<PartitionId, HeldLog>>,
    renewed: Notify,
}

impl Holds {
    pub(super) fn take(&self) -> BTreeMap<PartitionId, HeldLog> {
        std::mem::take(&mut self.logs.lock())
    }

    /// Releases the holds of abandoned rounds, until the future is dropped.
    pub async fn expire(&self) {
        loop {
            self.renewed.notified().await;
            while timeout(HOLD_TIME, self.renewed.notified()).await.is_ok() {}
            self.take();
        }
    }
}

pub(crate) async fn read_starts(backup: &Backup, request: StartsRequest) -> StartList {
    let led_ranges = confirm_leaderships(
        backup,
        request.partitions.iter().map(|partition| partition.range).collect(),
    )
    .await;
    let mut list = StartList::default();
    for (range, led_range) in &led_ranges {
        if let Err(error) = led_range {
            list.failed_ranges.push(*range);
            list.problem = Some(error.to_string());
        }
    }
    let mut logs = BTreeMap::new();
    for partition in request.partitions {
        let Ok(led_range) = &led_ranges[&partition.range] else {
            continue;
        };
        let held_log = led_range.log(partition.id()).map(HeldLog::new);
        if led_range.still_has(partition.id()) {
            let start = held_log.as_ref().map_or(0, |held_log| held_log.hold.start().0);
            list.starts.push(LogStart { partition, start });
            logs.extend(held_log.map(|held_log| (partition.id(), held_log)));
        }
    }
    *backup.holds.logs.lock() = logs;
    backup.holds.renewed.notify_one();
    list
}
