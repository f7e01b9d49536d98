//! A topic that is restored from a restore point has the same bytes for all records that were acknowledged before that
//! restore point, and no record that was deleted before it. The restored committed offsets are older than the restored
//! records.

use super::{Checked, Invariants, check, compaction};
use crate::workload::sequence::value;
use broker::CommittedOffset;
use cluster::catalog::{LackingOffsets, Topic};
use partition_log::{PartitionLog, UNKNOWN_TIME};
use record::{RecordReader, split_batches};
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hasher};
use std::ops::Range;
use std::sync::Arc;

pub const NAME: &str = "restores";
/// Name of the invariant that no backup leader confirms a manifest beside the chain.
pub const FENCE: &str = "fence";
/// Name of the invariant that a dropped topic returns with all that was acknowledged.
pub const DROPS: &str = "drops";

/// A restore point that `BACKUP STORE` has returned.
#[derive(Clone)]
pub struct NotedRestorePoint {
    pub time_ms: i64,
    /// When it was requested and confirmed, in the time of the simulation.
    pub requested: u64,
    pub confirmed: u64,
    pub before: Acknowledged,
}

/// What was acknowledged before a restore point was requested.
#[derive(Clone, Debug, Default)]
pub struct Acknowledged {
    /// The start and the end of each partition.
    pub offsets: Vec<Range<i64>>,
    /// The offset of each group.
    pub committed_offsets: Vec<i64>,
    pub table_end: i64,
}

/// A restore point that was restored.
pub struct Restored {
    pub before: Acknowledged,
    pub topic: Arc<Topic>,
    pub table: Arc<Topic>,
    /// The offsets that the response has named as missing.
    pub lacks: Vec<LackingOffsets>,
    /// The committed offset of each group in the restored topic.
    pub committed_offsets: Vec<Option<CommittedOffset>>,
}

impl Restored {
    /// Checks a replica of a partition. `original`: the node's replica of the saved partition, if it has one.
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
        let is_named = |offset| is_named(&self.lacks, &self.topic.name, index, offset);
        let groups = self.committed_offsets.iter().zip(&self.before.committed_offsets);
        for (committed, before) in groups.skip(index as usize).step_by(self.before.offsets.len()) {
            let offset = committed.as_ref().map_or(0, |committed| committed.offset);
            let written = committed.as_ref().map_or(Ok(0), |committed| committed.metadata.parse());
            check(
                NAME,
                offset >= end.0.min(*before) && written.is_ok_and(|written: i64| (end.0..written).all(is_named)),
                || format!("partition {index} is restored up to {end} with {committed:?}; the group was at {before}"),
            )?;
        }
        let Some(log) = log else { return Ok(()) };
        let mut at = start;
        while at < end {
            if is_named(at.0) {
                at += 1;
                continue;
            }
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

    /// Checks a replica of the compacted topic.
    pub fn table(&self, log: Option<&PartitionLog>, node: u128) -> Checked {
        let end = log.map_or(0, |log| log.log_end().0);
        check(NAME, end >= self.before.table_end, || {
            format!("the table is restored up to {end}, but had {}", self.before.table_end)
        })?;
        // Missing records may have replaced or deleted any key.
        if self.lacks.iter().any(|lack| lack.topic == self.table.full_name()) {
            return Ok(());
        }
        log.map_or(Ok(()), |log| compaction::replica(log, None, node))
    }
}

/// Whether the response of a restore names an offset as missing. `topic`: its short name.
pub fn is_named(lacks: &[LackingOffsets], topic: &str, partition: u32, offset: i64) -> bool {
    lacks.iter().any(|lack| {
        let offsets = lack.from..lack.to.unwrap_or(i64::MAX);
        lack.topic.rsplit('.').next() == Some(topic) && lack.partition == partition && offsets.contains(&offset)
    })
}

/// Checks a replica of a [sequence](crate::workload::sequence). Each record up to `acknowledged` must be present, or be
/// reported as missing in `lacks`.
pub fn sequence(topic: &str, log: Option<&PartitionLog>, acknowledged: i64, lacks: &[LackingOffsets]) -> Checked {
    let (start, end) = log.map(PartitionLog::bounds).unwrap_or_default();
    let found = match log.map(intact_offsets).transpose() {
        Ok(found) => found.unwrap_or_default(),
        Err(error) => {
            return check(NAME, false, || {
                format!("the restored topic {topic} can't be read: {error}")
            });
        }
    };
    let is_lost = |offset: &i64| !found.contains(offset) && !is_named(lacks, topic, 0, *offset);
    let lost = (start.0..acknowledged.max(end.0)).find(is_lost);
    check(NAME, lost.is_none(), || {
        format!("the restored topic {topic} lacks offset {lost:?}, and the response names {lacks:?}")
    })
}

fn intact_offsets(log: &PartitionLog) -> anyhow::Result<BTreeSet<i64>> {
    let mut offsets = BTreeSet::new();
    let mut at = log.log_start();
    while at < log.log_end() {
        let slice = log.read(at, 1 << 20)?;
        for batch in split_batches(slice.load()?) {
            let (_, batch) = batch?;
            let mut records = RecordReader::new(&batch, 1 << 20)?;
            while let Some(record) = records.next()? {
                if record.value == Some(value(record.offset.0).as_bytes()) {
                    offsets.insert(record.offset.0);
                }
            }
        }
        at = slice.next;
    }
    Ok(offsets)
}
