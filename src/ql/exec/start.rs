//! Finds the offsets at which a read begins, or to which a consumer group is reset.

use super::super::ast::{PointInTime, ReadStart};
use super::super::error::ErrorKind;
use broker::{Broker, OffsetQuery, PartitionQuery};
use cluster::catalog::Topic;
use partition_log::Offset;
use std::ops::Range;
use std::sync::Arc;

/// The partitions that a statement addresses: only `partition` if it is given, otherwise all. Fails if that partition
/// does not exist.
pub(super) fn partitions(topic: &Topic, partition: Option<u32>) -> Result<Range<u32>, ErrorKind> {
    let count = topic.partitions.len() as u32;
    match partition {
        None => Ok(0..count),
        Some(index) if index < count => Ok(index..index + 1),
        Some(index) => Err(ErrorKind::NoSuchPartition {
            index,
            topic: topic.name.clone(),
        }),
    }
}

/// The first offset to read in each of these partitions. An offset may lie outside of the stored records.
pub(super) async fn start_offsets(
    broker: &Broker,
    topic: &Arc<Topic>,
    partitions: Range<u32>,
    start: &ReadStart,
) -> Result<Vec<Offset>, ErrorKind> {
    let name = &topic.name;
    let count = topic.partitions.len();
    match start {
        ReadStart::After(position) if partitions.len() == 1 => Ok(vec![position.next_offset()]),
        ReadStart::After(_) => Err(ErrorKind::InvalidPosition(format!(
            "{name} has {count} partitions, each with positions of its own; \
             name one with PARTITION, or give a position \
                 for each: AFTER [..]"
        ))),
        ReadStart::AfterEach(positions) if positions.len() > count => Err(ErrorKind::InvalidPosition(format!(
            "{} positions are given, but {name} has {count} partitions",
            positions.len()
        ))),
        ReadStart::AfterEach(positions) => {
            let position = |index: u32| positions.get(index as usize).copied().unwrap_or_default();
            Ok(partitions.map(|index| position(index).next_offset()).collect())
        }
        ReadStart::Since(time) => {
            let query = OffsetQuery::Since(epoch_ms(broker, *time));
            find_offsets(broker, topic, partitions, query).await
        }
    }
}

/// The offset that `query` finds in each partition. If it finds none, the partition's end.
pub(super) async fn find_offsets(
    broker: &Broker,
    topic: &Arc<Topic>,
    partitions: Range<u32>,
    query: OffsetQuery,
) -> Result<Vec<Offset>, ErrorKind> {
    let queries = partitions.map(|index| PartitionQuery::new(topic, index, query));
    let results = broker.queries.query_offsets(queries.collect()).await;
    let offsets = results.into_iter().map(|result| {
        let result = result?;
        let end = result.offsets.high_watermark;
        Ok::<_, ErrorKind>(result.found.map_or(end, |found| found.offset))
    });
    offsets.collect()
}

/// Converts a time in a statement to milliseconds since the epoch.
pub(super) fn epoch_ms(broker: &Broker, time: PointInTime) -> i64 {
    match time {
        PointInTime::At(instant) => instant.as_millisecond(),
        PointInTime::Ago(duration) => {
            let ago = i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
            broker.now_ms().saturating_sub(ago)
        }
    }
}
