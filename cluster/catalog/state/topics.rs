//! Topics in the catalog's state.

use super::super::command::{CatalogCommand, CatalogReply, TopicChange, TopicSpec};
use super::super::error::{CatalogError, ObjectKind};
use super::super::model::{PreviousTopic, Topic};
use super::super::names::check_name;
use super::{CatalogState, MAX_PARTITIONS, name_taken};
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::TopicId;
use uuid::Uuid;

/// The store version from which new topics have a [`Topic::store_version`].
const TOPIC_VERSIONS_VERSION: u32 = 4;

impl CatalogState {
    /// Applies `command`, but refuses it if it adds topics to a database that then has more than `max` topics.
    pub(super) fn apply_with_topic_limit(
        &mut self,
        max: u32,
        command: CatalogCommand,
    ) -> Result<CatalogReply, CatalogError> {
        let first_new = TopicId(self.next.topic);
        let reply = self.apply_command(command)?;
        let grown: BTreeSet<_> = self
            .topics_by_id
            .range(first_new..)
            .map(|(_, topic)| topic.database)
            .collect();
        if grown
            .into_iter()
            .any(|database| self.topics_in(database).count() > max as usize)
        {
            return Err(CatalogError::TooManyTopics { max });
        }
        Ok(reply)
    }

    #[allow(clippy::too_many_arguments)]
    pub(super) fn define_topic(
        &mut self,
        namespace: &str,
        database: &str,
        name: String,
        if_not_exists: bool,
        spec: TopicSpec,
        uuid: Uuid,
        now_ms: i64,
    ) -> Result<CatalogReply, CatalogError> {
        check_name(ObjectKind::Topic, &name)?;
        let row = self.find_database(namespace, database)?.clone();
        if let Some(topic) = self.topics.get(&(row.id, name.clone())) {
            if topic.is_restoring {
                return name_taken(ObjectKind::Topic, format!("{name}, which is being restored,"), false);
            }
            let topic = topic.clone();
            return name_taken(ObjectKind::Topic, name, if_not_exists).map(|_| CatalogReply::Topic(topic));
        }
        check_partitions(spec.partitions, 1)?;
        spec.cleanup.check()?;
        let id = TopicId(self.next.topic);
        self.next.topic += 1;
        let retain_ms = self.retain_ms_for(namespace, &spec);
        let mut topic = Topic {
            id,
            uuid,
            namespace: row.namespace,
            database: row.id,
            namespace_name: namespace.to_owned(),
            database_name: database.to_owned(),
            name,
            created_ms: now_ms,
            store_version: if self.store_version >= TOPIC_VERSIONS_VERSION {
                self.store_version
            } else {
                0
            },
            ..Topic::default()
        };
        let partitions = spec.partitions;
        topic.set_settings(TopicSpec { retain_ms, ..spec });
        self.place_new_topic(&mut topic, partitions);
        self.check_capacity_for(&topic)?;
        Ok(CatalogReply::Topic(self.put_topic(topic)))
    }

    /// Places the partitions of a new topic on ranges. If a dropped topic had the same name, the new topic records it
    /// in `previous` and reuses its ranges.
    pub(super) fn place_new_topic(&mut self, topic: &mut Topic, partitions: u32) {
        topic.previous = self.dropped.last(&topic.full_name()).map(|dropped| PreviousTopic {
            topic: dropped.id,
            producers: self.next.producer_id,
        });
        self.place_partitions(topic, partitions);
    }

    pub(super) fn put_topic(&mut self, topic: Topic) -> Arc<Topic> {
        let topic = Arc::new(topic);
        self.topics.insert((topic.database, topic.name.clone()), topic.clone());
        if let Some(before) = self.topics_by_id.insert(topic.id, topic.clone()) {
            self.charges.remove(self.topic_charge(&before));
        }
        self.charges.add(self.topic_charge(&topic));
        self.topics_by_uuid.insert(topic.uuid, topic.clone());
        topic
    }

    pub(super) fn alter_topic(&mut self, id: TopicId, changes: Vec<TopicChange>) -> Result<CatalogReply, CatalogError> {
        let mut topic = (**self.find_topic(id)?).clone();
        let needs_capacity = changes
            .iter()
            .any(|change| !is_of_retention(change) && differs(&topic, change));
        // Apply all cleanup changes first, and validate them together, because these settings depend on each other.
        for change in &changes {
            if let TopicChange::Cleanup(change) = change {
                topic.cleanup.apply(*change);
            }
        }
        topic.cleanup.check()?;
        for change in changes {
            match change {
                TopicChange::Partitions(count) => {
                    check_partitions(count, topic.partitions.len() as u32 + 1)?;
                    self.grow_queues(id, count)?;
                    self.place_partitions(&mut topic, count);
                }
                TopicChange::RetainMs(v) => topic.retain_ms = v,
                TopicChange::RetainBytes(v) => topic.retain_bytes = v,
                TopicChange::MaxBytes(v) => topic.max_bytes = v,
                TopicChange::LogAppendTime(v) => topic.log_append_time = v,
                TopicChange::MaxAheadMs(v) => topic.max_ahead_ms = v,
                TopicChange::MaxBehindMs(v) => topic.max_behind_ms = v,
                TopicChange::MinInSync(v) => topic.min_in_sync = v,
                TopicChange::KafkaConfig(name, Some(value)) => drop(topic.kafka_configs.insert(name, value)),
                TopicChange::KafkaConfig(name, None) => drop(topic.kafka_configs.remove(&name)),
                TopicChange::Cleanup(_) => {}
            }
        }
        if needs_capacity {
            self.check_capacity_for(&topic)?;
        }
        Ok(CatalogReply::Topic(self.put_topic(topic)))
    }

    pub(super) fn drop_topic(&mut self, id: TopicId) -> Result<CatalogReply, CatalogError> {
        let topic = self.find_topic(id)?.clone();
        self.keep_or_unplace(&topic);
        self.drop_queues_of(id);
        self.topics_by_id.remove(&id);
        self.topics_by_uuid.remove(&topic.uuid);
        self.topics.remove(&(topic.database, topic.name.clone()));
        self.charges.remove(self.topic_charge(&topic));
        if !topic.is_restoring {
            self.dropped.remember(&topic);
        }
        Ok(CatalogReply::Topic(topic))
    }
}

/// Whether `change` would alter the topic. Changes without an effect do reach the catalog: a member can't filter them
/// out, because its own view of the catalog may be outdated.
fn differs(topic: &Topic, change: &TopicChange) -> bool {
    match change {
        TopicChange::Partitions(count) => topic.partitions.len() != *count as usize,
        TopicChange::RetainMs(v) => topic.retain_ms != *v,
        TopicChange::RetainBytes(v) => topic.retain_bytes != *v,
        TopicChange::MaxBytes(v) => topic.max_bytes != *v,
        TopicChange::LogAppendTime(v) => topic.log_append_time != *v,
        TopicChange::MaxAheadMs(v) => topic.max_ahead_ms != *v,
        TopicChange::MaxBehindMs(v) => topic.max_behind_ms != *v,
        TopicChange::MinInSync(v) => topic.min_in_sync != *v,
        TopicChange::KafkaConfig(name, value) => topic.kafka_configs.get(name) != value.as_ref(),
        TopicChange::Cleanup(change) => !topic.cleanup.fields().contains(change),
    }
}

/// Whether a change sets the retention, or removes a Kafka setting. Such changes are allowed even if the tenant has
/// used up its share of the catalog. They add a few bytes at most, and the tenant may need them to free disk space.
fn is_of_retention(change: &TopicChange) -> bool {
    const MAX_DIGITS: usize = 20;
    match change {
        TopicChange::KafkaConfig(name, Some(value)) => name.starts_with("retention.") && value.len() <= MAX_DIGITS,
        other => matches!(
            other,
            TopicChange::RetainMs(_) | TopicChange::RetainBytes(_) | TopicChange::KafkaConfig(_, None)
        ),
    }
}

fn check_partitions(requested: u32, least: u32) -> Result<(), CatalogError> {
    let why = if requested < least && least > 1 {
        format!("the count can only grow, and the topic has {}", least - 1)
    } else if requested < least {
        "a topic needs at least one".to_owned()
    } else if requested > MAX_PARTITIONS {
        format!("a topic may have at most {MAX_PARTITIONS}")
    } else {
        return Ok(());
    };
    Err(CatalogError::InvalidPartitions { requested, why })
}
