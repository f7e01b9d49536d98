//! The start and the end of a partition are linearizable: ListOffsets names at least what any client was shown or
//! acknowledged before. No offset between them is out of range.
//!
//! The offsets in a fetch response are no claim about the present. They never go back within a leader epoch, nor from one
//! epoch to a later one.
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
    /// By partition and epoch: the largest high watermark and log start shown.
    shown: BTreeMap<(u32, i32), (i64, i64)>,
    /// The largest offsets that ListOffsets has named.
    listed: BTreeMap<(u32, Bound), i64>,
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
        let acknowledged = (self.acknowledged(partition), self.starts(partition)[0]);
        let known = self.before(partition).into_values().chain([acknowledged]);
        let known = known.map(|(end, start)| if bound == Bound::End { end } else { start });
        known.fold(self.listed.get(&(partition, bound)).copied().unwrap_or(0), i64::max)
    }

    /// ListOffsets has named an offset.
    pub fn list(&mut self, partition: u32, bound: Bound, least: i64, offset: i64) -> Checked {
        let listed = self.listed.entry((partition, bound)).or_default();
        *listed = offset.max(*listed);
        let [_, requested] = self.starts(partition);
        check(
            NAME,
            offset >= least && (bound == Bound::End || offset <= requested),
            || format!("partition {partition}: {bound:?} is listed as {offset}, after {least} was known"),
        )
    }

    /// A fetch at or below the reader's position is out of range.
    pub fn out_of_range(&self, partition: u32, offset: i64) -> Checked {
        let [_, requested] = self.starts(partition);
        check(NAME, offset < requested, || {
            format!("partition {partition}: {offset} is out of range, but was never deleted")
        })
    }

    /// What a look must find that begins now: by epoch.
    pub fn before(&self, partition: u32) -> BTreeMap<i32, (i64, i64)> {
        let shown = self.shown.range((partition, i32::MIN)..=(partition, i32::MAX));
        shown.map(|((_, epoch), offsets)| (*epoch, *offsets)).collect()
    }

    /// A look that began when `before` was shown found these.
    pub fn show(
        &mut self,
        partition: u32,
        before: &BTreeMap<i32, (i64, i64)>,
        epoch: i32,
        high_watermark: i64,
        log_start: i64,
    ) -> Checked {
        check(NAME, log_start <= high_watermark, || {
            format!("partition {partition}: log start {log_start} above high watermark {high_watermark}")
        })?;
        let requested = self.requested.get(&partition).copied().unwrap_or(0);
        check(NAME, log_start <= requested, || {
            format!("partition {partition}: log start {log_start} above requested log start {requested}")
        })?;
        for (was, (high, start)) in before.range(..=epoch) {
            check(NAME, high_watermark >= *high && log_start >= *start, || {
                format!(
                    "partition {partition}: {log_start}..{high_watermark} in epoch {epoch}, after {start}..{high} in epoch {was}"
                )
            })?;
        }
        let shown = self.shown.entry((partition, epoch)).or_default();
        *shown = (shown.0.max(high_watermark), shown.1.max(log_start));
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
