//! Queues: groups whose workers take single records of a topic, and acknowledge each one.
//!
//! The catalog has the declaration of a queue. Its progress is in the ranges of the topic's partitions.

use super::accounts::Account;
use super::model::{Scope, Topic};
use super::state::CatalogState;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;
use storage::ids::{QueueId, TopicId};

/// A queue: one group that consumes one topic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Queue {
    /// The catalog assigns the id when the queue is declared.
    pub id: QueueId,
    /// The topic that the queue reads. Dropping this topic also drops the queue.
    pub topic: TopicId,
    /// The name of the group.
    pub group: Arc<str>,
    pub kind: QueueKind,
    /// The offset at which the queue starts to consume, indexed by partition number. A partition without an entry
    /// starts at 0, so the queue skips no records in partitions that are added later (KAFKA-20742).
    pub starts: Vec<i64>,
    /// The start position that a Redis client gave in XGROUP CREATE. `None` if the queue was not created through Redis.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream_start: Option<StreamStart>,
    /// The account that is charged for the queue's declaration and its unfinished records. In a `DefineQueue` command,
    /// set this to the account of the user who creates the queue. The catalog replaces it with the same user's account
    /// in the topic's database.
    pub account: Account,
}

/// The arguments of Redis's XGROUP CREATE.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StreamStart {
    /// The partition that XGROUP CREATE addressed as a Redis stream.
    pub partition: u32,
    /// The id of the Redis stream entry after which the group starts to read, as (milliseconds, sequence number).
    pub last_id: (u64, u64),
    /// The `ENTRIESREAD` argument: how many entries the group counts as already read. Redis computes the group's lag
    /// from it.
    pub entries_read: Option<i64>,
}

/// Which clients use a queue. A share group and a message group may have the same name without conflict.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum QueueKind {
    /// A Kafka share group (KIP-932) in the given group scope. The queue's rules come from the group's settings.
    Share(Scope),
    /// A message group, for TessariQL and Redis clients.
    Message {
        /// The only partition that the queue consumes. `None` means all partitions.
        partition: Option<u32>,
        rules: QueueRules,
    },
}

/// How a queue delivers records. A limit that is `None` does not apply.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QueueRules {
    /// How long a worker may hold a record, in milliseconds.
    pub lock_ms: Option<u64>,
    /// The maximum number of deliveries of a record.
    pub max_deliveries: Option<u32>,
    /// The maximum number of records per partition that are delivered but not finished. A record that waits for a
    /// delayed redelivery counts only if the limit is 1, so that no later record can overtake it.
    pub max_unfinished: Option<u32>,
    /// The topic for records that were rejected or have used up their deliveries. With `None`, such records are only
    /// counted.
    pub dead_letters: Option<DeadLetterTopic>,
}

/// The topic to which a queue writes its dead letters. The topic need not exist. Permissions on it are checked when a
/// user configures it, not each time a dead letter is written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeadLetterTopic {
    /// Namespace, database and name.
    pub path: [String; 3],
    /// The topic's name in the form that the client used.
    pub name: String,
}

/// Why a topic can't take the dead letters of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeadLetterFault {
    /// The topic was dropped, or never declared.
    #[error("the dead-letter topic does not exist")]
    Missing,
    /// The topic is unsuitable for one of two reasons. It is compacted, and would lose dead letters. Or it is the
    /// queue's own source topic, so the dead letters would be delivered again.
    #[error("the dead-letter topic is compacted, or is the queue's own topic")]
    Unfit,
}

impl DeadLetterTopic {
    /// Looks up the topic, and checks that it can take the dead letters of a queue on the topic `source`.
    ///
    /// # Errors
    /// See [`DeadLetterFault`].
    pub fn find<'s>(&self, state: &'s CatalogState, source: TopicId) -> Result<&'s Arc<Topic>, DeadLetterFault> {
        let [namespace, database, name] = &self.path;
        let topic = state.topic(namespace, database, name).ok_or(DeadLetterFault::Missing)?;
        if topic.id == source || topic.cleanup.policy.compacts() {
            return Err(DeadLetterFault::Unfit);
        }
        Ok(topic)
    }
}

impl QueueRules {
    /// Replaces the rules that are set in `changes`.
    pub(super) fn update(&mut self, changes: Self) {
        *self = Self {
            lock_ms: changes.lock_ms.or(self.lock_ms),
            max_deliveries: changes.max_deliveries.or(self.max_deliveries),
            max_unfinished: changes.max_unfinished.or(self.max_unfinished),
            dead_letters: changes.dead_letters.or_else(|| self.dead_letters.take()),
        };
    }
}

impl Queue {
    /// The offset at which the queue begins in partition `index`.
    pub fn start(&self, index: u32) -> i64 {
        self.starts.get(index as usize).copied().unwrap_or(0)
    }

    /// The partitions of `topic` that the queue consumes.
    pub fn partitions(&self, topic: &Topic) -> Range<u32> {
        self.only_partition()
            .map_or(0..topic.partitions.len() as u32, |index| index..index + 1)
    }

    /// The queue's partition, if the queue consumes only one.
    pub fn only_partition(&self) -> Option<u32> {
        match self.kind {
            QueueKind::Share(_) => None,
            QueueKind::Message { partition, .. } => partition,
        }
    }

    /// The kind of the queue as text: `share` or `message`.
    pub fn type_name(&self) -> &'static str {
        self.share_group_scope().map_or("message", |_| "share")
    }

    /// The group scope of the queue's share group; `None` for a message group.
    pub fn share_group_scope(&self) -> Option<Scope> {
        match self.kind {
            QueueKind::Share(group_scope) => Some(group_scope),
            QueueKind::Message { .. } => None,
        }
    }
}
