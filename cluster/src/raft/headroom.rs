//! Shares the headroom of a full disk among commands, so that space can always be freed. The chart shows down to how
//! much free space each kind of command is admitted:
//!
//! ```text
//!   free space    headroom      3/4        1/2        1/4        0
//!   Records    ------|
//!   Growth     ------ - - - - - -|                                    - - -  within a budget
//!   Update     ------ - - - - - - - - - - - |
//!   Maintenance ---------------------------------------|              compaction and repair, too
//!   Deletion   --------------------------------------------------|
//! ```
//!
//! A command takes most of its space later, in a checkpoint. An estimate of that space is reserved when the command is
//! applied, and no longer counts as free. Checking the free space is still not enough: a small command may cause a
//! large write, and the reports of other members lag. So `Growth` and `Update` commands also share a budget: a number
//! of bytes that refills over time, like a token bucket.
//!
//! A deletion needs no free space, because the write-ahead log allocates its segments ahead.

use parking_lot::Mutex;
use std::time::Duration;
use storage::machine::{Payload, SpaceNeed, SpaceUse};
use tokio::time::Instant;

/// On a full disk, commands that add or update state share a budget of bytes, which refills over time. The budget is
/// the headroom divided by this number.
///
/// Why 32: a kind of command must not use up the quarter of the headroom that separates it from the next kind in the
/// chart above. Up to two budgets are spent between checkpoints. Each byte of a command takes three bytes on the disk:
/// one in the write-ahead log and two in the metadata store. That makes 6/32 of the headroom, which is less than a
/// quarter.
const BUDGETS: u64 = 32;

/// On a full disk, commands share a budget of bytes that refills over time. This is the minimum time for a complete
/// refill. It is much longer than the interval at which members report their free space. A leader thus learns that a
/// follower's space has shrunk before the budget admits many more commands.
const MIN_REFILL_TIME: Duration = Duration::from_secs(30);

/// Each applied command reserves the disk space that it may need in the next checkpoint. Once a range has reserved this
/// many bytes, it takes a checkpoint, which releases them. Without this limit, commands that overwrite each other would
/// reserve far more than they need, and keep the disk marked as full.
pub(super) const RESERVATION_LIMIT: u64 = 16 << 20;

/// The bytes to reserve for saving a command in a checkpoint. Each byte of the command takes two bytes in the metadata
/// store. Records are not saved in that store, so they reserve nothing.
pub(super) fn checkpoint_space(command: &Payload) -> u64 {
    if command.has_records() {
        0
    } else {
        2 * command.size() as u64
    }
}

/// Decides which commands may still use the headroom of a full disk. All ranges of a node share one instance.
pub(super) struct Headroom {
    bytes: u64,
    refill_time: Duration,
    /// Commands on a full disk draw on a budget of bytes that refills over time. This is when the budget will be full
    /// again. Each charge moves this time later, to at most `refill_time` from now.
    refilled_at: Mutex<Instant>,
}

impl Headroom {
    pub fn new(bytes: u64, checkpoint_interval: Duration) -> Self {
        Self {
            bytes,
            refill_time: checkpoint_interval.max(MIN_REFILL_TIME),
            refilled_at: Mutex::new(Instant::now()),
        }
    }

    /// Whether a command may be written to a disk that counts as full and has `free` bytes left. An admitted `Growth`
    /// or `Update` command is charged to the budget that limits the rate of such commands.
    pub fn admit(&self, need: SpaceNeed, free: u64) -> bool {
        let quarter = self.bytes / 4;
        match need.purpose {
            SpaceUse::Records => false,
            SpaceUse::Growth => free >= 3 * quarter && self.charge(need.bytes),
            SpaceUse::Update => free >= 2 * quarter && self.charge(need.bytes),
            SpaceUse::Maintenance => free >= quarter,
            SpaceUse::Deletion => true,
        }
    }

    /// Whether a follower with a full disk and `free` bytes left accepts commands that are already in the leader's log,
    /// and can't commit without this follower. This is looser than [`Self::admit`].
    ///
    /// While half of the headroom is free, every command is accepted. Below that, records are refused, and other
    /// commands are rate-limited. The rate limit only delays a command, however large the command is.
    pub fn admit_backlog(&self, need: SpaceNeed, free: u64) -> bool {
        let bytes = need.bytes.min(self.bytes / BUDGETS / 4);
        free >= self.bytes / 2 || need.purpose < SpaceUse::Records && self.charge(bytes)
    }

    /// Takes `bytes` from the budget for commands on a full disk, and returns whether that succeeded. It fails if
    /// `bytes` are more than half of what is left, so that large commands can't starve small ones.
    fn charge(&self, bytes: u64) -> bool {
        let share = bytes as f64 / (self.bytes / BUDGETS).max(1) as f64;
        let cost = self.refill_time.mul_f64(share.min(1.0));
        let now = Instant::now();
        let mut refilled_at = self.refilled_at.lock();
        let spent = refilled_at.saturating_duration_since(now);
        let fits = spent + 2 * cost <= self.refill_time;
        if fits {
            *refilled_at = now + spent + cost;
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use SpaceUse::{Deletion, Growth, Maintenance, Records, Update};

    const MIB: u64 = 1 << 20;

    #[test]
    fn each_use_leaves_space_for_the_more_urgent_ones() {
        let headroom = Headroom::new(256 * MIB, Duration::ZERO);
        for (free, last) in [
            (255, Growth),
            (191, Update),
            (127, Maintenance),
            (63, Deletion),
            (0, Deletion),
        ] {
            for purpose in [Deletion, Maintenance, Update, Growth, Records] {
                let is_admitted = headroom.admit(SpaceNeed { purpose, bytes: 100 }, free * MIB);
                assert_eq!(is_admitted, purpose <= last, "{purpose:?} with {free} MiB");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn large_commands_leave_budget_for_small_ones() {
        let headroom = Headroom::new(256 * MIB, Duration::ZERO);
        for _ in 0..2 {
            assert_eq!((0..120).filter(|_| headroom.charge(MIB)).count(), 7);
            assert!((0..1000).all(|_| headroom.charge(200)));
            tokio::time::advance(10 * MIN_REFILL_TIME).await;
        }
    }
}
