//! Repairs damaged objects in the bucket under their existing names. Each backup run in such an object is rebuilt byte
//! for byte, so all restore points that refer to it are intact again.

use crate::bucket::{Bucket, WriteMode};
use crate::error::{Result, separate_damage};
use crate::generated::{Manifest, ObjectId, ObjectIndex, PartitionAddress, Run, RunQuery};
use crate::object::Chunk;
use crate::round::topics_to_save;
use crate::{Backup, blocking};
use bytes::Bytes;
use futures::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use storage::ids::{PartitionId, RangeId};

const PARALLEL_READS: usize = 16;

/// Backup runs, each with its partition, grouped by the object in the bucket that contains them.
type RunsByObject = BTreeMap<ObjectId, Vec<(PartitionId, Run)>>;

/// Finds the runs that are listed in `manifests` and stored in `objects`.
pub(crate) async fn runs_in(
    bucket: &Bucket,
    manifests: RangeInclusive<u64>,
    objects: &BTreeSet<ObjectId>,
) -> Result<RunsByObject> {
    let mut found = RunsByObject::new();
    if !objects.is_empty() {
        for (id, run) in find_runs(bucket, manifests, |_, run| objects.contains(&run.object)).await? {
            found.entry(run.object).or_default().push((id, run));
        }
    }
    Ok(found)
}

async fn find_runs(
    bucket: &Bucket,
    manifests: RangeInclusive<u64>,
    is_wanted: impl Fn(PartitionId, Run) -> bool,
) -> Result<Vec<(PartitionId, Run)>> {
    let mut found = BTreeMap::new();
    let mut reads = stream::iter(manifests)
        .map(|number| Manifest::read(bucket, number))
        .buffered(PARALLEL_READS);
    while let Some(read) = reads.next().await {
        let Ok((_, manifest)) = separate_damage(read)? else {
            continue;
        };
        for (id, run) in manifest.runs().filter(|(id, run)| is_wanted(*id, *run)) {
            found.entry((run.object, run.position, id)).or_insert((id, run));
        }
    }
    Ok(found.into_values().collect())
}

/// Rebuilds the `damaged` objects from the partition logs, and from other objects that hold the same records. Returns
/// the objects that stay damaged.
pub(crate) async fn objects(
    backup: &Backup,
    manifests: RangeInclusive<u64>,
    damaged: RunsByObject,
) -> Result<BTreeSet<ObjectId>> {
    let mut left = BTreeSet::new();
    if damaged.is_empty() {
        return Ok(left);
    }
    let mut spans: BTreeMap<PartitionId, Range<i64>> = BTreeMap::new();
    for (id, run) in damaged.values().flatten() {
        let span = spans.entry(*id).or_insert(run.from..run.to);
        *span = span.start.min(run.from)..span.end.max(run.to);
    }
    let mut repair = Repair {
        backup,
        bucket: backup.bucket()?,
        others: BTreeMap::new(),
    };
    let overlaps = |id, run: Run| {
        spans
            .get(&id)
            .is_some_and(|span| run.from < span.end && span.start < run.to)
    };
    for (id, run) in find_runs(repair.bucket, manifests, overlaps).await? {
        repair.others.entry(id).or_default().push(run);
    }
    for (object, runs) in damaged {
        if !repair.object(object, runs).await? {
            left.insert(object);
        }
    }
    Ok(left)
}

struct Repair<'b> {
    backup: &'b Backup,
    bucket: &'b Bucket,
    /// Other backup runs whose offsets overlap those of a damaged run. Merging runs copies their records, so these may
    /// supply the damaged run's records.
    others: BTreeMap<PartitionId, Vec<Run>>,
}

impl Repair<'_> {
    /// Repairs one object, and returns whether all its backup runs are intact now. If not, the object is written
    /// without its trailing index, so that later checks still find it damaged.
    async fn object(&self, object: ObjectId, runs: Vec<(PartitionId, Run)>) -> Result<bool> {
        let size = runs[0].1.object_bytes;
        let old = separate_damage(self.bucket.get_whole(&object.name(), size).await)?.unwrap_or_default();
        let mut content = old.to_vec();
        content.resize(size as usize, 0);
        let mut broken = runs.clone();
        broken.retain(|(_, run)| !run.matches(&run.slice_of(&old)));
        let rebuilt = stream::iter(broken).map(|(id, run)| async move { (run, self.rebuild(id, run).await) });
        let mut rebuilt = rebuilt.buffered(PARALLEL_READS);
        let mut has_changed = false;
        while let Some((run, bytes)) = rebuilt.next().await {
            let target = content.get_mut(run.position as usize..(run.position + run.bytes) as usize);
            if let Some((target, bytes)) = target.zip(bytes?) {
                target.copy_from_slice(&bytes);
                has_changed = true;
            }
        }
        let content = Bytes::from(content);
        let is_intact = runs.iter().all(|(_, run)| run.matches(&run.slice_of(&content)));
        let mut parts = vec![content];
        if is_intact {
            let topics = topics_to_save(&self.backup.broker.catalog().view());
            let names = topics.values().map(|topic| (topic.id.0, topic.full_name())).collect();
            ObjectIndex::new(self.backup.store_id(), object, &runs, &names).append_to(&mut parts);
        }
        if is_intact || has_changed {
            self.bucket.put(&object.name(), parts, WriteMode::Overwrite).await?;
        }
        Ok(is_intact)
    }

    async fn rebuild(&self, id: PartitionId, run: Run) -> Result<Option<Bytes>> {
        if let Some(bytes) = self.read_log(id, run).await.filter(|bytes| run.matches(bytes)) {
            return Ok(Some(bytes));
        }
        let mut batches = Vec::new();
        let mut next = run.from;
        let mut others = self.others.get(&id).cloned().unwrap_or_default();
        others.sort_by_key(|other| (other.has_gaps != run.has_gaps, other.from));
        for other in others {
            if next < run.to
                && other.object != run.object
                && (other.from..other.to).contains(&next)
                && let Ok(read) = separate_damage(other.read(self.bucket).await)?
            {
                batches.extend(
                    read.into_iter()
                        .filter(|batch| (next..run.to).contains(&batch.base_offset.0)),
                );
                next = other.to;
            }
        }
        blocking(move || {
            Ok(Chunk::of(&batches)
                .map(|chunk| chunk.bytes)
                .filter(|bytes| run.matches(bytes)))
        })
        .await
    }

    async fn read_log(&self, id: PartitionId, run: Run) -> Option<Bytes> {
        let topic = self.backup.broker.catalog().view().stored_topic(id.topic)?.clone();
        let partition = PartitionAddress::all_of(&topic).nth(id.index as usize)?;
        let leader = self.backup.leader_of(RangeId(partition.range)).await.ok()?;
        self.backup.call(leader, RunQuery { partition, run }).await.ok()
    }
}
