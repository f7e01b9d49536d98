//! Counts the records at a range of offsets. Compaction leaves offsets without records, so their numbers can differ.

use crate::reads::local::storage;
use crate::{AccessError, Queries, StoredBatch};
use cluster::catalog::Topic;
use partition_log::Offset;
use record::{BatchDecodeError, BatchHeader, BatchLimits, RecordReader};
use std::ops::Range;
use std::sync::Arc;
use storage::ids::PartitionId;

/// How many bytes of batches are read at a time.
const READ_BYTES: usize = 1 << 20;

impl Queries {
    /// Whether compaction may have removed records of the partition. Gaps outlast the policy that has caused them.
    pub fn may_have_gaps(&self, topic: &Topic, index: u32) -> bool {
        self.gaps_end(topic, index) > Offset(0)
    }

    /// The offset from which each offset has a record.
    fn gaps_end(&self, topic: &Topic, index: u32) -> Offset {
        if topic.cleanup.policy.compacts() {
            return Offset::MAX;
        }
        let log = self.local.logs.get(PartitionId { topic: topic.id, index });
        let gaps = log.map(|log| log.log_start()..log.compacted_end());
        gaps.filter(|gaps| !gaps.is_empty()).map_or(Offset(0), |gaps| gaps.end)
    }

    /// The number of records at `offsets`, which must lie within the log. Reads only the batches that may have gaps.
    pub async fn count_records(
        &self,
        topic: &Arc<Topic>,
        index: u32,
        offsets: Range<Offset>,
    ) -> Result<i64, AccessError> {
        let dense_start = self.gaps_end(topic, index).min(offsets.end).max(offsets.start);
        let mut count = (offsets.end - dense_start).max(0);
        let mut at = offsets.start;
        while at < dense_start {
            let run = self.read_batches(topic, index, at, READ_BYTES).await?;
            if run.batches.is_empty() {
                break;
            }
            let wanted = at.max(run.from)..dense_start;
            let counted = storage::threads::blocking(move || count_in(&run.batches, wanted)).await;
            let counted = counted.map_err(|why| storage(at, why))?;
            let (found, end) = counted.map_err(|why| storage(at, why))?;
            count += found;
            at = end;
        }
        Ok(count)
    }
}

/// Counts the records of `batches` at the offsets `wanted`. Also returns the offset after the last batch.
fn count_in(batches: &[StoredBatch], wanted: Range<Offset>) -> Result<(i64, Offset), BatchDecodeError> {
    let mut count = 0;
    let mut end = wanted.start + 1;
    for batch in batches {
        let header = BatchHeader::parse(&batch.bytes)?;
        let batch_end = header.base_offset + header.offset_count();
        end = end.max(batch_end);
        if wanted.start <= header.base_offset && batch_end <= wanted.end {
            count += i64::from(header.record_count);
        } else if header.base_offset < wanted.end {
            let mut records = RecordReader::new(&batch.bytes, BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES)?;
            while let Some(record) = records.next_head()? {
                count += i64::from(wanted.contains(&record.offset));
            }
        }
    }
    Ok((count, end))
}
