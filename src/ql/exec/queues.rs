//! The statements about message groups: DEFINE, ALTER and DROP GROUP, ACK and NACK. A message group is a queue that
//! TessariQL or Redis clients consume. See [`broker::queues`].

mod info;
mod read;

pub(super) use info::{MAX_PARTITIONS, info_queues, may_see};
pub(super) use read::{QueueRead, is_of_group};

use super::check_writable;
use super::leader_retry::{retry_in_topic, retry_without_leader};
use super::permissions::StatementPermissions;
use super::start::{find_offsets, partitions};
use crate::MessagePosition;
use crate::ast::{QueueAction, QueueClauses, QueueStatement, TopicName};
use crate::error::ErrorKind;
use auth::Action;
use broker::queues::{Acknowledgement, Acknowledgements, QueuePartition, Reset};
use broker::{Broker, OffsetQuery};
use cluster::catalog::{CatalogCommand, CatalogState, DeadLetterTopic, Queue, QueueKind, QueueRules, Topic};
use consumer_groups::group_of_reader;
use std::sync::Arc;

/// The change that a statement about a message group will make. The caller's permissions are already checked.
pub(super) enum QueuePlan {
    Declare(Box<CatalogCommand>),
    Reset(Vec<QueuePartition>, Reset),
    Acknowledge(QueuePartition, Acknowledgements),
}

/// Refuses a name with the prefix `kafka:`, which TessariQL reserves for Kafka consumer groups.
pub fn check_group_name(name: &str) -> Result<(), ErrorKind> {
    if group_of_reader(name).is_some() {
        return Err(ErrorKind::InvalidValue(
            "a name with kafka: is reserved for Kafka consumer groups; choose another".to_owned(),
        ));
    }
    Ok(())
}

pub(super) async fn plan(
    broker: &Broker,
    statement: &QueueStatement,
    permissions: &StatementPermissions<'_>,
) -> Result<QueuePlan, ErrorKind> {
    let group = &statement.group;
    let topic = permissions.continued_topic(&statement.topic, statement.topic_id)?;
    let action = match statement.action {
        QueueAction::Define(_) | QueueAction::Alter(_) => Action::AlterConfigs,
        QueueAction::Drop => Action::Delete,
        QueueAction::StartAt(_) => Action::Move,
        QueueAction::Ack(_) | QueueAction::Nack { .. } => Action::Read,
    };
    permissions.may_message_group(action, topic, group)?;
    check_writable(broker)?;
    let targets = targets(permissions.state, topic, group, statement.partition)?;
    let acknowledge = |outcome, positions: &[MessagePosition], delay_ms| {
        let target = match targets[..] {
            [] => return Err(ErrorKind::NotAGroup(group.clone())),
            [target] => target,
            _ => {
                return Err(ErrorKind::InvalidPosition(format!(
                    "{} has several partitions; name one with PARTITION",
                    topic.name
                )));
            }
        };
        let ends = positions.iter().map(|position| position.next_offset().0);
        let mut all = Acknowledgements::of(outcome, ends.map(|end| end - 1..end));
        all.delay_ms = delay_ms;
        Ok(QueuePlan::Acknowledge(target, all))
    };
    match &statement.action {
        QueueAction::Define(definition) => define(broker, group, topic, definition, permissions)
            .await
            .map(|command| QueuePlan::Declare(command.into())),
        QueueAction::Ack(positions) => acknowledge(Acknowledgement::Accept, positions, 0),
        QueueAction::Nack { positions, delay_ms } => {
            acknowledge(Acknowledgement::Release, positions, delay_ms.unwrap_or(0))
        }
        _ if targets.is_empty() => Err(ErrorKind::NoSuchGroup(group.clone())),
        QueueAction::Alter(clauses) => {
            check_removes_no_rule(clauses, permissions.state, topic, group)?;
            Ok(QueuePlan::Declare(Box::new(CatalogCommand::AlterQueues {
                topic: topic.id,
                group: group.clone(),
                changes: rules(clauses, topic, permissions)?.into(),
            })))
        }
        QueueAction::Drop => Ok(QueuePlan::Declare(
            CatalogCommand::drop_queues(permissions.state.message_queues(topic.id, group)).into(),
        )),
        QueueAction::StartAt(position) => {
            let to = position.next_offset().0 - 1;
            Ok(QueuePlan::Reset(targets, Reset { to, cursor: None }))
        }
    }
}

/// The partitions of a message group that a statement addresses: only `partition` if it is given, otherwise all.
fn targets(
    state: &CatalogState,
    topic: &Topic,
    group: &str,
    partition: Option<u32>,
) -> Result<Vec<QueuePartition>, ErrorKind> {
    let wanted = partitions(topic, partition)?;
    let all = state
        .message_queues(topic.id, group)
        .flat_map(|queue| queue.partitions(topic).map(|index| QueuePartition::new(queue, index)));
    Ok(all.filter(|target| wanted.contains(&target.index)).collect())
}

/// Refuses `NONE` for a rule that the group has. The catalog can only change a rule's value.
fn check_removes_no_rule(
    clauses: &QueueClauses,
    state: &CatalogState,
    topic: &Topic,
    group: &str,
) -> Result<(), ErrorKind> {
    let mut rules = state
        .message_queues(topic.id, group)
        .map(|queue| state.queue_rules(queue));
    if rules.any(|rules| {
        clauses.deadline_ms == Some(None) && rules.lock_ms.is_some()
            || clauses.deliveries == Some(None) && rules.max_deliveries.is_some()
            || clauses.in_flight == Some(None) && rules.max_unfinished.is_some()
            || clauses.dead_letters == Some(None) && rules.dead_letters.is_some()
    }) {
        let why = "a setting of a group can change, but can't return to NONE; give a value, or drop the group first";
        return Err(ErrorKind::InvalidValue(why.to_owned()));
    }
    Ok(())
}

/// Converts the clauses of DEFINE GROUP or ALTER GROUP to queue rules. Omitted clauses stay unset.
fn rules(
    clauses: &QueueClauses,
    topic: &Topic,
    permissions: &StatementPermissions<'_>,
) -> Result<QueueRules, ErrorKind> {
    let dead_letters = clauses.dead_letters.as_ref().and_then(Option::as_ref);
    Ok(QueueRules {
        lock_ms: clauses.deadline_ms.flatten(),
        max_deliveries: clauses.deliveries.flatten(),
        max_unfinished: clauses.in_flight.flatten(),
        dead_letters: dead_letters
            .map(|name| dead_letter_topic(name, topic, permissions))
            .transpose()?,
    })
}

/// Builds the command for DEFINE GROUP. If a reader with the group's name exists, the group continues from that
/// reader's committed offsets.
async fn define(
    broker: &Broker,
    group: &str,
    topic: &Arc<Topic>,
    definition: &QueueClauses,
    permissions: &StatementPermissions<'_>,
) -> Result<CatalogCommand, ErrorKind> {
    check_group_name(group)?;
    let mut rules = rules(definition, topic, permissions)?;
    rules.max_unfinished = definition.in_flight.unwrap_or(Some(1));
    // Such a group could not be told from one that XGROUP CREATE has made.
    if rules == QueueRules::default() {
        let why = "all settings of the group are NONE; give it an ACK DEADLINE";
        return Err(ErrorKind::InvalidValue(why.to_owned()));
    }
    let mut queue = Box::new(Queue {
        id: Default::default(),
        topic: topic.id,
        group: group.into(),
        kind: QueueKind::Message { partition: None, rules },
        starts: Vec::new(),
        stream_start: None,
        account: permissions.access.account(),
    });
    // Use the committed row. A topic or partition that was declared since BEGIN has no offsets to ask for.
    let view = broker.catalog().view();
    let Some(topic) = view.topic_by_uuid(topic.uuid) else {
        if !view.has_queues_on_new_topics() {
            let why = "until the store version is 4, a group can be declared only once its topic exists";
            return Err(ErrorKind::InvalidGroup(why));
        }
        let topic = topic.uuid;
        return Ok(CatalogCommand::DefineQueueOnNewTopic { topic, queue });
    };
    let positions = retry_without_leader(broker, || async {
        Ok(broker.committed_offsets.of_reader(topic.database.into(), group).await?)
    });
    let all = 0..topic.partitions.len() as u32;
    let oldest = retry_in_topic(broker, topic.id, || {
        find_offsets(broker, topic, all.clone(), OffsetQuery::Earliest)
    });
    queue.starts = oldest.await?.into_iter().map(|offset| offset.0).collect();
    for (id, position) in positions.await?.into_iter().filter(|(id, _)| id.topic == topic.id) {
        if let Some(start) = queue.starts.get_mut(id.index as usize) {
            *start = position.offset;
        }
    }
    let define = CatalogCommand::DefineQueue(queue);
    if is_recreated_by_worker(permissions.state, topic, group) {
        permissions.may_message_group(Action::Delete, topic, group)?;
        let drop = CatalogCommand::drop_queues(permissions.state.message_queues(topic.id, group));
        return Ok(CatalogCommand::Batch(vec![drop, define]));
    }
    Ok(define)
}

/// Whether this message group was dropped, and a Redis worker has since recreated it with XGROUP CREATE. Workers run
/// that command when their group is missing, and usually start the group at the end of the topic. Such a group would
/// skip the older unprocessed messages, so DEFINE GROUP must replace it.
pub(super) fn is_recreated_by_worker(state: &CatalogState, topic: &Topic, group: &str) -> bool {
    let mut queues = state.message_queues(topic.id, group).peekable();
    // DEFINE GROUP and ALTER GROUP always set at least one of the `QueueRules`, so only a group from XGROUP CREATE has
    // the default rules.
    state.was_message_group(topic.id, group)
        && queues.peek().is_some()
        && queues.all(|queue| state.queue_rules(queue) == QueueRules::default())
}

fn dead_letter_topic(
    name: &TopicName,
    source: &Topic,
    permissions: &StatementPermissions<'_>,
) -> Result<DeadLetterTopic, ErrorKind> {
    let topic = permissions.topic(name, Action::Write)?;
    if topic.id == source.id {
        return Err(ErrorKind::DeadLetterIsTheTopic);
    }
    if topic.database != source.database {
        return Err(ErrorKind::InvalidValue(format!(
            "dead letters contain messages, which must stay in their database; choose a topic in {}.{}",
            source.namespace_name, source.database_name
        )));
    }
    if topic.cleanup.policy.compacts() {
        return Err(ErrorKind::InvalidValue(format!(
            "{} is compacted, so it would lose dead letters",
            topic.name
        )));
    }
    Ok(DeadLetterTopic {
        path: [&topic.namespace_name, &topic.database_name, &topic.name].map(String::clone),
        name: topic.full_name(),
    })
}

/// Applies an ACK or a NACK. Returns the number of messages that were changed.
pub(super) async fn acknowledge(
    broker: &Broker,
    target: QueuePartition,
    all: Acknowledgements,
) -> Result<i64, ErrorKind> {
    let apply = || async { Ok(broker.queues.acknowledge(target, all.clone()).await?) };
    retry_in_topic(broker, target.partition().topic, apply).await
}

/// Resets the offset from which a message group delivers, one partition after another. If a partition fails after
/// others were reset, the error is `OutcomeUnknown`.
pub(super) async fn reset(broker: &Broker, targets: Vec<QueuePartition>, reset: Reset) -> Result<(), ErrorKind> {
    for (done, target) in targets.into_iter().enumerate() {
        let apply = || async { Ok(broker.queues.reset(vec![(target, reset)]).await.remove(0)?) };
        match retry_in_topic(broker, target.partition().topic, apply).await {
            Err(error) if done > 0 => return Err(error.after(format_args!("{done} partitions were changed"))),
            result => result?,
        }
    }
    Ok(())
}
