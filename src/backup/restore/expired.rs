//! Finds the topics whose retention would undo a restore.

use crate::restore_point::RestorePoint;
use cluster::catalog::Topic;
use storage::ids::PartitionId;

/// Retention deletes whole segments, so it is only exact to the topic's limit divided by this number.
const PRECISION: u64 = 8;

/// Whether retention would at once empty a partition of `topic`, or delete records that have expired since `point`.
///
/// A busy topic always has a few expired records. These do not count while the restore point is recent, because the
/// original topic could have lost them just as well.
pub(super) fn loses_records(point: &RestorePoint, topic: &Topic, now_ms: i64) -> bool {
    let Some(retain_ms) = topic.retain_ms.filter(|_| topic.cleanup.policy.deletes()) else {
        return false;
    };
    let is_recent = now_ms < point.header.clock_ms.saturating_add_unsigned(retain_ms / PRECISION);
    let ids = PartitionId::new(topic.id.0, 0)..=PartitionId::new(topic.id.0, u32::MAX);
    point.partitions.range(ids).any(|(_, saved)| {
        let mut batches = saved.runs.iter().filter_map(|run| run.last);
        let decisive = if is_recent { batches.next_back() } else { batches.next() };
        decisive.is_some_and(|batch| batch.append_ms.saturating_add_unsigned(retain_ms) < now_ms)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generated::{BatchStamp, Run};

    #[test]
    fn a_few_expired_records_count_only_once_the_restore_point_has_aged() {
        let topic = Topic {
            retain_ms: Some(800),
            ..Topic::default()
        };
        let loses = |append_ms: &[i64], now_ms| {
            let mut point = RestorePoint::default();
            point.header.clock_ms = 1000;
            let run = |&append_ms| Run {
                last: Some(BatchStamp {
                    leader_epoch: 0,
                    append_ms,
                }),
                ..Run::default()
            };
            let saved = point.partitions.entry(PartitionId::new(topic.id.0, 0)).or_default();
            saved.runs.extend(append_ms.iter().map(run));
            loses_records(&point, &topic, now_ms)
        };
        assert!(!loses(&[150, 1000], 1099) && loses(&[150, 1000], 1100));
        assert!(!loses(&[900, 1000], 1700) && loses(&[900, 1000], 1701));
        assert!(loses(&[150, 250], 1099) && !loses(&[], 9000));
    }
}
