//! Reports a backup that is missing, late or damaged, and a restore that makes no progress.

use super::{Problem, ProblemCode, Subject};
use crate::exec::Engine;
use crate::exec::backups::lag;
use crate::value::Value;
use backup::Status;
use cluster::catalog::{CatalogState, RestoreState};
use std::time::Duration;

/// The status of the backup. `None` if neither the backup nor a restore runs, or if the catalog's leader does not
/// respond. In that case, adds `backup` to `not_checked`.
pub(super) async fn status(engine: &Engine, catalog: &CatalogState, not_checked: &mut Vec<Value>) -> Option<Status> {
    if catalog.backup_schedule().is_none() && catalog.running_bucket_restores().next().is_none() {
        return None;
    }
    let status = engine.backup.as_ref()?.status().await;
    status.inspect_err(|_| not_checked.push("backup".into())).ok()
}

/// Reports a store that was restored from a backup, and now has no backup running. A restore does not turn the backup
/// on again, and operators easily forget to do so.
pub(super) fn missing(catalog: &CatalogState) -> Option<Problem> {
    let is_restored = catalog
        .restores()
        .filter(|restore| restore.spec.cluster.is_none())
        .any(|restore| restore.spec.topic.is_none() && restore.state == RestoreState::Done);
    (is_restored && catalog.backup_schedule().is_none()).then(|| {
        let what = "this store was restored, and has no backup".to_owned();
        let advice = "Restart the members with an unused prefix in --bucket, and run ALTER STORE BACKUP.";
        Problem::new(ProblemCode::BackupMissing, Subject::Backup, what, advice)
    })
}

/// The time since the scrub last verified the whole backup, in whole seconds.
pub(super) fn scrub_age(status: &Status, now_ms: i64) -> Option<Value> {
    let age_ms = now_ms.abs_diff(status.scrubbed_ms?);
    Some(Value::Duration(Duration::from_secs(age_ms / 1000)))
}

pub(super) fn problems(status: &Status) -> Vec<Problem> {
    let mut problems = Vec::new();
    if status.is_stopped() {
        let what = "the backup has stopped, wholly or in part".to_owned();
        let advice = "INFO FOR BACKUP says why, and what to do. Clients are not affected.";
        problems.push(Problem::new(ProblemCode::BackupStopped, Subject::Backup, what, advice));
    }
    if status.is_late {
        let what = format!("the backup is {} behind", lag(status));
        let advice = "INFO FOR BACKUP says why. Clients are not affected.";
        problems.push(Problem::new(ProblemCode::BackupLate, Subject::Backup, what, advice));
    }
    if let Some(object) = &status.damaged {
        let what = format!("the object {object} of the backup is lost or damaged");
        let advice = "The members upload its records again. Find out what else changes the bucket.";
        problems.push(Problem::new(ProblemCode::BackupDamaged, Subject::Backup, what, advice));
    }
    if let Some(object) = &status.unrepaired {
        let what = format!("the object {object} of the backup is lost or damaged, and could not be repaired");
        let advice = "Some earlier restore points need SKIP DAMAGED until they expire. CHECK BACKUP lists the damage.";
        problems.push(Problem::new(
            ProblemCode::BackupUnrepaired,
            Subject::Backup,
            what,
            advice,
        ));
    }
    if status.is_scrub_stuck() {
        let what = "the scrub can't read the backup".to_owned();
        let advice = "CHECK BACKUP says why. Check the bucket's permissions and lifecycle rules.";
        problems.push(Problem::new(
            ProblemCode::BackupUnreadable,
            Subject::Backup,
            what,
            advice,
        ));
    }
    if status.restore.why.is_some() {
        let what = "a restore is retrying a step that has failed".to_owned();
        let advice = "INFO FOR BACKUP says why. The restore continues once that is fixed, and CANCEL RESTORE ends it.";
        problems.push(Problem::new(
            ProblemCode::RestoreRetrying,
            Subject::Backup,
            what,
            advice,
        ));
    }
    problems
}
