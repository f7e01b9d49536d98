//! What a member does when its disk is full or slow.
//!
//! ```text
//!   leader      hands over to a member with an intact disk (membership)
//!               refuses records while its own disk is full, or those of too many voters
//!   follower    with a full disk takes no records and no snapshots, and keeps its headroom to free space
//! ```
//!
//! `headroom.rs` has the limits for other commands.

use super::checkpoint::NodeLog;
use super::host::RangeHost;
use super::range::Range;
use std::sync::Arc;
use storage::fs::WriteTimer;
use storage::ids::{RangeId, SYSTEM_RANGE};
use storage::machine::{Payload, SpaceNeed, SpaceUse};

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
            DiskState::Healthy
        }
    }

    /// Whether a disk hangs or is slow, even if it is full, too.
    pub fn is_disk_slow(&self) -> bool {
        let timers = &self.inner.write_timers;
        self.inner.log.wal.is_slow() || timers.lock().iter().any(|timer| timer.is_slow())
    }

    /// Whether this node takes these commands from a range's leader.
    ///
    /// With a full disk it takes what it would take as the leader, and more only if the range needs it. The leader then
    /// keeps the same limits. What it has taken before must commit, because the commands that free space come behind
    /// it.
    pub(super) fn admit_as_follower<'a>(&self, id: RangeId, commands: impl Iterator<Item = &'a Payload>) -> bool {
        let log = &self.inner.log;
        let Some(space) = log.wal.full_space() else { return true };
        // A member that falls behind in other ranges learns from the catalog what it may delete.
        if id == SYSTEM_RANGE {
            return true;
        }
        let Some(range) = self.range(id) else { return false };
        let Some(need) = commands.map(|command| range.space_need(command)).reduce(SpaceNeed::and) else {
            return true;
        };
        if need.purpose <= SpaceUse::Maintenance {
            return true;
        }
        if range.shortage().is_none() {
            return log.headroom.admit(need, space.free);
        }
        log.headroom.admit_backlog(need, space.free)
    }
}

impl NodeLog {
    /// Whether this node and a majority of the range's voters have space for a command.
    pub fn admit_as_leader(&self, range: &Range, command: &Payload) -> bool {
        let own = self.wal.full_space().map(|space| space.free);
        let least = own.into_iter().chain(range.shortage()).min();
        least.is_none_or(|free| self.headroom.admit(range.space_need(command), free))
    }
}
