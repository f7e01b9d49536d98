//! Runs statements behind a read barrier where needed, so that their results do not depend on an outdated catalog.

use super::ScriptRun;
use super::leader_retry::retry_without_leader;
use super::outcome::Outcome;
use super::permissions::StatementPermissions;
use super::start::partitions;
use crate::ast::{Statement, TopicName};
use crate::error::{Code, ErrorKind};
use crate::value::Value;
use auth::Action;
use broker::Broker;
use cluster::catalog::{Topic, Unconfirmed};
use futures::FutureExt;
use std::sync::Arc;

/// How current this member's catalog must be for a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Consistency {
    /// The statement needs no read barrier, and uses the local catalog as it is.
    Local,
    /// The statement's result comes from a partition's leader. It needs a read barrier only if the local catalog would
    /// refuse it, because the missing object or permission may have been declared just now.
    IfUnknown,
    /// The statement runs behind a read barrier.
    Confirmed,
    /// The statement tries a read barrier, but also runs if the barrier fails. Operators need such statements to
    /// diagnose a store that has lost its majority. The result is then marked as unconfirmed.
    Diagnostic,
}

/// Whether the local catalog knows the objects of a statement, and permits it.
fn is_known(statement: &Statement, permissions: &StatementPermissions<'_>) -> bool {
    match statement {
        Statement::Use { namespace, database } => permissions.select(namespace.as_deref(), database.clone()).is_ok(),
        Statement::Append { topic, .. } => permissions.topic(topic, Action::Write).is_ok(),
        Statement::Produce(record) => permissions.topic(&record.topic, Action::Write).is_ok(),
        Statement::Read(read) => {
            let group = read.consumer.as_deref();
            may_read(permissions, &read.topic, read.topic_id, read.partition, group)
        }
        Statement::Queue(queue) => {
            let group = Some(&*queue.group);
            may_read(permissions, &queue.topic, queue.topic_id, queue.partition, group)
        }
        _ => false,
    }
}

/// Whether the local catalog permits a read, and knows the topic, the `partition` and the queue `group`.
fn may_read(
    permissions: &StatementPermissions<'_>,
    topic: &TopicName,
    topic_id: Option<u64>,
    partition: Option<u32>,
    group: Option<&str>,
) -> bool {
    let Ok(topic) = permissions.continued_topic(topic, topic_id) else {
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
    /// Runs the read barrier that `statement` needs, unless the script has passed one. Returns false if the statement
    /// may run although its barrier has failed.
    pub(super) async fn confirm(&mut self, consistency: Consistency, statement: &Statement) -> Result<bool, ErrorKind> {
        let broker = &self.engine.broker;
        let confirm = || broker.catalog().confirm().map(|view| view.map(drop)).boxed();
        let is_local = {
            let view = broker.catalog().view();
            let permissions = self.engine.permissions(self.caller, &self.session, &view)?;
            consistency == Consistency::Local
                || (consistency == Consistency::IfUnknown && is_known(statement, &permissions))
        };
        if is_local || self.barrier == Some(Ok(())) {
            return Ok(true);
        }
        if consistency != Consistency::Diagnostic {
            retry_without_leader(broker, || async { Ok(confirm().await?) }).await?;
            self.barrier = Some(Ok(()));
        } else if self.barrier.is_none() {
            self.barrier = Some(confirm().await);
        }
        Ok(self.barrier == Some(Ok(())))
    }
}

/// Marks the result of a statement whose read barrier has failed. An error that looks final may come from an outdated
/// catalog, so it is replaced. So is an empty list, which has no place for the mark.
pub(super) fn mark_unconfirmed(result: &mut Result<Outcome, ErrorKind>) {
    match result {
        Ok(Outcome::Value(Value::Array(rows))) if rows.is_empty() => *result = Err(Unconfirmed.into()),
        Ok(Outcome::Value(value)) => mark_value(value),
        Err(error) if matches!(error.code(), Code::Invalid | Code::Forbidden | Code::Conflict) => {
            *error = Unconfirmed.into();
        }
        _ => {}
    }
}

/// Adds the field `unconfirmed` to an object, or to each row of a list.
fn mark_value(value: &mut Value) {
    match value {
        Value::Object(fields) => drop(fields.insert("unconfirmed".to_owned(), Value::Bool(true))),
        Value::Array(rows) => rows.iter_mut().for_each(mark_value),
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
