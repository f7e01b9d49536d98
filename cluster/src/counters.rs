//! Counts events by their kind. The node reads the counts when its metrics are scraped.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use strum::VariantArray;

/// A counter for each variant of the enum `K`.
pub(crate) struct Counters<K>(Vec<(K, AtomicU64)>);

/// The name of each kind of event, with its count.
pub type Counts = Vec<(&'static str, u64)>;

impl<K: VariantArray + Copy> Default for Counters<K> {
    fn default() -> Self {
        Self(K::VARIANTS.iter().map(|kind| (*kind, AtomicU64::new(0))).collect())
    }
}

impl<K: Copy + PartialEq + Into<&'static str>> Counters<K> {
    pub fn count(&self, event: K) {
        if let Some((_, count)) = self.0.iter().find(|(kind, _)| *kind == event) {
            count.fetch_add(1, Relaxed);
        }
    }

    pub fn read(&self) -> Counts {
        self.0
            .iter()
            .map(|(kind, count)| ((*kind).into(), count.load(Relaxed)))
            .collect()
    }
}
