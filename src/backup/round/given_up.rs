//! A partition whose range was given up continues empty, behind a gap in its offsets. The backup may have the only copy
//! of its earlier records, so the partition lags until an operator forces the backup.

use super::Topics;
use crate::error::BackupError;
use crate::generated::{Manifest, PartitionAddress, UploadTask};
use crate::restore_point::SavedPartition;
use std::collections::BTreeMap;
use storage::ids::PartitionId;

/// Removes the tasks of the partitions that have saved records before their gaps, and returns these partitions. If a
/// partition has no such records, or the round `overwrites` them, moves its saved start behind the gap instead.
pub(super) fn exclude(
    tasks: &mut BTreeMap<PartitionId, UploadTask>,
    changes: &mut Manifest,
    topics: &Topics,
    overwrites: bool,
) -> Vec<PartitionAddress> {
    let mut excluded = Vec::new();
    tasks.retain(|id, task| {
        let topic = &topics[&id.topic];
        let start = topic.gaps.first_offset(id.index);
        if task.saved_start >= start {
            return true;
        }
        if task.saved_end > task.saved_start && !overwrites {
            excluded.push(task.partition);
            return false;
        }
        let empty = SavedPartition {
            start,
            ..SavedPartition::default()
        };
        changes.partitions.push(empty.to_update(*id));
        *task = UploadTask::new(topic, task.partition, Some(&empty));
        true
    });
    excluded
}

/// Why a round that has excluded `partition` is incomplete.
pub(super) fn problem(partition: &PartitionAddress, topics: &Topics) -> BackupError {
    BackupError::diverged(format!(
        "partition {} of {} was given up. The backup keeps the lost records of such partitions, and saves only the \
         other partitions",
        partition.index,
        topics[&partition.id().topic].full_name()
    ))
}
