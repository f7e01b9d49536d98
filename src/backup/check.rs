//! Reads and verifies all of the newest point.

use crate::bucket::Bucket;
use crate::error::{BackupError, Result};
use crate::history::History;
use crate::manifest::{ObjectId, Run};
use crate::messages::{BackupRequest, RepairRequest};
use crate::{Backup, blocking};
use futures::{StreamExt, stream};
use std::collections::BTreeMap;

const PARALLEL_READS: usize = 4;
/// Most damaged objects that an error names.
const MAX_NAMED: usize = 10;

/// What was verified.
#[derive(Clone, Copy, Debug)]
pub struct CheckReport {
    /// The time of the point, in milliseconds since the epoch.
    pub point_ms: i64,
    /// The number of its objects with records.
    pub objects: u64,
    /// The size of its records.
    pub bytes: u64,
}

impl Backup {
    /// Verifies the newest point. If it is damaged and this store's backup runs, the damaged parts are uploaded again.
    ///
    /// # Errors
    /// There is no point, or it can't be read. `Invalid` names the damaged objects.
    pub async fn check(&self) -> Result<CheckReport> {
        let bucket = self.bucket()?;
        let newest = History::read(bucket).await?.newest;
        let mut objects: BTreeMap<ObjectId, Vec<Run>> = BTreeMap::new();
        for run in newest.point.runs() {
            objects.entry(run.object).or_default().push(*run);
        }
        let count = objects.len() as u64;
        let mut found = Vec::from_iter(newest.damage.as_ref().map(BackupError::to_string));
        let mut repair = RepairRequest::default();
        let checks = stream::iter(objects).map(|(id, runs)| async move { (id, check_object(bucket, id, runs).await) });
        let mut checks = checks.buffered(PARALLEL_READS);
        while let Some((id, result)) = checks.next().await {
            match result {
                Err(damage @ BackupError::Damaged { .. }) => {
                    found.push(damage.to_string());
                    repair.objects.push(id);
                }
                result => result?,
            }
        }
        if found.is_empty() {
            return Ok(CheckReport {
                point_ms: newest.complete_ms()?,
                objects: count,
                bytes: newest.point.contents().bytes,
            });
        }
        if found.len() > MAX_NAMED {
            let more = found.split_off(MAX_NAMED).len();
            found.push(format!("{more} more are damaged"));
        }
        let is_running = self.broker.catalog().view().backup_schedule().is_some();
        if is_running && self.ask_archiver::<()>(BackupRequest::Repair(repair)).await.is_ok() {
            found.push("the members upload this again, so check once more in a while".to_owned());
        }
        Err(BackupError::Invalid(found.join("; ")))
    }
}

async fn check_object(bucket: &Bucket, id: ObjectId, runs: Vec<Run>) -> Result<()> {
    let object = bucket.get(&id.name(), None).await?;
    blocking(move || {
        runs.iter().try_for_each(|run| {
            let [from, to] = [run.position, run.position + run.bytes].map(|at| object.len().min(at as usize));
            run.batches(object.slice(from..to)).map(drop)
        })
    })
    .await
}
