//! The statement INFO FOR QUEUES, and the part of INFO FOR TOPIC that lists the topic's groups.

use crate::error::ErrorKind;
use crate::exec::OBJECT_BYTES;
use crate::exec::groups::listed_name;
use crate::exec::info::duration;
use crate::exec::permissions::StatementPermissions;
use crate::value::Value;
use auth::topic_names::TopicPath;
use auth::{AccessTarget, Action};
use broker::Broker;
use broker::queues::QueueStatus;
use cluster::catalog::{Queue, Topic};

/// A response lists no further queues once the listed ones have this many partitions in total. So no user can make the
/// response of INFO FOR TOPIC too large by declaring many queues.
pub(in crate::exec) const MAX_PARTITIONS: usize = 20_000;

/// Describes the queues that the caller may see: the queues of `topic`, or else of the selected namespace and database.
pub(in crate::exec) async fn info_queues(
    broker: &Broker,
    permissions: &StatementPermissions<'_>,
    topic: Option<&Topic>,
) -> Result<Value, ErrorKind> {
    let state = permissions.state;
    let all: Vec<_> = match topic {
        Some(topic) => state.queues_of(topic.id).collect(),
        None => state.queues().collect(),
    };
    let mut shown = Vec::new();
    let mut partitions = 0;
    let mut left_out = 0u64;
    for queue in all {
        if let Some(own) = state.topic_by_id(queue.topic)
            && (topic.is_some() || permissions.is_selected(own))
            && may_see(permissions, own, queue)
        {
            if partitions >= MAX_PARTITIONS {
                left_out += 1;
                continue;
            }
            partitions += queue.partitions(own).len();
            shown.push((own, queue));
        }
    }
    permissions
        .memory
        .try_reserve((partitions + shown.len()) * OBJECT_BYTES)?;
    let statuses = broker.queue_statuses(&shown).await;
    let rows = shown
        .into_iter()
        .zip(statuses)
        .map(|((topic, queue), status)| describe(permissions, topic, queue, status));
    let mut rows: Vec<Value> = rows.collect();
    if left_out > 0
        && let Some(Value::Object(last)) = rows.last_mut()
    {
        last.insert("queues_left_out".to_owned(), left_out.into());
    }
    Ok(Value::Array(rows))
}

pub(in crate::exec) fn may_see(permissions: &StatementPermissions<'_>, topic: &Topic, queue: &Queue) -> bool {
    let knows_group = match queue.share_group_scope() {
        Some(group_scope) => permissions.may_group(Action::Describe, group_scope, &queue.group),
        None => permissions
            .access
            .may_message_group(Action::Describe, topic, &queue.group),
    };
    knows_group && permissions.sees(AccessTarget::Topic(topic))
}

fn describe(
    permissions: &StatementPermissions<'_>,
    topic: &Topic,
    queue: &Queue,
    status: Option<QueueStatus>,
) -> Value {
    let rules = permissions.state.queue_rules(queue);
    let name = match queue.share_group_scope() {
        Some(group_scope) => listed_name(group_scope, &queue.group, permissions),
        None => queue.group.to_string(),
    };
    let dead_letters = rules.dead_letters.filter(|topic| {
        let [namespace, database, topic] = &topic.path;
        permissions.sees(AccessTarget::Path(TopicPath {
            namespace,
            database,
            topic,
        }))
    });
    Value::object([
        ("ack_deadline", duration(rules.lock_ms)),
        (
            "behind_since",
            status
                .and_then(|status| status.oldest_ms)
                .map(Value::from_millis)
                .into(),
        ),
        ("dead_letter_to", dead_letters.map(|topic| topic.path.join(".")).into()),
        ("dead_letters", status.map(|status| status.archived).into()),
        ("deliveries", rules.max_deliveries.into()),
        ("held", status.map(|status| status.held).into()),
        ("in_flight", rules.max_unfinished.into()),
        (
            "lapsed",
            status.map(|status| status.lapsed).filter(|count| *count > 0).into(),
        ),
        ("name", name.into()),
        ("partition", queue.only_partition().into()),
        ("topic", topic.full_name().into()),
        ("type", queue.type_name().into()),
        (
            "unwritten_dead_letters",
            status.map(|status| status.unwritten).filter(|count| *count > 0).into(),
        ),
        ("waiting", status.map(|status| status.waiting).into()),
    ])
}
