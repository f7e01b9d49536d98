//! The start and the end of a partition are linearizable: ListOffsets names at least what any client was shown or
//! acknowledged before. No offset between them is out of range.
//!
//! A log begins no later than where a client had it cut off: all records are younger than what the topic keeps,
//! whatever time a node's clock shows.

use super::{Checked, check};
use std::collections::BTreeMap;

const NAME: &str = "watermarks";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bound {
    Start,
    End,
}

#[derive(Default)]
pub struct Watermarks {
    /// The largest offsets that ListOffsets or a fetch has named.
    shown: BTreeMap<(u32, Bound), i64>,
    /// The end of what was acknowledged, by partition.
    acknowledged: BTreeMap<u32, i64>,
    /// Requested log starts.
    requested: BTreeMap<u32, i64>,
    /// Log starts that were acknowledged.
    trimmed: BTreeMap<u32, i64>,
}

impl Watermarks {
    /// The least offset that a query may find if it begins now.
    pub fn least(&self, partition: u32, bound: Bound) -> i64 {
        let acknowledged = match bound {
            Bound::Start => self.starts(partition)[0],
            Bound::End => self.acknowledged(partition),
        };
        acknowledged.max(self.shown.get(&(partition, bound)).copied().unwrap_or(0))
    }

    fn note_shown(&mut self, partition: u32, bound: Bound, offset: i64) {
        let shown = self.shown.entry((partition, bound)).or_default();
        *shown = offset.max(*shown);
    }

    /// ListOffsets has named an offset.
    pub fn list(&mut self, partition: u32, bound: Bound, least: i64, offset: i64) -> Checked {
        self.note_shown(partition, bound, offset);
        let [_, requested] = self.starts(partition);
        check(
            NAME,
            offset >= least && (bound == Bound::End || offset <= requested),
            || format!("partition {partition}: {bound:?} is listed as {offset}, after {least} was known"),
        )
    }

    /// Checks an out-of-range error for a fetch at or below the consumer's fetch position. The offset must have been
    /// deleted.
    pub fn out_of_range(&self, partition: u32, offset: i64) -> Checked {
        let [_, requested] = self.starts(partition);
        check(NAME, offset < requested, || {
            format!("partition {partition}: {offset} is out of range, but was never deleted")
        })
    }

    /// A fetch has named these offsets.
    pub fn show(&mut self, partition: u32, high_watermark: i64, log_start: i64) -> Checked {
        check(NAME, log_start <= high_watermark, || {
            format!("partition {partition}: log start {log_start} above high watermark {high_watermark}")
        })?;
        let requested = self.requested.get(&partition).copied().unwrap_or(0);
        check(NAME, log_start <= requested, || {
            format!("partition {partition}: log start {log_start} above requested log start {requested}")
        })?;
        self.note_shown(partition, Bound::Start, log_start);
        self.note_shown(partition, Bound::End, high_watermark);
        Ok(())
    }

    pub fn acknowledge(&mut self, partition: u32, end: i64) {
        let known = self.acknowledged.entry(partition).or_default();
        *known = end.max(*known);
    }

    /// The end of what was acknowledged.
    pub fn acknowledged(&self, partition: u32) -> i64 {
        self.acknowledged.get(&partition).copied().unwrap_or(0)
    }

    /// The log start that was acknowledged, and the one that was requested.
    pub fn starts(&self, partition: u32) -> [i64; 2] {
        [&self.trimmed, &self.requested].map(|starts| starts.get(&partition).copied().unwrap_or(0))
    }

    /// A client is about to delete what is before `to`.
    pub fn ask(&mut self, partition: u32, to: i64) {
        let known = self.requested.entry(partition).or_default();
        *known = to.max(*known);
    }

    pub fn trim(&mut self, partition: u32, to: i64) {
        let known = self.trimmed.entry(partition).or_default();
        *known = to.max(*known);
    }

    /// What all nodes agree on once everything has healed.
    pub fn end(&self, partition: u32, high_watermark: i64, log_start: i64) -> Checked {
        let end = self.acknowledged(partition);
        check(NAME, high_watermark >= end, || {
            format!("partition {partition}: ends at {high_watermark}, {end} was acknowledged")
        })?;
        let start = self.trimmed.get(&partition).copied().unwrap_or(0);
        check(NAME, log_start >= start, || {
            format!("partition {partition}: begins at {log_start}, {start} was acknowledged")
        })
    }
}
