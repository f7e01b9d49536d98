//! Finds the extents that keep unwanted WAL files from being deleted. A file is unwanted if it is mostly holes, or if
//! the node has too many files and it is among the oldest. The partitions of these extents can then copy the batches
//! into their own segments, which lets the files go.

use super::Extents;
use crate::ids::PartitionId;
use std::collections::BTreeMap;

/// If more segment files than this are kept for their extents, the oldest files should be emptied by copying their
/// batches out. With segments of 16 MiB, this many files hold 512 GiB.
const MAX_FILES: usize = 32_768;

/// One call of `Extents::pinned` examines at most this many WAL files that are mostly holes, and at most this many of
/// the oldest files beyond `MAX_FILES`. This limits its disk reads, because it reads each file's list of extents.
const LISTS_PER_CALL: usize = 256;

/// Summarises the extents that one partition has in unwanted WAL files. A file is unwanted if it is mostly holes, or if
/// the node has too many files. The partition can free the files by copying its extents into its own segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pinned {
    /// The partition's highest offset in those write-ahead log files that should be deleted.
    pub last_offset: i64,
    /// Roughly how many bytes of WAL files the partition keeps from being deleted. Each file's length is divided among
    /// its partitions in proportion to the size of their extents in it. `u64::MAX` if one of the files must be deleted
    /// at any cost, because the node has too many files.
    pub bytes: u64,
}

impl Extents {
    /// Returns the partitions whose extents keep unwanted files from being deleted. A file is unwanted if it is mostly
    /// holes, or if it is among the oldest and the node has more than `MAX_FILES`. Each call examines only some of
    /// these files, and the next call continues with others.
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
            // A damaged list is skipped here, because the scrubber reports it.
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
