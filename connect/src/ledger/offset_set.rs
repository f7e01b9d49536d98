//! A set of offsets, and its compact form for the metadata of a commit.
//!
//! The form has two numbers for each range: its distance from the previous range, and its length. Both are in Elias
//! gamma code, so a long range takes a few bytes, and scattered offsets take about as much as a bitmap.

use std::collections::BTreeMap;
use std::ops::Range;

/// Offsets, kept as ranges that neither overlap nor touch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OffsetSet {
    /// The end of each range, by its start.
    ends: BTreeMap<i64, i64>,
}

impl OffsetSet {
    pub fn insert(&mut self, Range { mut start, mut end }: Range<i64>) {
        if start >= end {
            return;
        }
        while let Some((&other_start, &other_end)) = self.ends.range(..=end).next_back()
            && other_end >= start
        {
            self.ends.remove(&other_start);
            start = start.min(other_start);
            end = end.max(other_end);
        }
        self.ends.insert(start, end);
    }

    pub fn contains(&self, offset: i64) -> bool {
        self.next_missing(offset) > offset
    }

    /// The lowest offset from `from` on that is not in the set.
    pub fn next_missing(&self, from: i64) -> i64 {
        let before = self.ends.range(..=from).next_back();
        before.map_or(from, |(_, end)| from.max(*end))
    }

    /// The ranges of the offsets from `from` on, in order.
    pub fn ranges(&self, from: i64) -> impl Iterator<Item = Range<i64>> {
        let ranges = self.ends.iter().map(move |(start, end)| from.max(*start)..*end);
        ranges.filter(|range| !range.is_empty())
    }

    /// Encodes the offsets from `from` on in at most `max_bytes`. Also returns the first offset that did not fit.
    pub fn encode(&self, from: i64, max_bytes: usize) -> (Vec<u8>, Option<i64>) {
        let mut bits = Vec::new();
        let mut previous = from - 1;
        let mut cut = None;
        for range in self.ranges(from) {
            let before = bits.len();
            for number in [range.start.abs_diff(previous), range.end.abs_diff(range.start)] {
                bits.extend(
                    (0..Self::bits(number))
                        .rev()
                        .map(|bit| (u128::from(number) >> bit) as u8 & 1),
                );
            }
            if bits.len() > max_bytes * 8 {
                bits.truncate(before);
                cut = Some(range.start);
                break;
            }
            previous = range.end;
        }
        let byte = |bits: &[u8]| bits.iter().zip((0..8).rev()).map(|(bit, place)| bit << place).sum();
        (bits.chunks(8).map(byte).collect(), cut)
    }

    /// The inverse of [`OffsetSet::encode`]. `None` if the bytes are malformed.
    pub fn decode(from: i64, bytes: &[u8]) -> Option<Self> {
        let mut bits = (bytes.iter()).flat_map(|byte| (0..8).rev().map(move |place| u64::from(byte >> place & 1)));
        let mut number = || {
            let digits = bits.position(|bit| bit == 1).filter(|digits| *digits < 64)?;
            (0..digits).try_fold(1, |number, _| Some(number << 1 | bits.next()?))
        };
        let mut set = Self::default();
        let mut previous = from - 1;
        while let Some(distance) = number() {
            let start = previous.checked_add_unsigned(distance)?;
            previous = start.checked_add_unsigned(number()?)?;
            set.insert(start..previous);
        }
        Some(set)
    }

    /// How many bits a distance or length takes in the encoded form. `number` must be positive.
    pub fn bits(number: u64) -> u32 {
        2 * number.ilog2() + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_encoded_form_has_exactly_the_offsets_before_its_cut(
            ranges in prop::collection::vec((0..300_i64, 0..9_i64), 0..60),
            from in 0..50_i64,
            max_bytes in 0..60_usize,
        ) {
            let mut set = OffsetSet::default();
            ranges.iter().for_each(|(start, length)| set.insert(*start..start + length));
            let (bytes, cut) = set.encode(from, max_bytes);
            prop_assert!(bytes.len() <= max_bytes);
            let decoded = OffsetSet::decode(from, &bytes).unwrap();
            for offset in 0..310 {
                let is_given = ranges.iter().any(|(start, length)| (*start..start + length).contains(&offset));
                prop_assert_eq!(set.contains(offset), is_given);
                prop_assert_eq!(decoded.contains(offset), is_given && (from..cut.unwrap_or(310)).contains(&offset));
            }
        }
    }
}
