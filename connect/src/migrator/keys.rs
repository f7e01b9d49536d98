//! Compares the last value of each key in two copies of a compacted partition, in bounded memory.

use super::compare::Fingerprint;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The side of the comparison that a record comes from.
#[derive(Clone, Copy)]
pub(super) enum Side {
    Kafka,
    Store,
}

/// Stands in for the offset of a key's last value, if the key is missing or deleted.
const NO_VALUE: i64 = -1;

/// The last value of each key in both copies of a compacted partition. To bound memory, the table covers only the keys
/// whose hashes lie in one interval. If it grows beyond `max_keys`, the interval shrinks, and the dropped keys are
/// compared in a later pass.
pub(super) struct KeyTable {
    hashes: RangeInclusive<u64>,
    max_keys: usize,
    /// Maps a key's hash to the offset of the key's last value on each side: `[in Kafka, in the store]`.
    values: BTreeMap<u64, [i64; 2]>,
}

impl KeyTable {
    /// A table that tracks at most `max_keys` keys, among those whose hash is at least `first`.
    pub fn new(first: u64, max_keys: usize) -> Self {
        Self {
            hashes: first..=u64::MAX,
            max_keys,
            values: BTreeMap::new(),
        }
    }

    /// Adds the next record of one side. A tombstone clears the key's value on that side.
    pub fn add(&mut self, side: Side, record: &Fingerprint) {
        let Some(key) = record.key.filter(|key| self.hashes.contains(key)) else {
            return;
        };
        let offset = if record.value.is_some() {
            record.offset
        } else {
            NO_VALUE
        };
        self.values.entry(key).or_insert([NO_VALUE; 2])[side as usize] = offset;
        if self.values.len() > self.max_keys
            && let Some((highest, _)) = self.values.pop_last()
        {
            self.hashes = *self.hashes.start()..=highest - 1;
        }
    }

    /// Removes the key of `record` from the comparison between Kafka and the store. Called for records that were
    /// written after clients switched to the store (the cut-over).
    pub fn forget(&mut self, record: &Fingerprint) {
        if let Some(key) = record.key {
            self.values.remove(&key);
        }
    }

    /// Yields a pair of offsets for each key whose last record differs between Kafka and the store: the offset in
    /// Kafka, then the one in the store. An offset is `None` if that side has no value for the key.
    pub fn differences(&self) -> impl Iterator<Item = [Option<i64>; 2]> {
        let different = self.values.values().filter(|[kafka, store]| kafka != store);
        different.map(|offsets| offsets.map(|offset| (offset != NO_VALUE).then_some(offset)))
    }

    /// The key hash at which the next pass starts. `None` if this pass has covered all remaining keys.
    pub fn next_pass(&self) -> Option<u64> {
        self.hashes.end().checked_add(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_table_finds_each_lost_tombstone_in_some_pass() {
        let record = |offset: i64, value| Fingerprint {
            offset,
            key: Some(offset.unsigned_abs() * 37 % 100),
            value,
            ..Fingerprint::default()
        };
        let mut next = Some(0);
        let mut found = Vec::new();
        while let Some(first) = next {
            let mut table = KeyTable::new(first, 8);
            for offset in 0..100 {
                table.add(Side::Kafka, &record(offset, Some(1)));
                table.add(Side::Store, &record(offset, Some(1)));
                assert!(table.values.len() <= 8);
            }
            for offset in 100..150 {
                table.add(Side::Kafka, &record(offset, None));
            }
            found.extend(table.differences());
            next = table.next_pass();
        }
        found.sort();
        assert_eq!(found, Vec::from_iter((0..50).map(|offset| [None, Some(offset)])));
    }
}
