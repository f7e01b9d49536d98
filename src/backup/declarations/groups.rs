//! The stored form of queues, and of the settings of groups.

use super::proto::{self, queue::Kind, setting::Value};
use super::{StoredName, decode_scope, encode_scope, unknown};
use crate::error::Result;
use cluster::catalog::{
    Account, DeadLetterTopic, GroupSetting, GroupSettings, Queue, QueueKind, QueueRules, Scope, SettingValue,
    StreamStart,
};
use storage::ids::{DatabaseId, NamespaceId, QueueId, TopicId, UserId};

pub(super) fn encode_group(((group_scope, id), settings): ((Scope, String), GroupSettings)) -> proto::Group {
    proto::Group {
        group_scope: Some(encode_scope(group_scope)),
        id,
        settings: settings.iter().map(encode_setting).collect(),
    }
}

pub(super) fn decode_group(stored: proto::Group) -> Result<((Scope, String), GroupSettings)> {
    let group_scope = decode_scope(stored.group_scope.unwrap_or_default());
    let settings: Result<GroupSettings> = stored.settings.into_iter().map(decode_setting).collect();
    Ok(((group_scope, stored.id), settings?))
}

fn encode_setting((setting, value): (&GroupSetting, &SettingValue)) -> proto::Setting {
    proto::Setting {
        name: setting.stored_name(),
        value: Some(match value.clone() {
            SettingValue::Number(number) => Value::Number(number),
            SettingValue::Flag(flag) => Value::Flag(flag),
            SettingValue::Text(text) => Value::Text(text),
            SettingValue::Topic(topic) => Value::Topic(encode_dead_letters(topic)),
        }),
    }
}

fn decode_setting(stored: proto::Setting) -> Result<(GroupSetting, SettingValue)> {
    let value = match stored.value {
        Some(Value::Number(number)) => SettingValue::Number(number),
        Some(Value::Flag(flag)) => SettingValue::Flag(flag),
        Some(Value::Text(text)) => SettingValue::Text(text),
        Some(Value::Topic(topic)) => SettingValue::Topic(decode_dead_letters(topic)),
        None => return Err(unknown("kind of setting", stored.name)),
    };
    Ok((GroupSetting::from_stored_name(&stored.name)?, value))
}

fn encode_dead_letters(dead_letters: DeadLetterTopic) -> proto::DeadLetterTopic {
    let [namespace, database, topic] = dead_letters.path;
    proto::DeadLetterTopic {
        namespace,
        database,
        topic,
        given_name: dead_letters.name,
    }
}

fn decode_dead_letters(stored: proto::DeadLetterTopic) -> DeadLetterTopic {
    DeadLetterTopic {
        path: [stored.namespace, stored.database, stored.topic],
        name: stored.given_name,
    }
}

pub(super) fn encode_queue(row: Queue) -> proto::Queue {
    let kind = match row.kind {
        QueueKind::Share(group_scope) => Kind::Share(encode_scope(group_scope)),
        QueueKind::Message { partition, rules } => Kind::Message(proto::MessageGroup {
            partition,
            lock_ms: rules.lock_ms,
            max_deliveries: rules.max_deliveries,
            max_unfinished: rules.max_unfinished,
            dead_letters: rules.dead_letters.map(encode_dead_letters),
        }),
    };
    proto::Queue {
        id: row.id.0,
        topic: row.topic.0,
        group: row.group.to_string(),
        kind: Some(kind),
        starts: row.starts,
        stream_start: row.stream_start.map(|start| proto::StreamStart {
            partition: start.partition,
            last_id_ms: start.last_id.0,
            last_id_position: start.last_id.1,
            entries_read: start.entries_read,
        }),
        account: Some(proto::Account {
            namespace: row.account.namespace.map(|id| id.0),
            database: row.account.database.map(|id| id.0),
            user: row.account.user.map(|id| id.0),
            is_for_readers: row.account.is_for_readers,
        }),
    }
}

pub(super) fn decode_queue(stored: proto::Queue) -> Result<Queue> {
    let kind = match stored.kind {
        Some(Kind::Share(group_scope)) => QueueKind::Share(decode_scope(group_scope)),
        Some(Kind::Message(group)) => QueueKind::Message {
            partition: group.partition,
            rules: QueueRules {
                lock_ms: group.lock_ms,
                max_deliveries: group.max_deliveries,
                max_unfinished: group.max_unfinished,
                dead_letters: group.dead_letters.map(decode_dead_letters),
            },
        },
        None => return Err(unknown("kind of queue", stored.group)),
    };
    let account = stored.account.unwrap_or_default();
    Ok(Queue {
        id: QueueId(stored.id),
        topic: TopicId(stored.topic),
        group: stored.group.into(),
        kind,
        starts: stored.starts,
        stream_start: stored.stream_start.map(|start| StreamStart {
            partition: start.partition,
            last_id: (start.last_id_ms, start.last_id_position),
            entries_read: start.entries_read,
        }),
        account: Account {
            namespace: account.namespace.map(NamespaceId),
            database: account.database.map(DatabaseId),
            user: account.user.map(UserId),
            is_for_readers: account.is_for_readers,
        },
    })
}
