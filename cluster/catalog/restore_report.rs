//! How the result of a restore differs from the store that was saved.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The maximum number of spans of missing offsets that a restore report lists. Further spans are only counted.
const MAX_LACKS: usize = 10_000;
/// The maximum number of differing declarations and committed offsets that a restore report lists. Further differences
/// are only counted.
const MAX_DIFFERENCES: usize = 1000;

/// Consecutive offsets whose records a restored partition does not have.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LackingOffsets {
    /// The full name of the topic in the backup.
    pub topic: String,
    pub partition: u32,
    /// The first missing offset.
    pub from: i64,
    /// The offset after the last missing offset. `None` if the backup does not know the end of the partition.
    pub to: Option<i64>,
    /// Why the offsets are missing. If adjacent spans of offsets were merged, this is the reason of the first span.
    pub why: String,
}

impl fmt::Display for LackingOffsets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.to {
            Some(to) => write!(f, "the offsets {} to {}", self.from, to - 1)?,
            None => write!(f, "any offsets from {} on", self.from)?,
        }
        write!(
            f,
            " of partition {} of {} are missing: {}",
            self.partition, self.topic, self.why
        )
    }
}

/// How the restored data differs from the data in the backup. The catalog keeps only recent restores, and deletes the
/// report together with its restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreReport {
    /// The missing records, sorted by topic, partition and offset.
    pub lacks: Vec<LackingOffsets>,
    /// One sentence for each declaration or committed offset that was restored differently from how the backup has it.
    pub differences: Vec<String>,
    /// The number of entries that were left out of `lacks` and `differences` because those lists were full.
    pub unlisted: u64,
}

impl RestoreReport {
    /// Creates a report from the two lists. Entries beyond a list's maximum length are logged instead of listed.
    pub fn new(lacks: Vec<LackingOffsets>, differences: Vec<String>) -> Self {
        let mut report = Self {
            lacks,
            differences,
            unlisted: 0,
        };
        report.condense();
        report
    }

    /// Adds the entries of another report. A repeated entry is listed once.
    pub fn add(&mut self, other: Self) {
        self.lacks.extend(other.lacks);
        self.differences.extend(other.differences);
        self.unlisted += other.unlisted;
        self.condense();
    }

    fn condense(&mut self) {
        self.lacks.sort();
        self.lacks.dedup_by(|next, kept| {
            let is_same_partition = next.topic == kept.topic && next.partition == kept.partition;
            match kept.to.zip(next.to) {
                Some((end, next_end)) if is_same_partition && next.from <= end => {
                    kept.to = Some(end.max(next_end));
                    true
                }
                _ => next == kept,
            }
        });
        self.differences.sort();
        self.differences.dedup();
        self.unlisted += truncate(&mut self.lacks, MAX_LACKS) + truncate(&mut self.differences, MAX_DIFFERENCES);
    }
}

/// Logs and removes the entries beyond `limit`, and returns their number.
fn truncate(entries: &mut Vec<impl fmt::Display>, limit: usize) -> u64 {
    let rest = entries.split_off(limit.min(entries.len()));
    for entry in &rest {
        tracing::warn!(%entry, "the report of a restore is full");
    }
    rest.len() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lack(partition: u32, from: i64, to: i64) -> LackingOffsets {
        LackingOffsets {
            topic: "t".to_owned(),
            partition,
            from,
            to: Some(to),
            why: String::new(),
        }
    }

    #[test]
    fn only_adjacent_and_repeated_offsets_of_one_partition_are_merged() {
        let lacks = vec![
            lack(0, 2, 4),
            lack(1, 0, 9),
            lack(0, 0, 2),
            lack(0, 5, 6),
            lack(0, 2, 3),
        ];
        let report = RestoreReport::new(lacks, Vec::new());
        assert_eq!(report.lacks, [lack(0, 0, 4), lack(0, 5, 6), lack(1, 0, 9)]);
    }

    #[test]
    fn entries_beyond_the_limit_are_counted() {
        let lacks = (0..MAX_LACKS as u32 + 2).map(|partition| lack(partition, 0, 1));
        let report = RestoreReport::new(lacks.collect(), Vec::new());
        assert_eq!((report.lacks.len(), report.unlisted), (MAX_LACKS, 2));
    }
}
