//! A fetch at any member reflects the produces and deletions that were acknowledged before it was sent.
//!
//! The high watermark that comes with a backlog may be outdated, because no consumer takes it for the end. A leader
//! that has not noticed that it was deposed responds from its old state, so its partitions are not checked meanwhile.

use super::{Checked, check};
use std::ops::Range;

const NAME: &str = "fetches";
/// Name of the invariant for fetches that wait.
const WAKEUPS: &str = "wakeups";

/// What a fetch must reflect in one partition.
#[derive(Clone, Copy, Debug)]
pub struct Expected {
    pub partition: u32,
    /// The acknowledged start and end.
    pub start: i64,
    pub end: i64,
}

impl Expected {
    /// A response without an error has brought the consumer from the start of `read` to its end.
    pub fn served(self, read: Range<i64>, high_watermark: i64) -> Checked {
        let Self { partition, start, end } = self;
        check(NAME, read.start >= start, || {
            format!("partition {partition}: {read:?} is served, but all before {start} was deleted")
        })?;
        check(NAME, read.end <= high_watermark, || {
            format!("partition {partition}: {read:?} is served beyond the high watermark {high_watermark}")
        })?;
        check(NAME, read.end < high_watermark || high_watermark >= end, || {
            format!("partition {partition}: a consumer is at the old end {high_watermark}, but {end} was acknowledged")
        })
    }

    /// A response has no records, errors or redirects in any partition.
    pub fn empty(self, from: i64) -> Checked {
        let Self { partition, end, .. } = self;
        check(NAME, from >= end, || {
            format!("partition {partition}: nothing is served from {from}, but {end} was acknowledged")
        })
    }
}

/// A fetch has gone on waiting for `late` milliseconds after its record was acknowledged.
pub fn woken(node: usize, late: u64, most: u64) -> Checked {
    check(WAKEUPS, late <= most, || {
        format!("a fetch at node {node} waits for {late} ms after its record was acknowledged")
    })
}
