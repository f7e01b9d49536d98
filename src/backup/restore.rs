//! Restores a topic or a store, in two steps:
//!
//! 1. Any member finds the restore point, and proposes `BeginRestore`. The topics then exist, but are not served.
//! 2. The catalog's leader restores the records and then the committed offsets, and proposes `FinishRestore`. Topics,
//!    users and groups then appear at once.
//!
//! Each step is safe to repeat. After a failover, the catalog's new leader begins again, and skips the records that are
//! already stored.

mod differences;
mod download;
mod expired;
mod order;
mod readers;
mod records;
mod space;

pub(crate) use readers::restored_readers;

use crate::error::{BackupError, Result, within};
use crate::history::{datetime, read_restore_point};
use crate::listing::has_manifests;
use crate::manifest::manifest_name;
use crate::restore_point::RestorePoint;
use crate::status::RestoreProgress;
use crate::{Backup, RETRY_DELAY};
use cluster::catalog::{BackupCommand, Restore, RestoreReport, RestoreSpec, SavedCatalog, Scope, Topic};
use futures::FutureExt;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::time::sleep;
use uuid::Uuid;

/// How many Raft terms a restore adds to the last term saved in the backup. The original store may have held more
/// elections after its last manifest, and leader epochs must not go back.
const TERM_MARGIN: u64 = 1000;

/// What to restore.
#[derive(Clone, Debug, Default)]
pub struct RestoreRequest {
    /// The topic to restore; `None` restores the whole store.
    pub topic: Option<TopicRestore>,
    /// Selects the last restore point up to this time, in milliseconds since the epoch. `None` selects the last restore
    /// point that has the topic.
    pub at_ms: Option<i64>,
    /// Whether the topics lose their retention limits, so that old records do not expire at once.
    pub lifts_retention: bool,
    /// Whether to skip damaged data instead of failing.
    pub skips_damaged: bool,
}

/// A restore that has not begun.
#[derive(Clone, Debug)]
pub struct RestorePlan {
    /// The restore's id in the catalog.
    pub id: Uuid,
    /// The catalog command that begins the restore.
    pub command: BackupCommand,
    /// The full names of the topics whose retention would delete restored records at once.
    pub expired: Vec<String>,
    /// The full names that the restored topics get.
    pub topics: BTreeSet<String>,
    /// The group scope and the id of each consumer group whose offsets the restore resets. Empty if the topic is
    /// restored under another name.
    pub groups: BTreeSet<(Scope, String)>,
}

/// The old and the new name of a restored topic, each as namespace, database and topic.
#[derive(Clone, Debug)]
pub struct TopicRestore {
    /// The topic's full name in the backup: namespace, database and topic.
    pub from: [String; 3],
    /// The name that the topic gets in the store.
    pub to: [String; 3],
}

impl TopicRestore {
    pub(crate) fn find<'p>(&self, point: &'p RestorePoint) -> Option<&'p Arc<Topic>> {
        let [namespace, database, name] = &self.from;
        point.declarations.topic(namespace, database, name)
    }
}

impl Backup {
    /// Finds the restore point that `request` asks for, and plans the restore. Changes nothing.
    ///
    /// # Errors
    /// The bucket has no such restore point or topic, or can't be read. Or it has several topics of that name, and the
    /// request has no time.
    pub async fn plan_restore(&self, request: &RestoreRequest) -> Result<RestorePlan> {
        let history = self.history_for(request).await?;
        let min_term = history.last_header.term + TERM_MARGIN;
        let RestorePoint {
            declarations: newest,
            header,
            ..
        } = &history.newest.point;
        let producer_ids = &self.broker.producer_ids;
        let min_producer_id = producer_ids.min_after_restore(newest, header.store_version, header.time_ms);
        let read = self.find_restore_point(history, request).await?;
        if !request.skips_damaged {
            read.check()?;
        }
        let store_version = self.broker.catalog().view().store_version();
        read.point.header.check_restorable(store_version)?;
        let time_ms = read.point.header.time_ms;
        let topic = request.topic.as_ref().and_then(|names| names.find(&read.point));
        // When restoring a single topic, use the time up to which that topic is completely saved. It may be later than
        // the time for the whole store, which other topics can hold back.
        let complete_ms = topic
            .and_then(|topic| read.point.complete_ms(topic))
            .or(read.point.header.complete_ms);
        let point_ms = match complete_ms {
            Some(complete_ms) => complete_ms,
            None if request.skips_damaged && read.id.number > 0 => time_ms,
            None => read.complete_ms()?,
        };
        let spec = RestoreSpec {
            id: Uuid::new_v4(),
            cluster: None,
            topic: request.topic.as_ref().map(|topic| topic.from.join(".")),
            manifest: read.id.number,
            checksum: read.id.checksum,
            point_ms,
            partial_ms: (complete_ms != Some(time_ms)).then_some(time_ms),
            min_term,
            min_producer_id,
            skips_damaged: request.skips_damaged,
        };
        let saved = declarations(&read.point, request)?;
        let topics = topic.map_or_else(|| read.point.declarations.topics().collect(), |topic| vec![topic]);
        let report = differences::of_restore_point(&read, &topics);
        let ids: BTreeSet<_> = topics.iter().map(|topic| topic.id).collect();
        let groups = match &request.topic {
            Some(copy) if copy.from != copy.to => BTreeSet::new(),
            _ => readers::groups_in(&read.point, &ids, &self.broker.catalog().view()),
        };
        let now_ms = self.broker.now_ms();
        let expired = topics
            .iter()
            .filter(|topic| !request.lifts_retention && expired::loses_records(&read.point, topic, now_ms));
        Ok(RestorePlan {
            id: spec.id,
            expired: expired.map(|topic| topic.full_name()).collect(),
            topics: saved.topics().map(|topic| topic.full_name()).collect(),
            groups,
            command: BackupCommand::BeginRestore { spec, saved, report },
        })
    }

    /// The running restore, if this member leads the catalog and must therefore carry it out.
    fn own_restore(&self) -> Option<Arc<Restore>> {
        if self.leads_catalog() {
            self.broker.catalog().view().running_bucket_restores().next().cloned()
        } else {
            None
        }
    }

    async fn propose_step(&self, command: BackupCommand) -> Result<()> {
        let proposed = self.broker.catalog().propose(command.into());
        within(self.broker.timing().failover(), "the catalog", proposed)
            .await
            .map(drop)
    }

    /// Fails with a transient error if this member sees no backup in its bucket.
    async fn check_bucket(&self) -> Result<()> {
        if has_manifests(self.bucket()?).await? {
            return Ok(());
        }
        let member = self.name_of(self.broker.node());
        Err(BackupError::Unavailable(format!(
            "{member} sees no backup, and may have a different --bucket"
        )))
    }

    /// Repeats a step of a restore while it fails with a transient error. It has no time limit: the caller drops this
    /// future when the restore ends.
    async fn repeat<T, F: Future<Output = Result<T>>>(&self, step: impl Fn() -> F) -> Result<T> {
        loop {
            match step().await {
                Err(BackupError::Unavailable(why)) => self.status.lock().restore.why = Some(why),
                result => return result,
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

/// The declarations that the restore adds to the catalog when it begins: those of the restore point, with the new topic
/// name and the retention that `request` asks for.
fn declarations(point: &RestorePoint, request: &RestoreRequest) -> Result<SavedCatalog> {
    let saved = &point.declarations;
    let prepare = |saved: &Arc<Topic>| {
        let mut topic = Topic::clone(saved);
        if request.lifts_retention {
            topic.retain_ms = None;
            topic.retain_bytes = None;
            topic.kafka_configs.retain(|name, _| !name.starts_with("retention."));
        }
        topic
    };
    let Some(names) = &request.topic else {
        return Ok(saved.with_topics(saved.topics().map(prepare)));
    };
    let mut topic = names.find(point).map(prepare).ok_or_else(|| {
        let time = datetime(point.header.time_ms);
        BackupError::Invalid(format!(
            "the backup has no topic {} at {time}; INFO FOR BACKUP lists its topics",
            names.from.join(".")
        ))
    })?;
    [topic.namespace_name, topic.database_name, topic.name] = names.to.clone();
    Ok(saved
        .only_namespace(&topic.namespace_name)
        .with_topics([topic].into_iter()))
}

/// Runs one restore after another, until the future is dropped.
pub(crate) async fn run(backup: Arc<Backup>) {
    loop {
        let restore = backup.wait_for(|| backup.own_restore()).await;
        let id = restore.spec.id;
        tokio::select! {
            () = execute(&backup, &restore).boxed() => {}
            () = backup.wait_for(|| backup.own_restore().is_none_or(|now| now.spec.id != id).then_some(())) => {}
        }
        backup.status.lock().restore = RestoreProgress::default();
    }
}

async fn execute(backup: &Arc<Backup>, restore: &Restore) {
    let id = restore.spec.id;
    let point = datetime(restore.spec.point_ms);
    tracing::info!(%id, topics = restore.topics.len(), point, "restoring from the backup");
    let last = fill(backup, restore).await.unwrap_or_else(|error| {
        tracing::error!(%id, %error, "a restore has failed");
        BackupCommand::AbortRestore {
            id,
            why: error.to_string(),
        }
    });
    // Every error of `propose_step` is transient and retried, so the result is always `Ok`.
    let _ = backup.repeat(|| backup.propose_step(last.clone())).await;
}

/// Reads the restore point that is being restored. Fails with a transient error if this member has no `--bucket`, or
/// its bucket is empty. The restore then waits for an operator to fix the member's configuration.
async fn read_source(backup: &Backup, spec: &RestoreSpec) -> Result<RestorePoint> {
    let bucket = backup.bucket().map_err(BackupError::unavailable)?;
    match read_restore_point(bucket, spec.manifest).await {
        Ok(read) if read.damage.is_none() && read.id.checksum != spec.checksum => Err(BackupError::damaged(
            &manifest_name(spec.manifest),
            "is not the expected one",
        )),
        Err(damage @ BackupError::Damaged { .. }) => backup.check_bucket().await.and(Err(damage)),
        read => read?.undamaged(),
    }
}

/// Copies a restore's records and committed offsets from the backup into the store. Returns the command that ends the
/// restore.
async fn fill(backup: &Arc<Backup>, restore: &Restore) -> Result<BackupCommand> {
    let spec = &restore.spec;
    let mut point = backup.repeat(|| read_source(backup, spec)).await?;
    for (saved, _) in &restore.topics {
        point.reopen(*saved)?;
    }
    let point = &point;
    space::check_quotas(backup, restore, point).boxed().await?;
    records::restore(backup, restore, point).boxed().await?;
    let groups = backup.repeat(|| readers::restore(backup, restore, point)).await?;
    let mut differences = differences::of_declarations(restore, &point.declarations, &backup.broker.catalog().view());
    differences.extend(groups.differences);
    let saved = match spec.topic {
        None => point.declarations.with_topics(std::iter::empty()),
        Some(_) => SavedCatalog::default(),
    };
    Ok(BackupCommand::FinishRestore {
        id: spec.id,
        saved,
        queues: groups.queues,
        groups: groups.settings.into_iter().collect(),
        report: RestoreReport::new(Vec::new(), differences),
    })
}
