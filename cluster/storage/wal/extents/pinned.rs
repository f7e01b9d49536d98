//! Finds the extents that keep files alive which had better go: those that are mostly holes, and the oldest of too many.
//! Their partitions can copy the batches into their own segments.

use super::Extents;
use crate::ids::PartitionId;
use std::collections::BTreeMap;

/// Beyond this number of files, the oldest are given up. With segments of 16 MiB, they hold 512 GiB.
const MAX_FILES: usize = 32_768;

/// Lists that one call reads, of each of the two kinds.
const LISTS_PER_CALL: usize = 256;

/// The files that a partition keeps alive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pinned {
    /// The last offset that it has in them.
    pub last_offset: i64,
    /// Its share of their lengths. `u64::MAX` if they must go at any price.
    pub bytes: u64,
}

impl Extents {
    /// Looks at some of these files; the next call looks at others. `first_needed` is as for the sweeper. Blocks.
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
            // The scrubber reports a damaged list.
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
