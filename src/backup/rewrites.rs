//! Plans rewrites: background uploads that save offsets again, and replace their old backup runs. `KEEP` is the
//! backup's retention time. A run's *level* counts how often its records have been merged.
//!
//! | reason | what is uploaded |
//! |---|---|
//! | an object is damaged, and can't be repaired in place | its runs |
//! | an object is older than `KEEP`, and has records that the restore point no longer needs | the runs still needed |
//! | eight small runs of one level follow each other | one run of the next level |
//! | compaction has shrunk a log to half the size of its saved runs | the whole partition |
//! | a compacted partition has a run that is older than `KEEP` | the whole partition |
//! | compaction may have removed a tombstone that was not saved | the whole partition |

use crate::generated::{PartitionAddress, Rewrite, UploadTask};
use crate::manifest::{ObjectId, Run};
use crate::restore_point::{RestorePoint, SavedPartition};
use cluster::catalog::Topic;
use rand::seq::SliceRandom;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::PartitionId;

const MERGED_RUNS: usize = 8;
/// Backup runs of at least this size are not merged with their neighbours.
const LARGE_RUN_BYTES: u64 = 1 << 20;
/// Stop adding backup runs to a merge once they total this size, because the merged run is held in memory.
const MERGE_BYTES: u64 = MERGED_RUNS as u64 * LARGE_RUN_BYTES;
/// One call of `plan` selects at most about this many backup runs to upload again. This limits the size of the upload
/// requests.
const PLAN_RUNS: usize = 200_000;

/// Plans rewrites: spans of offsets that are already in the backup, and should be uploaded again. The spans do not
/// overlap. `old_ms` is the backup's current time minus its retention, and uploads from before that time count as old.
pub(crate) fn plan<'t>(
    point: &RestorePoint,
    topics: impl Iterator<Item = &'t Arc<Topic>>,
    damaged: &BTreeSet<ObjectId>,
    overtaken: &BTreeSet<PartitionId>,
    old_ms: i64,
) -> Vec<Rewrite> {
    let shrinkable = shrinkable(point, old_ms);
    let unsaved = SavedPartition::default();
    let mut planned = Vec::new();
    for topic in topics.filter(|topic| point.has_topic(topic)) {
        let compacts = topic.cleanup.policy.compacts();
        for partition in PartitionAddress::all_of(topic) {
            let saved = point.partitions.get(&partition.id()).unwrap_or(&unsaved);
            // The log of a partition that was given up must not replace the saved records.
            if saved.start < topic.gaps.first_offset(partition.index) {
                continue;
            }
            let is_old = saved.runs.iter().any(|run| run.uploaded_ms < old_ms);
            let mut rewrites = rewrites_of(saved, &shrinkable, damaged);
            if overtaken.contains(&partition.id()) || (compacts && is_old) {
                rewrites = vec![whole_below(u64::MAX)];
            } else if compacts && rewrites.is_empty() && !saved.runs.is_empty() {
                rewrites = vec![whole_below(saved.bytes() / 2)];
            }
            planned.extend(rewrites.into_iter().map(|rewrite| Rewrite {
                task: UploadTask::new(topic, partition, Some(saved)),
                // In a compacted topic, the merged backup run inherits the upload time of the runs that it replaces.
                // The run may contain records that compaction has removed from the log. Such records leave the bucket
                // only once their run is old enough, so merging must not reset the run's age.
                keeps_age: compacts,
                ..rewrite
            }));
        }
    }
    // The list of planned re-uploads is cut to a maximum size below. Shuffle it first, so that re-uploads that always
    // fail can't fill it every time and starve the others.
    planned.shuffle(&mut rand::rng());
    let mut runs = 0;
    planned.retain(|rewrite| {
        let has_capacity = runs < PLAN_RUNS;
        runs += rewrite.runs.len();
        has_capacity
    });
    planned
}

fn whole_below(bytes: u64) -> Rewrite {
    Rewrite {
        whole_below: Some(bytes),
        ..Rewrite::default()
    }
}

/// The backup's objects that were uploaded before the time `old_ms`, and contain deleted or replaced records.
fn shrinkable(point: &RestorePoint, old_ms: i64) -> BTreeSet<ObjectId> {
    let mut unneeded: BTreeMap<ObjectId, u64> = BTreeMap::new();
    for partition in point.partitions.values() {
        for run in partition.runs.iter().filter(|run| run.uploaded_ms < old_ms) {
            let bytes = unneeded.entry(run.object).or_insert(run.object_bytes);
            if run.from >= partition.start {
                *bytes = bytes.saturating_sub(run.bytes);
            }
        }
    }
    unneeded.retain(|_, bytes| *bytes > 0);
    unneeded.into_keys().collect()
}

/// Selects the backup runs of one partition to upload again: adjacent small runs to merge, and runs in `shrinkable` or
/// `damaged` objects. The caller fills in each rewrite's `task`.
fn rewrites_of(saved: &SavedPartition, shrinkable: &BTreeSet<ObjectId>, damaged: &BTreeSet<ObjectId>) -> Vec<Rewrite> {
    let is_mergeable = |run: &Run| run.bytes < LARGE_RUN_BYTES && !damaged.contains(&run.object);
    let is_obsolete = |run: &Run| shrinkable.contains(&run.object) || damaged.contains(&run.object);
    let mut bytes = 0;
    let groups = saved.runs.chunk_by(|one, next| {
        bytes += one.bytes;
        let follows = one.to == next.from && one.level == next.level;
        let joins = follows && is_mergeable(one) && is_mergeable(next) && bytes < MERGE_BYTES;
        if !joins {
            bytes = 0;
        }
        joins
    });
    let due = groups.filter(|runs| runs.len() >= MERGED_RUNS || runs.iter().any(is_obsolete));
    due.map(|runs| Rewrite {
        runs: runs.to_vec(),
        level: runs[0].level + u32::from(runs.len() >= MERGED_RUNS),
        ..Rewrite::default()
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partition(levels: &[u32]) -> SavedPartition {
        let runs = (0..).zip(levels).map(|(from, level)| Run {
            from,
            to: from + 1,
            level: *level,
            object: ObjectId {
                number: from as u64,
                random: 0,
            },
            bytes: 10,
            object_bytes: 10,
            ..Run::default()
        });
        SavedPartition {
            runs: runs.collect(),
            ..SavedPartition::default()
        }
    }

    fn planned(saved: &SavedPartition, damaged: &[ObjectId]) -> Vec<(i64, i64, u32)> {
        let rewrites = rewrites_of(saved, &BTreeSet::new(), &damaged.iter().copied().collect());
        rewrites
            .iter()
            .map(|rewrite| (rewrite.runs[0].from, rewrite.runs.last().unwrap().to, rewrite.level))
            .collect()
    }

    #[test]
    fn eight_small_runs_of_one_level_are_merged() {
        let mut saved = partition(&[1, 0, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(planned(&saved, &[]), [(1, 9, 1)]);
        assert_eq!(planned(&saved, &[saved.runs[4].object]), [(4, 5, 0)]);
        saved.runs[1].bytes = LARGE_RUN_BYTES;
        assert_eq!(planned(&saved, &[]), []);
        assert_eq!(planned(&saved, &[saved.runs[0].object]), [(0, 1, 1)]);
    }

    #[test]
    fn an_old_object_with_unneeded_records_is_rewritten() {
        let mut saved = partition(&[0, 0]);
        saved.runs[1].object_bytes = 20;
        let shared = saved.runs[1].object;
        let mut point = RestorePoint::default();
        point.partitions.insert(Default::default(), saved);
        assert_eq!(shrinkable(&point, 0), [].into());
        assert_eq!(shrinkable(&point, 1), [shared].into());
    }
}
