//! Runs statements behind a read barrier where needed, so that their results do not depend on an outdated catalog.

use super::ScriptRun;
use super::leader_retry::retry_without_leader;
use super::outcome::Outcome;
use super::permissions::StatementPermissions;
use super::start::partitions;
use crate::ast::{Info, QueueAction, Statement, TopicName};
use crate::error::{Code, ErrorKind};
use crate::value::Value;
use auth::Action;
use broker::Broker;
use cluster::catalog::{Topic, Unconfirmed};
use futures::FutureExt;
use std::sync::Arc;

/// How current this member's catalog must be for a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Consistency {
    /// The statement needs no read barrier, and uses the local catalog as it is. This is for statements that describe
    /// this member, or whose result comes from a partition's leader.
    Local,
    /// The statement runs behind a read barrier.
    Confirmed,
    /// The statement tries a read barrier, but also runs if the barrier fails. Operators need such statements to
    /// diagnose a store that has lost its majority. The result is then marked as unconfirmed.
    Diagnostic,
}

fn consistency(statement: &Statement, permissions: &StatementPermissions<'_>) -> Consistency {
    let is_local = match statement {
        Statement::Info(Info::Node | Info::Health | Info::Load | Info::Diagnostics | Info::Clients(_))
        | Statement::Commit
        | Statement::Cancel => true,
        Statement::Info(_) => return Consistency::Diagnostic,
        Statement::Use { namespace, database } => permissions.select(namespace.as_deref(), database.clone()).is_ok(),
        Statement::Append { topic, .. } => permissions.topic(topic, Action::Write).is_ok(),
        Statement::Produce(record) => permissions.topic(&record.topic, Action::Write).is_ok(),
        Statement::Read(read) => may_read(permissions, &read.topic, read.partition, read.consumer.as_deref()),
        Statement::Queue(queue) => {
            matches!(queue.action, QueueAction::Ack(_) | QueueAction::Nack { .. })
                && may_read(permissions, &queue.topic, queue.partition, Some(&queue.group))
        }
        Statement::Reset(_)
        | Statement::Copy(_)
        | Statement::Declare(_)
        | Statement::Trim(_)
        | Statement::DropGroup(_)
        | Statement::DropOffsets { .. }
        | Statement::Administer(_)
        | Statement::Consume(_)
        | Statement::Backup(_)
        | Statement::Begin => false,
    };
    if is_local {
        Consistency::Local
    } else {
        Consistency::Confirmed
    }
}

/// Whether a read can skip the read barrier. It can if the local catalog permits the read, and knows the topic, the
/// `partition` and the queue `group`. Anything that is missing may have been declared just now, so a barrier is needed
/// before the read is refused.
fn may_read(
    permissions: &StatementPermissions<'_>,
    topic: &TopicName,
    partition: Option<u32>,
    group: Option<&str>,
) -> bool {
    let Ok(topic) = permissions.topic(topic, Action::Read) else {
        return false;
    };
    let has_group = |group| {
        let mut queues = permissions.state.message_queues(topic.id, group);
        queues.any(|queue| partition.is_none_or(|index| queue.partitions(topic).contains(&index)))
            && permissions.may_message_group(Action::Read, topic, group).is_ok()
    };
    partitions(topic, partition).is_ok() && group.is_none_or(has_group)
}

impl ScriptRun<'_> {
    /// Runs a statement, behind a read barrier if it needs one.
    pub(super) async fn confirmed_statement(&mut self, statement: Statement) -> Result<Outcome, ErrorKind> {
        let broker = &self.engine.broker;
        let confirm = || broker.catalog().confirm().map(|view| view.map(drop)).boxed();
        let consistency = self.consistency(&statement)?;
        match (consistency, self.barrier) {
            (Consistency::Confirmed, None | Some(Err(_))) => {
                retry_without_leader(broker, || async { Ok(confirm().await?) }).await?;
                self.barrier = Some(Ok(()));
            }
            (Consistency::Diagnostic, None) => self.barrier = Some(confirm().await),
            _ => {}
        }
        let mut result = self.statement(statement).await;
        if consistency == Consistency::Diagnostic && self.barrier != Some(Ok(())) {
            match &mut result {
                Ok(Outcome::Value(value)) => mark_unconfirmed(value),
                Err(error) if is_final(error) => *error = Unconfirmed.into(),
                _ => {}
            }
        }
        result
    }

    fn consistency(&self, statement: &Statement) -> Result<Consistency, ErrorKind> {
        let view = self.engine.broker.catalog().view();
        Ok(consistency(
            statement,
            &self.engine.permissions(self.caller, &self.session, &view)?,
        ))
    }
}

fn is_final(error: &ErrorKind) -> bool {
    matches!(error.code(), Code::Invalid | Code::Forbidden | Code::Conflict)
}

/// Adds the field `unconfirmed` to an object, or to each row of a list.
fn mark_unconfirmed(value: &mut Value) {
    match value {
        Value::Object(fields) => drop(fields.insert("unconfirmed".to_owned(), Value::Bool(true))),
        Value::Array(rows) => rows.iter_mut().for_each(mark_unconfirmed),
        _ => {}
    }
}

/// Turns a refused append into a `Retry` error if the append used an outdated definition of `topic`. To find out, runs
/// a read barrier when `appended` is an Invalid error, and compares `topic` with the catalog. In all other cases,
/// returns `appended` unchanged.
pub(super) async fn confirm_refusal(
    broker: &Broker,
    topic: &Arc<Topic>,
    appended: Result<Outcome, ErrorKind>,
) -> Result<Outcome, ErrorKind> {
    if appended.as_ref().is_err_and(|error| error.code() == Code::Invalid)
        && broker.catalog().confirm().boxed().await?.topic_by_id(topic.id) != Some(topic)
    {
        return Err(ErrorKind::Retry("the topic has changed".to_owned()));
    }
    appended
}
