//! What a member does when its disk is full or slow.
//!
//! - A leader transfers its leadership if a majority of the voters has healthier disks (see `membership`).
//! - A leader refuses records while its own disk is full, or while no majority of the voters has free space.
//! - A follower with a full disk accepts no records and no snapshots. It keeps its headroom for commands that free
//!   space.
//!
//! `headroom.rs` limits how much of the headroom the commands without records may use.

use super::checkpoint::NodeLog;
use super::host::RangeHost;
use super::range::Range;
use std::sync::Arc;
use std::time::Duration;
use storage::fs::WriteTimer;
use storage::ids::{RangeId, SYSTEM_RANGE};
use storage::machine::{Payload, SpaceNeed, SpaceUse};

pub use proto::DiskState;

impl RangeHost {
    /// Includes the writes that `timer` measures when deciding whether this node's disk is slow. Use it for files
    /// outside the write-ahead log, which may be on a different disk.
    pub fn watch_writes(&self, timer: Arc<WriteTimer>) {
        self.inner.write_timers.lock().push(timer);
    }

    /// Whether this node's disks are healthy, slow or full. Never waits for a write in progress.
    pub fn disk_state(&self) -> DiskState {
        if self.space().full {
            DiskState::Full
        } else if self.is_disk_slow() {
            DiskState::Slow
        } else {
            DiskState::Healthy
        }
    }

    /// Whether one of this node's disks hangs or is slow. Unlike [`Self::disk_state`], this reports the slowness even
    /// if the disk is also full.
    pub fn is_disk_slow(&self) -> bool {
        let timers = &self.inner.write_timers;
        self.inner.log.wal.is_slow() || timers.lock().iter().any(|timer| timer.is_slow())
    }

    /// Keeps a pause of the process from counting as a slow write. See [`WriteTimer::note_running`].
    pub(crate) fn note_running(&self, next: Option<Duration>) {
        self.inner.log.wal.note_running(next);
        let timers = self.inner.write_timers.lock();
        timers.iter().for_each(|timer| timer.note_running(next));
    }

    /// The [write latency](WriteTimer::latency) of this node's slowest disk.
    pub(crate) fn write_latency(&self) -> Duration {
        let of_wal = self.inner.log.wal.write_latency();
        let timers = self.inner.write_timers.lock();
        timers.iter().map(|timer| timer.latency()).fold(of_wal, Duration::max)
    }

    /// Whether this node, as a follower, has the disk space to accept these commands from the range's leader.
    ///
    /// With a full disk, the node normally applies the limits of `Headroom::admit`. But if the range needs voters with
    /// full disks for its quorum, the leader already restricts new commands, and this node applies the looser limits of
    /// `Headroom::admit_backlog`. Refusing a command that is already in the leader's log would then block all later
    /// commands, including those that free space.
    pub(super) fn admit_as_follower<'a>(&self, id: RangeId, commands: impl Iterator<Item = &'a Payload>) -> bool {
        let log = &self.inner.log;
        let Some(space) = log.wal.full_space() else { return true };
        // Accept the catalog's commands even on a full disk. The member must keep learning from the catalog which data
        // it may delete, even while its data ranges fall behind.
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
