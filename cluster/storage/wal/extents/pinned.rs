//! Finds the extents that keep sparse WAL files from being deleted. A file is sparse if only a small part of it is
//! still needed. Once the partitions have copied these extents into their own segments, the files can be deleted.

use super::Extents;
use crate::ids::PartitionId;
use std::collections::BTreeMap;

/// Limits the disk reads of one call of `Extents::pinned`, which reads the extent list of each file that it examines.
const LISTS_PER_CALL: usize = 256;

/// Summarises the extents that one partition has in sparse WAL files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pinned {
    /// The highest offset that the partition has in a sparse file. Once the partition has copied its extents up to this
    /// offset, it no longer needs these files.
    pub last_offset: i64,
    /// Roughly how many bytes of WAL files the partition keeps from being deleted. Each file's length is divided among
    /// its partitions in proportion to the size of their extents in it.
    pub bytes: u64,
}

impl Extents {
    /// Returns the partitions whose extents keep sparse WAL files from being deleted. Each call examines only some of
    /// these files, and the next call continues with others.
    ///
    /// `first_needed` returns the offset below which a partition needs no extents. This function blocks.
    pub fn pinned(&self, first_needed: &dyn Fn(PartitionId) -> i64) -> BTreeMap<PartitionId, Pinned> {
        let files = {
            let state = &mut *self.state.lock();
            let sparse = state.sparse.range(state.next_sparse..).take(LISTS_PER_CALL);
            let files: Vec<_> = sparse.map(|(seq, len)| (*seq, *len)).collect();
            state.next_sparse = files.get(LISTS_PER_CALL - 1).map_or(0, |(seq, _)| seq + 1);
            files
        };
        let mut pinned: BTreeMap<PartitionId, Pinned> = BTreeMap::new();
        for (seq, len) in files {
            // Skip a file whose extent list is damaged. The scrubber reports that damage.
            let mut claims = self.claims(seq).unwrap_or_default();
            claims.retain(|claim| claim.last_offset >= first_needed(claim.partition));
            let needed: u64 = claims.iter().map(|claim| u64::from(claim.len)).sum();
            for claim in claims {
                let pinned = pinned.entry(claim.partition).or_default();
                pinned.last_offset = pinned.last_offset.max(claim.last_offset);
                pinned.bytes += len * u64::from(claim.len) / needed.max(1);
            }
        }
        pinned
    }
}
