//! Recognises events that a client repeats, so that the client can't fill the audit log with them.

use parking_lot::Mutex;
use std::collections::HashSet;
use std::hash::{BuildHasher, Hash};

/// Detects repeated events by remembering the hashes of recent ones. When the set reaches `CAPACITY`, it is cleared, so
/// a repeat may occasionally count as new.
#[derive(Debug, Default)]
pub struct RepeatFilter<const CAPACITY: usize = 256>(Mutex<HashSet<u64>>);

impl<const CAPACITY: usize> RepeatFilter<CAPACITY> {
    /// Remembers an event. Returns false if it is a repeat.
    pub fn is_new(&self, event: impl Hash) -> bool {
        let mut seen = self.0.lock();
        let hash = seen.hasher().hash_one(event);
        if seen.len() >= CAPACITY && !seen.contains(&hash) {
            seen.clear();
        }
        seen.insert(hash)
    }

    /// Forgets an event that could not be logged, so that its retry counts as new.
    pub fn forget(&self, event: impl Hash) {
        let mut seen = self.0.lock();
        let hash = seen.hasher().hash_one(event);
        seen.remove(&hash);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_are_recognised_and_a_full_filter_hides_no_new_event() {
        let filter = RepeatFilter::<2>::default();
        assert_eq!(
            ["a", "a", "b", "a", "c", "c"].map(|event| filter.is_new(event)),
            [true, false, true, false, true, false]
        );
        assert_eq!(filter.0.lock().len(), 1);
    }
}
