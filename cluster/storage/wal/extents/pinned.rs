//! Finds the extents that keep unwanted WAL files from being deleted. A file is unwanted if only a small part of it is
//! still needed, or if it is among the oldest on a node with too many files. Once the partitions have copied these
//! extents into their own segments, the files can be deleted.

use super::Extents;
use crate::ids::PartitionId;
use std::collections::BTreeMap;

/// If more segment files than this are kept for their extents, the oldest files should be emptied by copying their
/// batches out. With segments of 16 MiB, this many files hold 512 GiB.
const MAX_FILES: usize = 32_768;

/// Limits the disk reads of one call of `Extents::pinned`, which reads the extent list of each WAL file that it
/// examines. The limit applies separately to two kinds of file: those that are mostly holes, and the oldest ones if
/// there are more than `MAX_FILES`.
const LISTS_PER_CALL: usize = 256;

/// Summarises the extents that one partition has in WAL files that should be deleted. A file should be deleted if most
/// of it is no longer needed, or if the node has too many files. Once the partition has copied its extents into
/// its own segments, it no longer needs these files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pinned {
    /// The highest offset that the partition has in a WAL file that should be deleted. Once the partition has copied
    /// its extents up to this offset, it no longer needs these files.
    pub last_offset: i64,
    /// Roughly how many bytes of WAL files the partition keeps from being deleted. Each file's length is divided among
    /// its partitions in proportion to the size of their extents in it. `u64::MAX` if one of the files must be deleted
    /// at any cost, because the node has too many files.
    pub bytes: u64,
}

impl Extents {
    /// Returns the partitions whose extents keep unwanted WAL files from being deleted. A file is unwanted if it is
    /// mostly holes. If the node has more than `MAX_FILES` files, the oldest are unwanted too. Each call examines only
    /// some of the unwanted files, and the next call continues with others.
    ///
    /// `first_needed` returns the offset below which a partition needs no extents. This function blocks.
    pub fn pinned(&self, first_needed: &dyn Fn(PartitionId) -> i64) -> BTreeMap<PartitionId, Pinned> {
        let files: BTreeMap<u64, Option<u64>> = {
            let state = &mut *self.state.lock();
            let sparse: Vec<_> = state.sparse.range(state.next_sparse..).take(LISTS_PER_CALL).collect();
            state.next_sparse = sparse.get(LISTS_PER_CALL - 1).map_or(0, |(seq, _)| *seq + 1);
            let surplus = state
                .moved(0)
                .take(state.files.len().saturating_sub(MAX_FILES).min(LISTS_PER_CALL));
            let sparse = sparse.into_iter().map(|(seq, len)| (*seq, Some(*len)));
            sparse.chain(surplus.map(|seq| (seq, None))).collect()
        };
        let mut pinned: BTreeMap<PartitionId, Pinned> = BTreeMap::new();
        for (seq, len) in files {
            // Skip a file whose extent list is damaged. The scrubber reports that damage.
            let mut claims = self.claims(seq).unwrap_or_default();
            claims.retain(|claim| claim.last_offset >= first_needed(claim.partition));
            let needed: u64 = claims.iter().map(|claim| u64::from(claim.len)).sum();
            for claim in claims {
                let share = len.map_or(u64::MAX, |len| len * u64::from(claim.len) / needed.max(1));
                let pinned = pinned.entry(claim.partition).or_default();
                pinned.last_offset = pinned.last_offset.max(claim.last_offset);
                pinned.bytes = pinned.bytes.saturating_add(share);
            }
        }
        pinned
    }
}
