//! Under a steady load, nothing keeps growing once the longest period of expiry has passed.

use super::{Checked, check};
use std::collections::{BTreeMap, BTreeSet};

/// Name of the invariant.
pub const NAME: &str = "growth";

/// Sizes vary with the timing of compaction and of the backup, and numbers gain digits.
const TOLERANCE_PERCENT: usize = 10;

/// One measurement: bytes or counts, by name.
#[derive(Default)]
pub struct Sizes(BTreeMap<String, usize>);

impl Sizes {
    pub fn add(&mut self, name: &str, amount: usize) {
        *self.0.entry(name.to_owned()).or_default() += amount;
    }
}

/// Prints the mean of each size in each third of the measurements, and compares the last two. What grows steadily from
/// zero is two thirds larger in the last third.
pub fn levels_off(measurements: &[Sizes]) -> Checked {
    let names = BTreeSet::from_iter(measurements.iter().flat_map(|sizes| sizes.0.keys()));
    let length = measurements.len() / 3;
    let mut growing = Vec::new();
    for name in names {
        let [first, middle, last] = [0, 1, 2].map(|third| {
            let period = measurements[third * length..][..length].iter();
            period.filter_map(|sizes| sizes.0.get(name)).sum::<usize>() / length
        });
        println!("{name:40} {first:>10} {middle:>10} {last:>10}");
        if 100 * last > (100 + TOLERANCE_PERCENT) * middle {
            growing.push(format!("{name} grow from {middle} to {last}"));
        }
    }
    check(NAME, growing.is_empty(), || growing.join("; "))
}
