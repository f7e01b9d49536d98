//! The statements about the backup. Only an owner of the store may run them, because the bucket has every tenant's
//! records.

mod consumers;

use super::info::duration;
use super::leader_retry::retry_without_leader;
use super::permissions::StatementPermissions;
use super::start::epoch_ms;
use super::{Engine, Outcome, ScriptRun, check_writable};
use crate::ast::{BackupStatement, PointInTime, RestoreStatement, TopicName};
use crate::error::ErrorKind;
use crate::parser::MAX_WAIT;
use crate::value::Value;
use auth::{AccessTarget, Action};
use backup::{Backup, IfDiverged, RestoreProgress, RestoreRequest, Status, TopicRestore};
use cluster::catalog::{BackupCommand, BackupSchedule, CatalogCommand, CatalogState, Requester, Restore, RestoreState};
use futures::FutureExt;
use std::time::Duration;
use tokio::time::timeout;
use uuid::Uuid;

/// The shortest interval that the `EVERY` clause accepts, in milliseconds.
const MIN_EVERY_MS: u64 = 100;
/// How long a finished restore waits for a new restore point that includes the restored topics.
const SAVE_WAIT: Duration = Duration::from_secs(3);

type Fields = Vec<(&'static str, Value)>;

fn authorize<'e>(engine: &'e Engine, permissions: &StatementPermissions<'_>) -> Result<&'e Backup, ErrorKind> {
    permissions.may(Action::Administer, AccessTarget::Store, "the store")?;
    engine
        .backup
        .as_deref()
        .ok_or_else(|| ErrorKind::Backup("this node has no backup".to_owned()))
}

impl ScriptRun<'_> {
    pub(super) async fn backup(
        &self,
        statement: BackupStatement,
        permissions: &StatementPermissions<'_>,
    ) -> Result<Outcome, ErrorKind> {
        let backup = authorize(self.engine, permissions)?;
        let line = statement.to_string();
        let command = match statement {
            BackupStatement::Start { every_ms, keep_ms } => {
                let before = permissions.state.last_backup_schedule();
                let schedule = BackupSchedule {
                    every_ms: every_ms.unwrap_or(before.every_ms),
                    keep_ms: keep_ms.unwrap_or(before.keep_ms),
                };
                if !(MIN_EVERY_MS..=schedule.keep_ms).contains(&schedule.every_ms) {
                    return Err(ErrorKind::InvalidValue(format!(
                        "EVERY must be at least {MIN_EVERY_MS}ms, and at most KEEP"
                    )));
                }
                check_writable(&self.engine.broker)?;
                self.while_wanted(backup.claim().boxed()).await??;
                BackupCommand::Schedule(Some(schedule)).into()
            }
            BackupStatement::Stop => BackupCommand::Schedule(None).into(),
            BackupStatement::CancelRestore => {
                let abort = |id| BackupCommand::AbortRestore {
                    id,
                    why: "it was cancelled".to_owned(),
                };
                CatalogCommand::Batch(
                    permissions
                        .state
                        .running_restores()
                        .map(|restore| abort(restore.spec.id).into())
                        .collect(),
                )
            }
            BackupStatement::Save { is_forced } => {
                let if_diverged = if is_forced {
                    IfDiverged::Overwrite
                } else {
                    IfDiverged::Refuse
                };
                let saved = self.while_wanted(backup.save(if_diverged).boxed()).await;
                let point_ms = match saved.and_then(|saved| Ok(saved?)) {
                    // The round goes on without this statement, and may still overwrite the backup.
                    Err(ErrorKind::Unavailable(why)) if is_forced => return Err(ErrorKind::OutcomeUnknown(why)),
                    saved => saved?,
                };
                return Ok(Outcome::Value(Value::object([("point", Value::from_millis(point_ms))])));
            }
            BackupStatement::Check => {
                let report = self.while_wanted(backup.check().boxed()).await??;
                return Ok(Outcome::Value(Value::object([
                    ("bytes", report.bytes.into()),
                    ("objects", report.objects.into()),
                    ("point", Value::from_millis(report.point_ms)),
                ])));
            }
            BackupStatement::Restore(restore) => {
                return self
                    .restore(backup, restore, permissions)
                    .boxed()
                    .await
                    .map(Outcome::Value);
            }
        };
        self.change(command, line, permissions).await?;
        Ok(Outcome::Done)
    }

    async fn change(
        &self,
        command: CatalogCommand,
        audit_line: String,
        permissions: &StatementPermissions<'_>,
    ) -> Result<(), ErrorKind> {
        check_writable(&self.engine.broker)?;
        self.propose(Requester::from(permissions.access.user()), command, vec![audit_line])
            .await
    }

    /// Awaits `work`, but fails with `Unavailable` if the client disconnects or the node stops first.
    async fn while_wanted<T>(&self, work: impl Future<Output = T>) -> Result<T, ErrorKind> {
        let work = self.caller.disconnected.run_until_cancelled(work);
        let result = self.engine.stopping.run_until_cancelled(work).await.flatten();
        result.ok_or_else(|| ErrorKind::Unavailable("the node is stopping".to_owned()))
    }

    async fn restore(
        &self,
        backup: &Backup,
        mut statement: RestoreStatement,
        permissions: &StatementPermissions<'_>,
    ) -> Result<Value, ErrorKind> {
        let request = RestoreRequest {
            topic: resolve_names(&mut statement, permissions)?,
            at_ms: statement.at.map(|time| epoch_ms(&self.engine.broker, time)),
            lifts_retention: statement.lifts_retention,
            skips_damaged: statement.skips_damaged,
        };
        let plan = self.while_wanted(backup.plan_restore(&request).boxed()).await??;
        if let Some(first) = plan.expired.first().filter(|_| !statement.skips_expired) {
            let others = match plan.expired.len() - 1 {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            return Err(ErrorKind::Backup(format!(
                "retention would at once delete restored records of {first}{others}. Add RETAIN NONE to keep them, or \
                 SKIP EXPIRED to let them go"
            )));
        }
        retry_without_leader(&self.engine.broker, || {
            consumers::check_stopped(self.engine, &plan, permissions)
        })
        .await?;
        match self
            .change(
                plan.command.into(),
                BackupStatement::Restore(statement).to_string(),
                permissions,
            )
            .await
        {
            Err(taken @ ErrorKind::AlreadyExists { .. }) => Err(ErrorKind::Backup(format!(
                "{taken}; drop it, or give another name with AS"
            ))),
            Err(error) => Err(error),
            Ok(()) => self.wait_for_restore(backup, plan.id).await.map(Value::object),
        }
    }

    /// Waits up to [`MAX_WAIT`] for a restore to end, and describes its state. An unfinished restore continues in the
    /// background.
    async fn wait_for_restore(&self, backup: &Backup, id: Uuid) -> Result<Fields, ErrorKind> {
        let broker = &self.engine.broker;
        let find = |catalog: &CatalogState| catalog.restores().find(|restore| restore.spec.id == id).cloned();
        let ended = broker
            .catalog()
            .wait_for(|catalog| find(catalog).filter(|restore| restore.state != RestoreState::Running));
        let _ = self.while_wanted(timeout(MAX_WAIT, ended)).await;
        let catalog = broker.catalog().view();
        let restore =
            find(&catalog).ok_or_else(|| ErrorKind::OutcomeUnknown("this node's catalog lags behind".to_owned()))?;
        let mut progress = RestoreProgress::default();
        match &restore.state {
            RestoreState::Failed(why) => return Err(ErrorKind::Backup(format!("the restore has failed: {why}"))),
            RestoreState::Running => progress = backup.status().await.unwrap_or_default().restore,
            RestoreState::Done => {
                // Wait until the other members know the restored topics, as after any declaration.
                let _ = timeout(MAX_WAIT, broker.declarations.declare(CatalogCommand::ReadBarrier)).await;
                if catalog.backup_schedule().is_some() {
                    // Run a backup round now. Until the next round, the backup lacks the restored topics, so a RESTORE
                    // STORE would lose them. An error is ignored here, because INFO FOR HEALTH reports it.
                    let _ = timeout(SAVE_WAIT, backup.save(IfDiverged::Refuse).boxed()).await;
                }
            }
        }
        Ok(describe_restore(&restore, &catalog, &progress))
    }
}

/// Expands the topic names of a restore to full names. Their databases need not exist. If the new name includes no
/// database, it gets the database of the original topic.
fn resolve_names(
    statement: &mut RestoreStatement,
    permissions: &StatementPermissions<'_>,
) -> Result<Option<TopicRestore>, ErrorKind> {
    let Some(topic) = &mut statement.topic else {
        return Ok(None);
    };
    let source_database = match topic.database.clone() {
        Some(source_database) => source_database,
        None => permissions
            .database_of(topic)
            .map(|(namespace, database)| (namespace.name.clone(), database.name.clone()))?,
    };
    let complete = |name: &mut TopicName| {
        let (namespace, database) = name.database.get_or_insert_with(|| source_database.clone()).clone();
        [namespace, database, name.name.clone()]
    };
    let from = complete(topic);
    let to = statement.new_name.as_mut().map_or_else(|| from.clone(), complete);
    permissions.check_new_topic(to.each_ref().map(String::as_str))?;
    Ok(Some(TopicRestore { from, to }))
}

pub(super) async fn info_backup(
    engine: &Engine,
    at: Option<PointInTime>,
    permissions: &StatementPermissions<'_>,
) -> Result<Value, ErrorKind> {
    let backup = authorize(engine, permissions)?;
    let catalog = permissions.state;
    let schedule = catalog.backup_schedule();
    let mut status = backup.status_with_topics().await?;
    if let Some(time) = at {
        status.contents = backup.contents(Some(epoch_ms(&engine.broker, time))).boxed().await?;
    } else if schedule.is_none() {
        match timeout(MAX_WAIT, backup.contents(None).boxed()).await {
            Ok(Ok(contents)) => status.contents = contents,
            Ok(Err(error)) => status.why = Some(error.to_string()),
            Err(_) => status.why = Some("the bucket does not respond".to_owned()),
        }
    }
    let state = match schedule {
        None => "off",
        Some(_) if status.is_late => "late",
        Some(_) if status.why.is_some() => "retrying",
        Some(_) if status.contents.newest_ms.is_none() => "starting",
        Some(_) => "ok",
    };
    let slow = status
        .is_late
        .then(|| "a round is still waiting for the bucket".to_owned());
    let restores = catalog
        .restores()
        .map(|restore| Value::object(describe_restore(restore, catalog, &status.restore)));
    let contents = &status.contents;
    let dropped = contents.dropped.iter().map(|topic| {
        Value::object([
            ("at", Value::from_millis(topic.time_ms)),
            ("topic", topic.name.as_str().into()),
        ])
    });
    Ok(Value::object([
        ("bytes", contents.bytes.into()),
        ("dropped", Value::Array(dropped.collect())),
        ("every", duration(schedule.map(|schedule| schedule.every_ms))),
        ("keep", duration(schedule.map(|schedule| schedule.keep_ms))),
        ("lag", schedule.map(|_| lag(&status)).into()),
        ("newest", contents.newest_ms.map(Value::from_millis).into()),
        ("oldest", contents.oldest_ms.map(Value::from_millis).into()),
        ("restores", Value::Array(restores.collect())),
        ("state", state.into()),
        ("topics", texts(&contents.topics)),
        ("why", status.why.clone().or(slow).into()),
    ]))
}

/// The age of the newest restore point, in whole seconds.
pub(super) fn lag(status: &Status) -> Value {
    Value::Duration(Duration::from_secs(status.lag_ms / 1000))
}

/// The fields that describe `restore` in a statement's result. Restores from the bucket run one at a time. `progress`
/// belongs to the one that is running now, and is ignored if `restore` is another one.
fn describe_restore(restore: &Restore, catalog: &CatalogState, progress: &RestoreProgress) -> Fields {
    let is_first = catalog
        .running_bucket_restores()
        .next()
        .is_some_and(|first| first.spec.id == restore.spec.id);
    let mut fields = match &restore.state {
        RestoreState::Running if restore.spec.cluster.is_some() => vec![("state", "running".into())],
        RestoreState::Running if is_first => vec![
            ("state", "running".into()),
            ("bytes", progress.bytes.into()),
            ("bytes_done", progress.done_bytes.into()),
            ("why", progress.why.clone().into()),
        ],
        RestoreState::Running => vec![("state", "waiting".into())],
        RestoreState::Done => vec![("state", "done".into())],
        RestoreState::Failed(why) => vec![("state", "failed".into()), ("why", why.as_str().into())],
    };
    if let Some(cluster) = &restore.spec.cluster {
        let hidden = restore.topics.iter().filter_map(|(_, id)| catalog.topic_by_id(*id));
        fields.push(("cluster", cluster.as_str().into()));
        fields.push(("since", Value::from_millis(restore.spec.point_ms)));
        fields.push(("topics", texts(&Vec::from_iter(hidden.map(|topic| topic.full_name())))));
        return fields;
    }
    let report = &restore.report;
    if !report.lacks.is_empty() {
        let lacks = report.lacks.iter().map(|lack| Value::String(lack.to_string()));
        fields.push(("skipped", Value::Array(lacks.collect())));
    }
    if !report.differences.is_empty() {
        fields.push(("differs", texts(&report.differences)));
    }
    if report.unlisted > 0 {
        fields.push(("unlisted", report.unlisted.into()));
    }
    fields.push(("point", Value::from_millis(restore.spec.point_ms)));
    fields.push(("topic", restore.spec.topic.clone().into()));
    fields.push(("partial_until", restore.spec.partial_ms.map(Value::from_millis).into()));
    fields
}

fn texts(texts: &[String]) -> Value {
    Value::Array(texts.iter().map(|text| text.as_str().into()).collect())
}
