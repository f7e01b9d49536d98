//! What a member does when its disk is full or slow.
//!
//! ```text
//!   leader      hands over to a member with a sound disk (membership)
//!               refuses records while its own disk is full, or those of too many voters
//!   follower    with a full disk takes no records and no snapshots, and keeps its headroom to free space
//! ```

use super::host::RangeHost;
use crate::fs::WriteTimer;
use crate::ids::RangeId;
use std::sync::Arc;

pub use crate::peer::proto::DiskState;

impl RangeHost {
    /// Adds a writer besides the write-ahead log, which may use another disk.
    pub fn watch_writes(&self, timer: Arc<WriteTimer>) {
        self.inner.write_timers.lock().push(timer);
    }

    /// The condition of this node's disks. Does not wait for their writes.
    pub fn disk_state(&self) -> DiskState {
        if self.space().full {
            DiskState::Full
        } else if self.is_disk_slow() {
            DiskState::Slow
        } else {
            DiskState::Sound
        }
    }

    /// Whether a disk hangs or is slow, even if it is full, too.
    pub fn is_disk_slow(&self) -> bool {
        let timers = &self.inner.write_timers;
        self.inner.log.wal.is_slow() || timers.lock().iter().any(|timer| timer.is_slow())
    }

    /// Whether this node takes records from a range's leader.
    ///
    /// With a full disk it does only if the range needs it. The leader then refuses new records. Those that it has taken
    /// before must commit, because the commands that free space come behind them.
    pub(super) fn takes_records(&self, range: RangeId) -> bool {
        let is_needed = || {
            let space = self.space();
            space.free >= space.headroom / 2 && self.range(range).is_some_and(|range| range.lacks_space())
        };
        self.inner.log.wal.admits_records() || is_needed()
    }
}
