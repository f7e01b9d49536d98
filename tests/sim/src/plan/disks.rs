//! The disks that members report to the controller. They steer placement, but only [`super::Fault::Full`] makes writes
//! fail.

use super::pick;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// One of this many members may have a tight disk. The others always have room for three replicas, even while one of
/// them is replaced.
const MEMBERS_PER_TIGHT_DISK: usize = 5;

#[derive(Clone, Copy, Debug)]
pub struct ReportedDisk {
    pub size: u64,
    /// The bytes of files that are not records.
    other_bytes: u64,
}

impl ReportedDisk {
    pub const AMPLE: Self = Self {
        size: 1 << 40,
        other_bytes: 0,
    };

    /// The free bytes of the disk with these records.
    pub fn free(self, record_bytes: u64) -> u64 {
        (self.size - self.other_bytes).saturating_sub(record_bytes)
    }
}

/// Unequal disks in two seeds of three. A tight disk is so small and full that the records of a run take it past the
/// limits for balancing and healing.
pub(super) fn draw(seed: u64, nodes: usize) -> Vec<ReportedDisk> {
    let r = &mut StdRng::seed_from_u64(seed ^ 0xd15c);
    if r.random_ratio(1, 3) {
        return Vec::new();
    }
    let tight = r.random_range(0..MEMBERS_PER_TIGHT_DISK);
    let disk = |node| {
        let is_tight = nodes >= MEMBERS_PER_TIGHT_DISK && node % MEMBERS_PER_TIGHT_DISK == tight;
        let size: u64 = if is_tight {
            1 << 20
        } else {
            *pick(r, &[16 << 20, 64 << 20, 256 << 20])
        };
        let percent: u64 = r.random_range(if is_tight { 70..90 } else { 0..50 });
        ReportedDisk {
            size,
            other_bytes: size * percent / 100,
        }
    };
    (0..nodes).map(disk).collect()
}
