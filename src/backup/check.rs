//! Reads, verifies and repairs every object in the bucket that an unexpired restore point needs.

use crate::bucket::Bucket;
use crate::error::{BackupError, Result, separate_damage};
use crate::generated::{ObjectIndex, RepairRequest};
use crate::history::History;
use crate::manifest::{ObjectId, Run, mirror_name};
use crate::mirror::{self, Copies};
use crate::{Backup, blocking, repair};
use futures::{FutureExt, StreamExt, stream};
use std::collections::BTreeMap;

const PARALLEL_MANIFESTS: usize = 16;
const PARALLEL_OBJECTS: usize = 4;
/// Maximum number of damaged objects that an error names.
const MAX_NAMED: usize = 10;

/// The result of checking a backup. It describes the newest of the restore points that were verified.
#[derive(Clone, Copy, Debug)]
pub struct CheckReport {
    /// The time of the restore point, in milliseconds since the epoch.
    pub point_ms: i64,
    /// The number of data objects that the restore point needs.
    pub objects: u64,
    /// The total size of the records in the restore point, in bytes.
    pub bytes: u64,
}

#[derive(Default)]
struct Damage {
    manifests: BTreeMap<u64, BackupError>,
    objects: BTreeMap<ObjectId, BackupError>,
}

impl Backup {
    /// Verifies all restore points that the backup retains. If this store's backup is running, also repairs the damaged
    /// objects.
    ///
    /// # Errors
    /// Fails if there is no restore point, or if the bucket can't be read. If objects are damaged, fails with an
    /// `Invalid` error that names them, even if they were repaired.
    pub async fn check(&self) -> Result<CheckReport> {
        let bucket = self.bucket()?;
        let history = History::read(bucket).boxed().await?;
        let damage = find_damage(bucket, &history).boxed().await?;
        if !damage.manifests.is_empty() || !damage.objects.is_empty() {
            self.report_and_repair(bucket, damage).boxed().await?;
        }
        let newest = history.newest;
        Ok(CheckReport {
            point_ms: newest.complete_ms()?,
            objects: newest.point.objects().len() as u64,
            bytes: newest.point.contents().bytes,
        })
    }

    /// Tries to repair the objects in `damage`, except for those that have expired since the check began. Returns `Ok`
    /// if no unexpired object was damaged. Otherwise returns an error that names the objects, even if they were
    /// repaired.
    async fn report_and_repair(&self, bucket: &Bucket, mut damage: Damage) -> Result<()> {
        let history = History::read(bucket).await?;
        let kept = history.kept();
        let objects = damage.objects.keys().copied().collect();
        let runs = repair::runs_in(bucket, kept.clone(), &objects).await?;
        damage.manifests.retain(|number, _| kept.contains(number));
        damage.objects.retain(|object, _| runs.contains_key(object));
        let mut found = Vec::from_iter(
            damage
                .manifests
                .values()
                .chain(damage.objects.values())
                .map(BackupError::to_string),
        );
        if found.is_empty() {
            return Ok(());
        }
        if found.len() > MAX_NAMED {
            let more = found.split_off(MAX_NAMED).len();
            found.push(format!("{more} more are damaged"));
        }
        let is_running = self.broker.catalog().view().backup_schedule().is_some();
        if is_running && history.last_header.store == self.store_id() {
            let failed = |error| BackupError::Invalid(format!("{}; the repair has failed: {error}", found.join("; ")));
            let mut lacks_manifest = history.newest.damage.is_some();
            for number in damage.manifests.into_keys() {
                let repaired = separate_damage(mirror::repair(bucket, number).await);
                lacks_manifest |= repaired.map_err(failed)?.is_err();
            }
            let objects = Vec::from_iter(repair::objects(self, kept, runs).await.map_err(failed)?);
            let outcome = if objects.is_empty() && !lacks_manifest {
                "all of this is repaired now, so run the check again"
            } else {
                self.call_backup_leader(RepairRequest { objects }).await?;
                "not all of this could be repaired. The members upload what new restore points need. The restore \
                 points with the damage need SKIP DAMAGED, and fail this check until they expire"
            };
            found.push(outcome.to_owned());
        }
        Err(BackupError::Invalid(found.join("; ")))
    }
}

async fn find_damage(bucket: &Bucket, history: &History) -> Result<Damage> {
    let mut damage = Damage::default();
    if let Some(error) = &history.newest.damage {
        damage.manifests.insert(history.newest.id.number + 1, error.clone());
    }
    // The second copy (mirror) of the last manifest may be missing only because the backup leader has not written it
    // yet. That does not count as damage.
    let unwritten = BackupError::damaged(&mirror_name(history.last_number), "is missing");
    let mut sizes = BTreeMap::new();
    let reads = stream::iter(history.kept()).map(|number| async move { (number, Copies::read(bucket, number).await) });
    let mut reads = reads.buffered(PARALLEL_MANIFESTS);
    while let Some((number, read)) = reads.next().await {
        let error = match separate_damage(read)? {
            Ok(copies) => {
                sizes.extend(copies.manifest.runs().map(|(_, run)| (run.object, run.object_bytes)));
                copies.damage.filter(|error| *error != unwritten)
            }
            Err(error) => Some(error),
        };
        damage.manifests.extend(error.map(|error| (number, error)));
    }
    let mut newest: BTreeMap<ObjectId, Vec<Run>> = BTreeMap::new();
    for run in history.newest.point.runs() {
        newest.entry(run.object).or_default().push(*run);
    }
    let checks = stream::iter(sizes).map(|(id, bytes)| {
        let runs = newest.remove(&id).unwrap_or_default();
        async move { (id, check_object(bucket, id, bytes, runs).await) }
    });
    let mut checks = checks.buffered(PARALLEL_OBJECTS);
    while let Some((id, result)) = checks.next().await {
        damage
            .objects
            .extend(separate_damage(result)?.err().map(|error| (id, error)));
    }
    Ok(damage)
}

/// Verifies the checksum of an object, and decodes the given runs in it.
pub(crate) async fn check_object(bucket: &Bucket, id: ObjectId, bytes: u64, runs: Vec<Run>) -> Result<()> {
    let object = bucket.get_whole(&id.name(), bytes).await?;
    blocking(move || {
        ObjectIndex::verify(id, &object)?;
        runs.iter()
            .try_for_each(|run| run.batches(run.slice_of(&object)).map(drop))
    })
    .await
}
