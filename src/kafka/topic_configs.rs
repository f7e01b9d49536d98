//! Topic, broker and group configurations, as reported to Kafka clients and set by them.
//!
//! A topic accepts every topic key of Kafka, and keeps the value to report it back. Some keys also set a field of the
//! topic ([`fields`]), and [`broker::topic_encoding`] reads those about compression. The other keys have no effect
//! ([`ignored`]). A valid value is refused only if the client would rely on a guarantee that the store does not give,
//! as with a `min.insync.replicas` above the majority.

mod adoption;
mod fields;
mod ignored;
mod keys;
#[cfg(test)]
pub(crate) mod tests;
mod values;

pub use adoption::{DifferentDefault, adopt_settings, different_defaults, translate_settings};
pub(crate) use ignored::log_ignored;
pub(crate) use keys::{ADVERTISED_LISTENERS, BROKER_KEYS, ConfigKey, GROUP_KEYS, TOPIC_KEYS};

use super::config::KafkaConfig;
use super::errors::AdminError;
use cluster::catalog::{CatalogState, Topic, TopicChange, TopicSpec};
use consumer_groups::GroupConfig;
use kafka_protocol::ResponseError;
use keys::{MAX_BYTES, MIN_IN_SYNC, REMOTE_STORAGE, SEGMENT_BYTES};

/// Kafka's codes for the source of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConfigSource {
    Topic = 1,
    /// Set on the node's command line.
    Node = 4,
    Default = 5,
    Group = 8,
}

pub(crate) fn settings(topic: &Topic) -> TopicSpec {
    TopicSpec {
        retain_ms: topic.retain_ms,
        retain_bytes: topic.retain_bytes,
        max_bytes: topic.max_bytes,
        log_append_time: topic.log_append_time,
        max_ahead_ms: topic.max_ahead_ms,
        max_behind_ms: topic.max_behind_ms,
        min_in_sync: topic.min_in_sync,
        cleanup: topic.cleanup,
        kafka_configs: topic.kafka_configs.clone(),
        ..TopicSpec::default()
    }
}

/// The settings of a topic as they take effect. A write waits only for a majority of the replicas, so a higher
/// `min.insync.replicas` is reported as that majority.
///
/// Such a value can arise as follows. A topic with one replica may be given the value 3, which then acts as 1. If the
/// topic later gets three replicas, the value is reported as 2.
pub(crate) fn effective_settings(state: &CatalogState, topic: &Topic) -> TopicSpec {
    let mut settings = settings(topic);
    let namespace = state.namespace_by_id(topic.namespace);
    let replicas = state.replicas(namespace.and_then(|namespace| namespace.replication));
    if !waits_for_enough(&settings, replicas) {
        settings.min_in_sync = u8::try_from(majority(replicas)).ok();
    }
    settings
}

/// Builds the catalog changes that copy configuration values from `settings` to a topic. `is_named` selects the keys to
/// copy. A key is set even if the topic already has that value.
pub(crate) fn changes(settings: &TopicSpec, is_named: impl Fn(&str) -> bool) -> Vec<TopicChange> {
    let of_key = |key: &ConfigKey| {
        let text = TopicChange::KafkaConfig(key.name.to_owned(), settings.kafka_configs.get(key.name).cloned());
        fields::change(settings, key.name).into_iter().chain([text])
    };
    TOPIC_KEYS
        .iter()
        .filter(|key| is_named(key.name))
        .flat_map(of_key)
        .collect()
}

fn invalid(why: String) -> AdminError {
    AdminError::new(ResponseError::InvalidConfig, why)
}

/// Whether a majority of the replicas is enough to satisfy `min.insync.replicas`. As in Kafka, the setting is capped at
/// the number of replicas (KIP-966).
fn waits_for_enough(settings: &TopicSpec, replicas: usize) -> bool {
    settings.min_in_sync.map_or(1, usize::from).min(replicas) <= majority(replicas)
}

/// How many of `replicas` must have a record before it is acknowledged.
fn majority(replicas: usize) -> usize {
    replicas / 2 + 1
}

/// Fails if `min.insync.replicas`, capped at the number of replicas, is more than a majority of them. Writes wait only
/// for a majority. `replication` is the replication factor set on the topic's namespace, if any.
pub(crate) fn check(settings: &TopicSpec, state: &CatalogState, replication: Option<u8>) -> Result<(), AdminError> {
    let replicas = state.replicas(replication);
    if waits_for_enough(settings, replicas) {
        return Ok(());
    }
    let requested = settings.min_in_sync.unwrap_or_default();
    let majority = majority(replicas);
    Err(invalid(format!(
        "invalid value {requested} for configuration {MIN_IN_SYNC}: writes to this topic wait for {majority} of its \
         {replicas} replicas, so set {majority} or less"
    )))
}

/// Checks that the topic's compaction settings do not contradict each other.
pub(crate) fn check_cleanup(settings: &TopicSpec) -> Result<(), AdminError> {
    settings.cleanup.check().map_err(|error| invalid(error.to_string()))
}

impl ConfigKey {
    /// Validates a value of this key, and returns it in the form that Kafka reports.
    pub(crate) fn check(&self, value: &str) -> Result<String, AdminError> {
        let normal = self.values.normalise(value);
        normal.ok_or_else(|| self.refusal(value, &self.values.expected()))
    }

    fn refusal(&self, value: &str, why: &str) -> AdminError {
        invalid(format!(
            "invalid value {:.200} for configuration {}: {why}",
            value.trim(),
            self.name
        ))
    }
}

/// Sets the Kafka topic configuration `name`. A `value` of `None` resets it to the node's default.
pub(crate) fn set(settings: &mut TopicSpec, name: &str, value: Option<&str>) -> Result<(), AdminError> {
    let key = find(name)?;
    let Some(value) = value else {
        fields::set(settings, name, None);
        settings.kafka_configs.remove(name);
        return Ok(());
    };
    let value = key.check(value)?;
    if name == REMOTE_STORAGE && value == "true" {
        return Err(key.refusal(&value, "there is no tiered storage"));
    }
    fields::set(settings, name, Some(&value));
    settings.kafka_configs.insert(name.to_owned(), value);
    Ok(())
}

/// The value of a topic's setting; `None` for an unknown key.
pub fn topic_setting(topic: &Topic, config: &KafkaConfig, name: &str) -> Option<String> {
    Some(topic_value(&settings(topic), config, find(name).ok()?).0)
}

/// The value of the topic config `key`, and the source of that value.
pub(crate) fn topic_value(settings: &TopicSpec, config: &KafkaConfig, key: &ConfigKey) -> (String, ConfigSource) {
    let field = fields::get(settings, key.name);
    // A setting is stored twice: as a typed field, and as the text that a Kafka client sent. TessariQL changes only the
    // field, so report the text only if it still matches the field.
    let is_current = |text: &&String| {
        let mut from_text = TopicSpec::default();
        fields::set(&mut from_text, key.name, Some(text));
        fields::get(&from_text, key.name) == field
    };
    let as_set = settings.kafka_configs.get(key.name).filter(is_current).cloned();
    let own = as_set.or(field);
    own.map_or_else(|| node_value(config, key), |value| (value, ConfigSource::Topic))
}

/// The value and source of a topic configuration key for topics that do not set the key themselves.
pub(crate) fn node_value(config: &KafkaConfig, key: &ConfigKey) -> (String, ConfigSource) {
    match key.name {
        MAX_BYTES => with_source(key, config.max_message_bytes.to_string()),
        SEGMENT_BYTES => with_source(key, config.segment_bytes.to_string()),
        _ => (key.default.to_owned(), ConfigSource::Default),
    }
}

fn with_source(key: &ConfigKey, value: String) -> (String, ConfigSource) {
    let source = if value == key.default {
        ConfigSource::Default
    } else {
        ConfigSource::Node
    };
    (value, source)
}

pub(crate) fn find(name: &str) -> Result<&'static ConfigKey, AdminError> {
    let key = TOPIC_KEYS.iter().find(|k| k.name == name);
    key.ok_or_else(|| invalid(format!("unknown topic config name: {name:.200}")))
}

/// The value and source of a broker configuration key. `replicas` is the store's default replication factor.
pub(crate) fn broker_value(
    config: &KafkaConfig,
    groups: &GroupConfig,
    replicas: usize,
    key: &ConfigKey,
) -> (String, ConfigSource) {
    let value = match key.name {
        // Report the source as `Default`, because the replication factor follows from the number of members.
        "default.replication.factor" => return (replicas.to_string(), ConfigSource::Default),
        "group.initial.rebalance.delay.ms" => groups.initial_rebalance_delay.as_millis().to_string(),
        "group.max.session.timeout.ms" => groups.session_timeout.end().as_millis().to_string(),
        "group.min.session.timeout.ms" => groups.session_timeout.start().as_millis().to_string(),
        "offset.metadata.max.bytes" => groups.max_offset_metadata.to_string(),
        "offsets.retention.minutes" => match groups.offsets_retention {
            Some(kept) => (kept.as_secs() / 60).to_string(),
            None => i32::MAX.to_string(),
        },
        "auto.create.topics.enable" => config.auto_create_limit.is_some().to_string(),
        "num.partitions" => config.partitions.to_string(),
        "connections.max.idle.ms" => config.port.idle.as_millis().to_string(),
        "max.connections" => config.port.connections.to_string(),
        "max.incremental.fetch.session.cache.slots" => config.fetch_sessions.to_string(),
        "socket.request.max.bytes" => config.max_frame.to_string(),
        _ => key.default.to_owned(),
    };
    with_source(key, value)
}
