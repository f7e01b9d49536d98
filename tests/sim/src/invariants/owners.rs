//! No partition has two owners in a consumer group, and no member loses its partitions while its session lasts.

use super::{Checked, check};
use std::collections::{BTreeMap, BTreeSet};

const NAME: &str = "owners";

/// The partitions that a group member uses. It stops using them at `until`, unless a heartbeat succeeds before then.
struct Lease {
    partitions: BTreeSet<u32>,
    until: u64,
}

#[derive(Default)]
pub struct Owners {
    /// By group and member.
    leases: BTreeMap<(&'static str, u32), Lease>,
}

impl Owners {
    /// A coordinator has confirmed a member's partitions.
    pub fn own(&mut self, who: (&'static str, u32), partitions: BTreeSet<u32>, now: u64, until: u64) -> Checked {
        self.release(who);
        let others = self.leases.iter().filter(|(other, _)| other.0 == who.0);
        for (other, lease) in others.filter(|(_, lease)| now < lease.until.min(until)) {
            check(NAME, lease.partitions.is_disjoint(&partitions), || {
                format!("{who:?} gets {partitions:?} while {other:?} has {:?}", lease.partitions)
            })?;
        }
        self.leases.insert(who, Lease { partitions, until });
        Ok(())
    }

    /// A member gives up its partitions.
    pub fn release(&mut self, who: (&'static str, u32)) {
        self.leases.remove(&who);
    }

    /// Records that a coordinator has reported to a member that it is no longer in the group. The member's lease must
    /// have ended.
    pub fn lose(&mut self, who: (&'static str, u32), now: u64) -> Checked {
        let until = self.leases.remove(&who).map_or(0, |lease| lease.until);
        check(NAME, until <= now, || {
            format!("{who:?} is removed, but its session lasts until {until}")
        })
    }
}
