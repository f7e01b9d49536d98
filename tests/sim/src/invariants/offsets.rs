//! An offset that is read twice, anywhere, gives the same bytes. Leader epochs never fall from one batch to the next.

use super::{Checked, check};
use std::collections::BTreeMap;

const NAME: &str = "offsets";

#[derive(Default)]
pub struct Offsets {
    /// What the batch that begins at an offset comes to.
    batches: BTreeMap<(u32, i64), u64>,
    /// The leader epoch of each batch.
    epochs: BTreeMap<(u32, i64), i32>,
}

impl Offsets {
    /// A batch has a leader epoch.
    pub fn stamp(&mut self, partition: u32, base: i64, epoch: i32) -> Checked {
        self.epochs.insert((partition, base), epoch);
        let before = self.epochs.range((partition, 0)..(partition, base)).next_back();
        check(NAME, before.is_none_or(|(_, before)| *before <= epoch), || {
            format!("partition {partition}: the batch at {base} has epoch {epoch}, after {before:?}")
        })
    }

    /// A batch was read.
    pub fn read(&mut self, partition: u32, base: i64, sum: u64) -> Checked {
        let known = *self.batches.entry((partition, base)).or_insert(sum);
        check(NAME, known == sum, || {
            format!("partition {partition}: the batch at {base} differs between two reads")
        })
    }
}
