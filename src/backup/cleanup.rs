//! Deletes the objects that no retained restore point needs. Also repairs objects that are needed, but are missing from
//! the bucket or were found damaged.

use crate::bucket::{Bucket, StoredObject};
use crate::error::{Result, separate_damage};
use crate::manifest::{DATA, MANIFESTS, MIRRORS, Manifest, ObjectId, manifest_name, mirror_name, number_in};
use crate::restore_point::RestorePoint;
use crate::scrub::Findings;
use crate::{Backup, mirror, repair};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

const PARALLEL_DELETES: usize = 8;

/// One pass that deletes expired objects from the bucket and looks for lost ones. The fields describe what the retained
/// restore points need.
pub(crate) struct CleanUp {
    /// The numbers of the manifests that must stay in the bucket. The first of them is a full manifest, which needs no
    /// earlier one.
    kept: RangeInclusive<u64>,
    /// Whether this pass may delete objects. True only if the first manifest in `kept` is older than the backup's
    /// retention, which proves that all earlier manifests have expired. The check is needed because `kept` can omit
    /// unexpired manifests after damage.
    may_delete: bool,
    base: u64,
    /// The data objects that the newest restore point needs, each with the size in bytes of the backup runs in it.
    needed: BTreeMap<ObjectId, u64>,
    adopted: Vec<ObjectId>,
    /// The damage to repair, besides what the listing shows.
    findings: Findings,
}

/// The parts of the restore point that the bucket has lost beyond repair: the lost data objects, and whether a manifest
/// is lost.
#[derive(Default)]
pub(crate) struct Losses {
    pub objects: BTreeSet<ObjectId>,
    pub has_manifest: bool,
    /// The name of a manifest or data object that is beyond repair. Any retained restore point may need it.
    pub unrepaired: Option<String>,
    /// The data objects that are intact again. `None` if the repair was interrupted, and must be repeated.
    pub repaired: Option<BTreeSet<ObjectId>>,
}

impl CleanUp {
    pub fn new(point: &RestorePoint, horizon_ms: i64, findings: Findings) -> Self {
        let oldest = point.kept.first();
        Self {
            findings,
            kept: point.oldest_manifest()..=point.header.number,
            may_delete: oldest.is_some_and(|oldest| oldest.elapsed_ms <= horizon_ms),
            base: point.header.base,
            needed: point.objects(),
            adopted: point
                .adoptions
                .iter()
                .flat_map(|adoption| adoption.objects.clone())
                .collect(),
        }
    }

    pub async fn run(self, backup: Arc<Backup>) -> Result<Losses> {
        let bucket = backup.bucket()?;
        let objects = sizes(bucket.list(DATA).await?);
        let mut manifests = sizes(bucket.list(MANIFESTS).await?);
        manifests.extend(sizes(bucket.list(MIRRORS).await?));
        if self.may_delete
            && let Err(error) = self.delete_expired(bucket, &manifests, &objects).await
        {
            tracing::warn!(%error, "can't delete old restore points of the backup, will retry");
        }
        let mut losses = Losses::default();
        for number in self.kept.clone() {
            let size = manifests.get(&manifest_name(number));
            let is_lost = if size == manifests.get(&mirror_name(number)) && !self.findings.manifests.contains(&number) {
                size.is_none()
            } else {
                separate_damage(mirror::repair(bucket, number).boxed().await)?.is_err()
            };
            losses.has_manifest |= is_lost && number >= self.base;
            if is_lost {
                losses.unrepaired = Some(manifest_name(number));
            }
        }
        losses.objects = lost_in(&objects, &self.needed);
        if let Some(first) = losses.objects.first() {
            let count = losses.objects.len();
            tracing::warn!(
                count,
                first = first.name(),
                "objects of the backup are lost: uploading them again"
            );
        }
        if let Err(error) = self.repair(&backup, &mut losses).boxed().await {
            tracing::warn!(%error, "can't repair the lost or damaged objects of the backup");
        }
        Ok(losses)
    }

    async fn repair(&self, backup: &Backup, losses: &mut Losses) -> Result<()> {
        let damaged = &losses.objects | &self.findings.objects;
        let runs = repair::runs_in(backup.bucket()?, self.kept.clone(), &damaged).await?;
        let tried: BTreeSet<_> = runs.keys().copied().collect();
        let left = repair::objects(backup, self.kept.clone(), runs).await?;
        if let Some(object) = left.first() {
            losses.unrepaired = Some(object.name());
        }
        let repaired = &tried - &left;
        losses.objects.retain(|object| !repaired.contains(object));
        losses.repaired = Some(repaired);
        Ok(())
    }

    async fn delete_expired(
        &self,
        bucket: &Bucket,
        manifests: &BTreeMap<String, u64>,
        objects: &BTreeMap<String, u64>,
    ) -> Result<()> {
        let oldest = *self.kept.start();
        let (_, manifest) = Manifest::read(bucket, oldest).await?;
        if manifest.header.base != oldest {
            return Ok(());
        }
        let (mirrors, manifests): (BTreeSet<_>, _) = names_below(oldest, manifests)
            .into_iter()
            .partition(|name| name.starts_with(MIRRORS));
        delete_all(bucket, mirrors).await?;
        // Delete manifests one by one, oldest first, because fencing relies on this order. A former backup leader may
        // wake up and write manifest n after the real one was deleted. It then finds manifest n-1 missing, and stops.
        for name in manifests {
            bucket.delete(name).await?;
        }
        let mut needed: BTreeSet<_> = manifest.runs().map(|(_, run)| run.object).collect();
        needed.extend(&self.adopted);
        let mut unneeded = names_below(manifest.header.open_since, objects);
        for object in needed {
            unneeded.remove(&object.name());
        }
        delete_all(bucket, unneeded).await
    }
}

fn lost_in(listed: &BTreeMap<String, u64>, needed: &BTreeMap<ObjectId, u64>) -> BTreeSet<ObjectId> {
    // An object holds its backup runs followed by an index. So an object that is no larger than its runs is truncated.
    let lost = needed
        .iter()
        .filter(|(id, bytes)| listed.get(&id.name()) <= Some(*bytes));
    lost.map(|(id, _)| *id).collect()
}

async fn delete_all(bucket: &Bucket, names: BTreeSet<String>) -> Result<()> {
    stream::iter(names)
        .map(Ok)
        .try_for_each_concurrent(PARALLEL_DELETES, |name| bucket.delete(name))
        .await
}

fn sizes(objects: Vec<StoredObject>) -> BTreeMap<String, u64> {
    objects.into_iter().map(|object| (object.name, object.bytes)).collect()
}

fn names_below(limit: u64, objects: &BTreeMap<String, u64>) -> BTreeSet<String> {
    let names = objects
        .keys()
        .filter(|name| number_in(name).is_some_and(|number| number < limit));
    names.cloned().collect()
}
