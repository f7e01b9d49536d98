//! Reads a dropped topic's records back from the bucket before its logs are deleted. This is the last chance to upload
//! them again. A large topic takes many backup rounds.

use crate::blocking;
use crate::bucket::Bucket;
use crate::chain::Chain;
use crate::error::{BackupError, Result, separate_damage};
use crate::generated::{ObjectId, Run};
use crate::restore_point::RestorePoint;
use crate::scrub::Findings;
use futures::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use storage::ids::TopicId;
use tokio::time::Instant;

const PARALLEL_READS: usize = 8;
/// A backup round starts reads for at most this long.
const MAX_STEP_TIME: Duration = Duration::from_secs(5);

/// For each dropped topic that the restore point has as closed, the objects in which its runs were found intact.
#[derive(Default)]
pub(crate) struct DropVerifier(BTreeSet<(TopicId, ObjectId)>);

/// The result of one backup round's reads.
#[derive(Default)]
pub(crate) struct VerifyStep {
    pub findings: Findings,
    /// Whether the time ran out before all objects were read.
    pub has_more: bool,
    pub error: Option<BackupError>,
}

impl DropVerifier {
    /// Verifies more runs of `topics`, for about one `interval` of the backup. Skips the objects in `damaged`.
    pub async fn step(
        &mut self,
        chain: &Chain,
        topics: &BTreeSet<TopicId>,
        damaged: &BTreeSet<ObjectId>,
        interval: Duration,
    ) -> VerifyStep {
        self.0.retain(|(topic, _)| chain.point.closed.contains_key(topic));
        let mut unread = Vec::new();
        for topic in topics {
            let mut objects: BTreeMap<_, Vec<Run>> = BTreeMap::new();
            for run in chain.point.runs_of(*topic) {
                if !self.0.contains(&(*topic, run.object)) && !damaged.contains(&run.object) {
                    objects.entry((*topic, run.object)).or_default().push(*run);
                }
            }
            unread.push(objects);
        }
        // Small topics come first, so that they do not wait for another tenant's large topic.
        unread.sort_by_key(BTreeMap::len);
        let unread = Vec::from_iter(unread.into_iter().flatten());
        let deadline = Instant::now() + interval.min(MAX_STEP_TIME);
        let reads = stream::iter(unread).map(|((topic, object), runs)| async move {
            if Instant::now() >= deadline {
                return None;
            }
            Some((
                topic,
                object,
                separate_damage(verify(&chain.bucket, object, runs).await),
            ))
        });
        let mut reads = reads.buffered(PARALLEL_READS);
        let mut step = VerifyStep::default();
        while let Some(read) = reads.next().await {
            let Some((topic, object, result)) = read else {
                step.has_more = true;
                break;
            };
            match result {
                Ok(Ok(())) => {
                    self.0.insert((topic, object));
                }
                Ok(Err(damage)) => {
                    tracing::warn!(%damage, "a dropped topic is kept until its records are uploaded again");
                    step.findings.objects.insert(object);
                }
                Err(error) => step.error = Some(error),
            }
        }
        step
    }

    /// Whether all runs of `topic` were found intact, and none of their objects has become `damaged` since.
    pub fn is_intact(&self, point: &RestorePoint, topic: TopicId, damaged: &BTreeSet<ObjectId>) -> bool {
        point
            .runs_of(topic)
            .all(|run| self.0.contains(&(topic, run.object)) && !damaged.contains(&run.object))
    }
}

/// Verifies the checksums of some runs of one object, with one request.
async fn verify(bucket: &Bucket, object: ObjectId, runs: Vec<Run>) -> Result<()> {
    let from = runs.iter().map(|run| run.position).min().unwrap_or(0);
    let to = runs.iter().map(|run| run.position + run.bytes).max().unwrap_or(0);
    let bytes = bucket.get(&object.name(), Some(from..to)).await?;
    blocking(move || {
        for mut run in runs {
            run.position -= from;
            if !run.matches(&run.slice_of(&bytes)) {
                return Err(BackupError::damaged(&object.name(), "has a wrong checksum"));
            }
        }
        Ok(())
    })
    .await
}
