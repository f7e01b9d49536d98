//! Plans which offsets are uploaded again, beside the rounds. A rewrite reads the leader's disk, and replaces runs.
//!
//! | reason | what is uploaded |
//! |---|---|
//! | an object is lost or damaged | its runs |
//! | an object is older than `KEEP`, and has records that the point no longer needs | its other runs |
//! | eight small runs of one level follow each other | one run of the next level |
//! | a compacted log has half the size of its runs, or they are older than `KEEP` | the whole partition |

use crate::manifest::{ObjectId, Run};
use crate::messages::{Rewrite, UploadTask};
use crate::point::{Point, SavedPartition};
use cluster::catalog::CatalogState;
use rand::seq::SliceRandom;
use std::collections::{BTreeMap, BTreeSet};

const MERGED_RUNS: usize = 8;
/// Runs of this size are not merged.
const LARGE_RUN_BYTES: u64 = 1 << 20;
/// A plan has about this many bytes, not counting whole partitions. A failure loses all its work.
const PLAN_BYTES: u64 = 1 << 30;

/// Plans rewrites that do not overlap. `old_ms`: the time `KEEP` ago.
pub(crate) fn plan(
    point: &Point,
    catalog: &CatalogState,
    damaged: &BTreeSet<ObjectId>,
    old_ms: i64,
) -> Vec<UploadTask> {
    let mut obsolete = shrinkable(point, old_ms);
    obsolete.extend(damaged);
    let mut planned = Vec::new();
    for topic in catalog.topics() {
        for task in point.tasks(topic) {
            let Some(saved) = point.partitions.get(&task.partition()) else {
                continue;
            };
            let mut rewrites = rewrites_of(saved, &obsolete);
            if topic.cleanup.policy.compacts() || saved.runs.iter().any(|run| run.has_gaps) {
                // Each would meet a gap, and upload the whole partition.
                rewrites.truncate(1);
            }
            if topic.cleanup.policy.compacts()
                && let Some(first) = saved.runs.first()
            {
                if first.uploaded_ms < old_ms {
                    rewrites = vec![whole_below(u64::MAX)];
                } else if rewrites.is_empty() {
                    rewrites = vec![whole_below(saved.bytes() / 2)];
                }
            }
            planned.extend(rewrites.into_iter().map(|(rewrite, bytes)| {
                (
                    UploadTask {
                        rewrite: Some(rewrite),
                        ..task
                    },
                    bytes,
                )
            }));
        }
    }
    // Tasks that always fail must not keep the others out.
    planned.shuffle(&mut rand::rng());
    let mut total = 0;
    let within_limit = planned.into_iter().take_while(|(_, bytes)| {
        total += bytes;
        total - bytes < PLAN_BYTES
    });
    within_limit.map(|(task, _)| task).collect()
}

fn whole_below(bytes: u64) -> (Rewrite, u64) {
    let whole_below = Some(bytes);
    (
        Rewrite {
            whole_below,
            ..Rewrite::default()
        },
        0,
    )
}

/// The old objects that have deleted or replaced records.
fn shrinkable(point: &Point, old_ms: i64) -> BTreeSet<ObjectId> {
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

/// The rewrites of one partition, each with its size.
fn rewrites_of(saved: &SavedPartition, obsolete: &BTreeSet<ObjectId>) -> Vec<(Rewrite, u64)> {
    let is_mergeable = |run: &Run| run.bytes < LARGE_RUN_BYTES && !run.has_gaps;
    let rewrite = |runs: &[Run], level| {
        let rewrite = Rewrite {
            from: runs[0].from,
            to: runs[runs.len() - 1].to,
            level,
            whole_below: None,
        };
        (rewrite, runs.iter().map(|run| run.bytes).sum())
    };
    let mut rewrites = Vec::new();
    for runs in saved
        .runs
        .chunk_by(|one, next| is_mergeable(one) && is_mergeable(next) && one.level == next.level)
    {
        if runs.len() >= MERGED_RUNS {
            rewrites.push(rewrite(runs, runs[0].level + 1));
        } else if runs.iter().any(|run| obsolete.contains(&run.object)) {
            rewrites.push(rewrite(runs, runs[0].level));
        }
    }
    rewrites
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

    fn planned(saved: &SavedPartition, obsolete: &[ObjectId]) -> Vec<(i64, i64, u32)> {
        let rewrites = rewrites_of(saved, &obsolete.iter().copied().collect());
        rewrites
            .iter()
            .map(|(rewrite, _)| (rewrite.from, rewrite.to, rewrite.level))
            .collect()
    }

    #[test]
    fn eight_small_runs_of_one_level_are_merged() {
        let mut saved = partition(&[1, 0, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(planned(&saved, &[]), [(1, 9, 1)]);
        saved.runs[1].has_gaps = true;
        assert_eq!(planned(&saved, &[]), []);
        assert_eq!(planned(&saved, &[saved.runs[0].object]), [(0, 1, 1)]);
    }

    #[test]
    fn an_old_object_with_unneeded_records_is_rewritten() {
        let mut saved = partition(&[0, 0]);
        saved.runs[1].object_bytes = 20;
        let shared = saved.runs[1].object;
        let mut point = Point::default();
        point.partitions.insert(Default::default(), saved);
        assert_eq!(shrinkable(&point, 0), [].into());
        assert_eq!(shrinkable(&point, 1), [shared].into());
    }
}
