//! Inspects a backup's bucket without a running node.

use crate::ObjectStorage;
use crate::bucket::Bucket;
use crate::error::Result;
use crate::history::{History, datetime};
use cluster::catalog::Topic;
use metrics::BackupMetrics;
use std::ops::Range;
use std::sync::Arc;
use storage::ids::PartitionId;

/// The offsets of one partition whose records are saved in a backup.
#[derive(Clone, Debug)]
pub struct SavedOffsets {
    /// The time of the restore point, in TessariQL's format for dates and times.
    pub point: String,
    /// The saved offsets, in ascending order.
    pub offsets: Vec<Range<i64>>,
}

/// Finds which of the `wanted` offsets of partition `index` are saved in the newest restore point. Their batches are
/// read and verified.
///
/// # Errors
/// The bucket has no backup or can't be read, or an object with these offsets is damaged.
pub async fn find_saved(
    storage: Arc<dyn ObjectStorage>,
    topic: &Topic,
    index: u32,
    wanted: Range<i64>,
) -> Result<SavedOffsets> {
    let bucket = Bucket::new(storage, BackupMetrics::default());
    let point = History::read(&bucket).await?.newest.point;
    let mut offsets: Vec<Range<i64>> = Vec::new();
    if point.has_topic(topic)
        && let Some(saved) = point.partitions.get(&PartitionId { topic: topic.id, index })
    {
        for run in saved
            .runs
            .iter()
            .filter(|run| run.from < wanted.end && wanted.start < run.to)
        {
            for batch in run.read(&bucket).await? {
                let found =
                    batch.base_offset.0.max(run.from).max(wanted.start)..wanted.end.min(batch.last_offset.0 + 1);
                match offsets.last_mut() {
                    _ if found.is_empty() || batch.rest.is_empty() => {}
                    Some(last) if last.end == found.start => last.end = found.end,
                    _ => offsets.push(found),
                }
            }
        }
    }
    Ok(SavedOffsets {
        point: datetime(point.header.time_ms),
        offsets,
    })
}
