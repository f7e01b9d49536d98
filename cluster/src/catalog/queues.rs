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

/// One group on one topic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Queue {
    /// Its identity. The catalog assigns it.
    pub id: QueueId,
    /// The topic. The queue ends with it.
    pub topic: TopicId,
    /// The name of the group.
    pub group: Arc<str>,
    /// Which clients use it.
    pub kind: QueueKind,
    /// The first offset in each partition. Partitions beyond the list begin at 0, so added ones skip nothing
    /// (KAFKA-20742).
    pub starts: Vec<i64>,
    /// Set if a Redis client has created it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream_start: Option<StreamStart>,
    /// Who pays for the declaration, and for the unfinished records. Propose the creator's account: the catalog moves
    /// it into the database of the topic.
    pub account: Account,
}

/// The arguments of Redis's XGROUP CREATE.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StreamStart {
    /// The partition that they apply to.
    pub partition: u32,
    /// The two numbers of the id after which the group begins.
    pub last_id: (u64, u64),
    /// The value of ENTRIESREAD.
    pub entries_read: Option<i64>,
}

/// Which clients use a queue. The two kinds have separate names.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum QueueKind {
    /// A share group of Kafka (KIP-932) with this group scope. The group's settings are its rules.
    Share(Scope),
    /// A message group, for TessariQL and Redis clients.
    Message {
        /// Its only partition; `None`: it has all.
        partition: Option<u32>,
        /// Its rules.
        rules: QueueRules,
    },
}

/// How a queue delivers records. `None` means no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QueueRules {
    /// How long a worker may hold a record, in milliseconds.
    pub lock_ms: Option<u64>,
    /// How often a record is delivered.
    pub max_deliveries: Option<u32>,
    /// Most records of a partition that were delivered, and are not finished. Delayed ones count only if it is 1.
    pub max_unfinished: Option<u32>,
    /// Where rejected and exhausted records go. `None`: they are only counted.
    pub dead_letters: Option<DeadLetterTopic>,
}

/// The topic for dead letters. It need not exist. Permissions are checked only when it is chosen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeadLetterTopic {
    /// Namespace, database and name.
    pub path: [String; 3],
    /// The name as it was given.
    pub name: String,
}

/// Why a topic can't take the dead letters of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeadLetterFault {
    /// It was dropped, or never declared.
    #[error("the dead-letter topic does not exist")]
    Missing,
    /// It would lose dead letters, or deliver them again.
    #[error("the dead-letter topic is compacted, or is the queue's own topic")]
    Unfit,
}

impl DeadLetterTopic {
    /// The topic, for the dead letters of a queue on `source`.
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
    /// The first offset in a partition.
    pub fn start(&self, index: u32) -> i64 {
        self.starts.get(index as usize).copied().unwrap_or(0)
    }

    /// The partitions that it has of its topic.
    pub fn partitions(&self, topic: &Topic) -> Range<u32> {
        self.only_partition()
            .map_or(0..topic.partitions.len() as u32, |index| index..index + 1)
    }

    /// Its partition, if it is limited to one.
    pub fn only_partition(&self) -> Option<u32> {
        match self.kind {
            QueueKind::Share(_) => None,
            QueueKind::Message { partition, .. } => partition,
        }
    }

    /// `share` or `message`.
    pub fn type_name(&self) -> &'static str {
        self.share_group_scope().map_or("message", |_| "share")
    }

    /// The group scope of its share group; `None` for a message group.
    pub fn share_group_scope(&self) -> Option<Scope> {
        match self.kind {
            QueueKind::Share(group_scope) => Some(group_scope),
            QueueKind::Message { .. } => None,
        }
    }
}
