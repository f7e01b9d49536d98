//! A restored point has all that was acknowledged before it, in the same bytes, and nothing that was deleted before it.
//! Its positions are older than its records.

use super::{Checked, Invariants, check, compaction};
use broker::Position;
use partition_log::{PartitionLog, UNKNOWN_TIME};
use std::hash::{DefaultHasher, Hasher};
use std::ops::Range;
use storage::ids::TopicId;

pub const NAME: &str = "restores";
/// Name of the invariant that no archiver confirms a manifest beside the chain.
pub const FENCE: &str = "fence";

/// What was acknowledged before a point was requested.
#[derive(Clone, Debug, Default)]
pub struct Acknowledged {
    /// The start and the end of each partition.
    pub offsets: Vec<Range<i64>>,
    /// The offset of each group.
    pub positions: Vec<i64>,
    pub table_end: i64,
}

/// A point that was restored.
pub struct Restored {
    pub before: Acknowledged,
    pub topic: TopicId,
    pub table: TopicId,
    /// The position of each group in the restored topic.
    pub positions: Vec<Option<Position>>,
}

impl Restored {
    /// Checks a copy of a partition. `original`: the node's copy of the saved partition, if it has one.
    pub fn partition(
        &self,
        invariants: &mut Invariants,
        index: u32,
        log: Option<&PartitionLog>,
        original: Option<&PartitionLog>,
    ) -> Checked {
        let (start, end) = log.map(PartitionLog::bounds).unwrap_or_default();
        let before = &self.before.offsets[index as usize];
        let [_, requested] = invariants.watermarks.starts(index);
        check(
            NAME,
            (before.start..=requested).contains(&start.0) && end.0 >= before.end,
            || format!("partition {index} is restored with {start}..{end}, but had {before:?}"),
        )?;
        let groups = self.positions.iter().zip(&self.before.positions);
        for (position, before) in groups.skip(index as usize).step_by(self.before.offsets.len()) {
            let offset = position.as_ref().map_or(0, |position| position.offset);
            let written = position.as_ref().map_or(Ok(0), |position| position.metadata.parse());
            check(
                NAME,
                offset >= end.0.min(*before) && written.is_ok_and(|written: i64| written <= end.0),
                || format!("partition {index} is restored up to {end} with {position:?}; the group was at {before}"),
            )?;
        }
        let Some(log) = log else { return Ok(()) };
        let mut at = start;
        while at < end {
            let batch = log
                .read(at, 1)
                .ok()
                .and_then(|slice| slice.load().ok())
                .unwrap_or_default();
            let Some(header) = record::BatchHeader::parse(&batch)
                .ok()
                .filter(|header| header.base_offset <= at)
            else {
                return check(NAME, false, || {
                    format!("the restored partition {index} lacks offset {at}")
                });
            };
            let mut hasher = DefaultHasher::new();
            hasher.write(&batch);
            invariants.offsets.read(index, header.base_offset.0, hasher.finish())?;
            let times = [Some(log), original].map(|log| log.and_then(|log| log.append_ms(at)).unwrap_or(UNKNOWN_TIME));
            check(NAME, times[0] == times[1] || times.contains(&UNKNOWN_TIME), || {
                format!("offset {at} of partition {index} has the append times {times:?}")
            })?;
            at = header.base_offset + header.offset_count();
        }
        Ok(())
    }

    /// Checks a copy of the compacted topic.
    pub fn table(&self, log: Option<&PartitionLog>, node: u128) -> Checked {
        let end = log.map_or(0, |log| log.log_end().0);
        check(NAME, end >= self.before.table_end, || {
            format!("the table is restored up to {end}, but had {}", self.before.table_end)
        })?;
        log.map_or(Ok(()), |log| compaction::copy(log, None, node))
    }
}
