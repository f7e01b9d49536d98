//! A partition whose records were given up continues behind a gap in its offsets, so that it never reuses one.
//!
//! Nobody knows where the lost log ended, so the new log begins at the next multiple of [`Gaps::STEP`]. The gap is not
//! stored: it lies before the log start. But unlike deleted records, it counts for nothing, and a position in it or
//! before it means the end of the gap.

use crate::error::CatalogError;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The store version from which giving up a range leaves gaps.
pub const GAPS_VERSION: u32 = 4;

/// The gaps of one topic. It has at most one entry for each partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gaps {
    /// Where each partition with a gap begins, as a multiple of [`Self::STEP`].
    steps: BTreeMap<u32, u32>,
    /// The largest such multiple in the topic from which this one was restored.
    inherited: u32,
    /// The next unallocated producer id when the last gap was made.
    producers: i64,
}

impl Gaps {
    /// A partition needs three years for this many records at a million a second. Migrated offsets are lower too.
    pub const STEP: i64 = 100_000_000_000_000;
    /// Offsets stay below 2⁵³, which JavaScript's numbers hold exactly.
    const MAX_STEPS: u32 = 89;

    /// The gaps of a topic that is restored from one with so many [steps](Self::steps). It has none of its own, because
    /// its records may be those from before a gap.
    pub fn inherited(steps: u32) -> Self {
        Self {
            inherited: steps,
            ..Self::default()
        }
    }

    /// The largest multiple of [`Self::STEP`] that an offset of the topic may have reached.
    pub fn steps(&self) -> u32 {
        self.steps.values().copied().fold(self.inherited, u32::max)
    }

    /// The offset behind the partition's last gap, or 0 if it has none.
    pub fn first_offset(&self, index: u32) -> i64 {
        self.steps.get(&index).map_or(0, |steps| i64::from(*steps) * Self::STEP)
    }

    /// Whether the producer may have written to the partition's lost log, and continues its sequence from there.
    pub fn may_resume(&self, index: u32, producer: i64) -> bool {
        producer < self.producers && self.steps.contains_key(&index)
    }

    /// Moves a partition behind a new gap. `producers` is the next unallocated producer id.
    pub(crate) fn add(&mut self, index: u32, producers: i64) -> Result<(), CatalogError> {
        let steps = self.steps.get(&index).copied().unwrap_or(self.inherited) + 1;
        if steps > Self::MAX_STEPS {
            let why = format!("a partition can be given up {} times: drop its topic", Self::MAX_STEPS);
            return Err(CatalogError::InvalidValue(why));
        }
        self.steps.insert(index, steps);
        self.producers = producers;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_gap_ends_beyond_all_earlier_offsets_and_below_2_to_the_53() {
        let mut gaps = Gaps::default();
        gaps.add(1, 7).unwrap();
        assert_eq!([0, 1].map(|index| gaps.first_offset(index)), [0, Gaps::STEP]);
        let mut restored = Gaps::inherited(gaps.steps());
        assert_eq!(restored.first_offset(1), 0);
        restored.add(1, 7).unwrap();
        assert_eq!(restored.first_offset(1), 2 * Gaps::STEP);
        while restored.add(1, 7).is_ok() {}
        assert!(restored.first_offset(1) + Gaps::STEP < 1 << 53);
    }
}
