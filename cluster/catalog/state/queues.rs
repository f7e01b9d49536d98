//! Queues in the catalog's state.

use super::charges::row_bytes;
use super::{CatalogState, name_taken, unknown};
use crate::accounts::{Charge, Charges};
use crate::command::CatalogReply;
use crate::error::{CatalogError, ObjectKind};
use crate::model::Scope;
use crate::names::MAX_GROUP_ID;
use crate::queues::{Queue, QueueKind, QueueRules};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;
use storage::ids::{PartitionId, QueueId, TopicId};

/// The most bytes that the declarations of all queues may take together.
const MAX_QUEUE_BYTES: u64 = 64 << 20;

/// The bytes that a queue is charged for each of its partitions, because listings and the backup have an entry for each
/// partition.
const PARTITION_BYTES: u64 = 256;

/// The maximum number of dropped message groups (groups of TessariQL or Redis clients) whose names the catalog
/// remembers for each topic. Each name is stored as an 8-byte hash.
const MAX_DROPPED_GROUPS: usize = 64;

/// The store version of [`DefineQueueOnNewTopic`](crate::CatalogCommand::DefineQueueOnNewTopic).
const NEW_TOPIC_QUEUES_VERSION: u32 = 4;

/// Identifies a queue by name: the group scope (only for a share group), the group's name, the topic, and the partition
/// (only for a queue of one partition).
type NameKey = (Option<Scope>, Arc<str>, TopicId, Option<u32>);

/// The declared queues.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "QueueRows", into = "QueueRows")]
pub(super) struct DeclaredQueues {
    by_id: OrdMap<(TopicId, QueueId), Arc<Queue>>,
    by_name: OrdMap<NameKey, Arc<Queue>>,
    charges: Charges,
    /// For each topic: the name hashes of its dropped message groups, oldest first.
    dropped: OrdMap<TopicId, Vec<u64>>,
    last_id: QueueId,
}

#[derive(Serialize, Deserialize)]
struct QueueRows {
    queues: Vec<Arc<Queue>>,
    dropped: Vec<(TopicId, Vec<u64>)>,
    last_id: QueueId,
}

impl From<QueueRows> for DeclaredQueues {
    fn from(rows: QueueRows) -> Self {
        let mut declared = Self {
            dropped: rows.dropped.into_iter().collect(),
            last_id: rows.last_id,
            ..Self::default()
        };
        rows.queues.into_iter().for_each(|queue| declared.insert(queue));
        declared
    }
}

impl From<DeclaredQueues> for QueueRows {
    fn from(declared: DeclaredQueues) -> Self {
        Self {
            queues: declared.by_id.values().cloned().collect(),
            dropped: declared.dropped.into_iter().collect(),
            last_id: declared.last_id,
        }
    }
}

fn name_key(queue: &Queue) -> NameKey {
    (
        queue.share_group_scope(),
        queue.group.clone(),
        queue.topic,
        queue.only_partition(),
    )
}

fn name_hash(group: &str) -> u64 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc64Nvme, group.as_bytes())
}

fn charge(queue: &Queue) -> Charge {
    let partitions = queue.only_partition().map_or(queue.starts.len(), |_| 1);
    (queue.account, row_bytes(queue) + PARTITION_BYTES * partitions as u64)
}

impl DeclaredQueues {
    /// Leaves the next `count` ids unused. They count as those of dropped queues.
    pub(super) fn skip_ids(&mut self, count: u64) {
        self.last_id.0 += count;
    }

    /// Adds a queue with a new id, unless a queue with the same name exists.
    pub(super) fn add(&mut self, queue: Queue) {
        if !self.by_name.contains_key(&name_key(&queue)) {
            self.last_id.0 += 1;
            self.insert(Arc::new(Queue {
                id: self.last_id,
                ..queue
            }));
        }
    }

    fn check_capacity(&self, queue: &Queue) -> Result<(), CatalogError> {
        if charge(queue).1 > self.charges.remaining_capacity(queue.account, MAX_QUEUE_BYTES) {
            return Err(CatalogError::NoCapacity);
        }
        Ok(())
    }

    /// Returns a copy in which `change` is applied to each of `queues`. Fails if an account lacks the capacity for the
    /// change.
    fn with_changed<'q>(
        &self,
        queues: impl Iterator<Item = &'q Arc<Queue>>,
        change: impl Fn(&mut Queue),
    ) -> Result<Self, CatalogError> {
        let mut changed = self.clone();
        for queue in queues {
            changed.charges.remove(charge(queue));
            let mut queue = Queue::clone(queue);
            change(&mut queue);
            changed.check_capacity(&queue)?;
            changed.insert(Arc::new(queue));
        }
        Ok(changed)
    }

    fn note_dropped(&mut self, queue: &Queue) {
        let hash = name_hash(&queue.group);
        let dropped = self.dropped.entry(queue.topic).or_default();
        dropped.retain(|other| *other != hash);
        dropped.push(hash);
        if dropped.len() > MAX_DROPPED_GROUPS {
            dropped.remove(0);
        }
    }

    pub(super) fn insert(&mut self, queue: Arc<Queue>) {
        self.charges.add(charge(&queue));
        self.by_name.insert(name_key(&queue), queue.clone());
        self.by_id.insert((queue.topic, queue.id), queue);
    }
}

impl CatalogState {
    /// Whether the store version allows one batch to declare a topic and its queues.
    pub fn has_queues_on_new_topics(&self) -> bool {
        self.store_version >= NEW_TOPIC_QUEUES_VERSION
    }

    /// The bytes that the tenants' queues take in the catalog, and the limit for all tenants together.
    pub fn queue_charges(&self) -> (Charges, u64) {
        (self.queues.charges.clone(), MAX_QUEUE_BYTES)
    }

    /// All queues, sorted by topic.
    pub fn queues(&self) -> impl Iterator<Item = &Arc<Queue>> {
        self.queues.by_id.values()
    }

    /// The queues of a topic, the oldest first.
    pub fn queues_of(&self, topic: TopicId) -> impl Iterator<Item = &Arc<Queue>> {
        let all = (topic, QueueId(0))..=(topic, QueueId(u64::MAX));
        self.queues.by_id.range(all).map(|(_, queue)| queue)
    }

    pub fn queue(&self, topic: TopicId, id: QueueId) -> Option<&Arc<Queue>> {
        self.queues.by_id.get(&(topic, id))
    }

    /// Whether the queue existed and was dropped. False for a new queue that this state has not seen yet.
    pub fn was_queue_dropped(&self, topic: TopicId, id: QueueId) -> bool {
        id <= self.queues.last_id && self.queue(topic, id).is_none()
    }

    /// Whether a message group with this name was recently dropped from the topic. The group may have been declared
    /// again since.
    pub fn was_message_group(&self, topic: TopicId, group: &str) -> bool {
        let dropped = self.queues.dropped.get(&topic);
        dropped.is_some_and(|hashes| hashes.contains(&name_hash(group)))
    }

    /// The queues of the message group with this name: either one queue for the whole topic, or separate queues for
    /// single partitions.
    pub fn message_queues(&self, topic: TopicId, group: &str) -> impl Iterator<Item = &Arc<Queue>> + use<'_> {
        let key = |partition| (None, Arc::from(group), topic, partition);
        self.queues
            .by_name
            .range(key(None)..=key(Some(u32::MAX)))
            .map(|(_, queue)| queue)
    }

    /// The queue of a share group on a topic.
    pub fn share_queue(&self, group_scope: Scope, group: &str, topic: TopicId) -> Option<&Arc<Queue>> {
        self.queues.by_name.get(&(Some(group_scope), group.into(), topic, None))
    }

    /// The queues of a share group.
    pub fn share_queues(&self, group_scope: Scope, group: &str) -> impl Iterator<Item = &Arc<Queue>> {
        self.share_queues_from(group_scope, group)
            .take_while(move |queue| *queue.group == *group)
    }

    /// The queues of the share groups in a group scope, sorted by group id and starting at `group`.
    pub fn share_queues_from(&self, group_scope: Scope, group: &str) -> impl Iterator<Item = &Arc<Queue>> {
        let later = self
            .queues
            .by_name
            .range((Some(group_scope), Arc::from(group), TopicId(0), None)..);
        later
            .map(|(_, queue)| queue)
            .take_while(move |queue| queue.share_group_scope() == Some(group_scope))
    }

    /// The current rules of a queue. For a share group, they are derived from the group's settings.
    pub fn queue_rules(&self, queue: &Queue) -> QueueRules {
        match &queue.kind {
            QueueKind::Share(group_scope) => self.group_settings(*group_scope, &queue.group).share_rules(),
            QueueKind::Message { rules, .. } => rules.clone(),
        }
    }

    pub(super) fn define_queue(&mut self, mut queue: Queue) -> Result<CatalogReply, CatalogError> {
        let partitions = self.find_topic(queue.topic)?.partitions.len();
        if !(1..=MAX_GROUP_ID).contains(&queue.group.len()) {
            return Err(CatalogError::InvalidValue(format!(
                "a group's name must have 1 to {MAX_GROUP_ID} bytes"
            )));
        }
        let overlaps = |other: &Arc<Queue>| {
            queue
                .only_partition()
                .zip(other.only_partition())
                .is_none_or(|(own, other)| own == other)
        };
        let is_taken = match queue.share_group_scope() {
            Some(group_scope) if !self.has_scope(group_scope) => {
                return Err(unknown(ObjectKind::Group, &queue.group));
            }
            Some(group_scope) => self.share_queue(group_scope, &queue.group, queue.topic).is_some(),
            None => self.message_queues(queue.topic, &queue.group).any(overlaps),
        };
        if is_taken {
            return name_taken(
                ObjectKind::Group,
                queue.group.to_string(),
                queue.share_group_scope().is_some(),
            );
        }
        if queue.only_partition().is_none() {
            queue.starts.resize(partitions, 0);
        }
        queue.account = self.queue_account(&queue);
        self.queues.check_capacity(&queue)?;
        self.queues.add(queue);
        Ok(CatalogReply::Done)
    }

    /// Returns a copy of the declared queues in which the topic's queues also consume the `added` partitions. Fails if
    /// the larger queues would exceed an account's share of the limit.
    fn grown_queues(&self, topic: TopicId, added: Range<u32>) -> Result<DeclaredQueues, CatalogError> {
        let whole = self.queues_of(topic).filter(|queue| queue.only_partition().is_none());
        let mut grown = self
            .queues
            .with_changed(whole, |queue| queue.starts.resize(added.end as usize, 0))?;
        // Redis clients declare a separate queue for each partition. A group that has queues for all existing
        // partitions gets queues for the new partitions, too.
        for first in self.queues_of(topic).filter(|queue| queue.only_partition() == Some(0)) {
            if self.message_queues(topic, &first.group).count() < added.start as usize {
                continue;
            }
            for index in added.clone() {
                let queue = Queue {
                    kind: QueueKind::Message {
                        partition: Some(index),
                        rules: self.queue_rules(first),
                    },
                    starts: Vec::new(),
                    stream_start: None,
                    ..Queue::clone(first)
                };
                grown.check_capacity(&queue)?;
                grown.add(queue);
            }
        }
        Ok(grown)
    }

    /// Extends a topic's queues to a larger number of partitions.
    pub(super) fn grow_queues(&mut self, topic: TopicId, partitions: u32) -> Result<(), CatalogError> {
        let added = self.find_topic(topic)?.partitions.len() as u32..partitions;
        self.queues = self.grown_queues(topic, added).map_err(|_| {
            CatalogError::InvalidValue(format!(
                "the topic has too many queues for {partitions} partitions; drop some of their groups"
            ))
        })?;
        Ok(())
    }

    /// Lets the queues of a partition start at its first offset.
    pub(super) fn rewind_queues(&mut self, partition: PartitionId) {
        for mut queue in Vec::from_iter(self.queues_of(partition.topic).cloned()) {
            self.queues.charges.remove(charge(&queue));
            if let Some(start) = Arc::make_mut(&mut queue).starts.get_mut(partition.index as usize) {
                *start = 0;
            }
            self.queues.insert(queue);
        }
    }

    pub(super) fn alter_queues(
        &mut self,
        topic: TopicId,
        group: &str,
        changes: &QueueRules,
    ) -> Result<(), CatalogError> {
        if self.message_queues(topic, group).next().is_none() {
            return Err(unknown(ObjectKind::Group, group));
        }
        self.queues = self.queues.with_changed(self.message_queues(topic, group), |queue| {
            if let QueueKind::Message { rules, .. } = &mut queue.kind {
                rules.update(changes.clone());
            }
        })?;
        Ok(())
    }

    /// Drops a topic's queues. Also removes the catalog's list of the message groups that were dropped from this topic.
    pub(super) fn drop_queues_of(&mut self, topic: TopicId) {
        self.drop_queues(self.queues_of(topic).map(|queue| (topic, queue.id)).collect());
        self.queues.dropped.remove(&topic);
    }

    pub(super) fn drop_queues(&mut self, ids: Vec<(TopicId, QueueId)>) {
        for id in ids {
            if let Some(queue) = self.queues.by_id.remove(&id) {
                self.queues.by_name.remove(&name_key(&queue));
                self.queues.charges.remove(charge(&queue));
                if matches!(queue.kind, QueueKind::Message { .. }) {
                    self.queues.note_dropped(&queue);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_hash_of_a_dropped_group_has_its_released_form() {
        assert_eq!(name_hash("123456789"), 0xae8b_1486_0a79_9888);
    }
}
