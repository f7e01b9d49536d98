//! Topic and broker configurations, as reported to Kafka clients and set by them.
//!
//! Every Kafka key is reported with its effective value. Some topic keys can be set: they are fields of [`TopicSpec`].
//! The others accept only the value they have.

mod cleanup;

use super::config::KafkaConfig;
use super::errors::AdminError;
use crate::groups::GroupConfig;
use cluster::catalog::{CatalogState, MAX_REPLICAS, Namespace, Topic, TopicChange, TopicSpec};
use kafka_protocol::ResponseError;
use std::ops::RangeBounds;

/// Kafka's type codes in DescribeConfigs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub(crate) enum Type {
    Boolean = 1,
    Text = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
}

/// Kafka's codes for the source of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConfigSource {
    Topic = 1,
    /// Set on the node's command line.
    Node = 4,
    Default = 5,
}

/// A key, its built-in value, and the broker key with the default for all topics.
pub(crate) struct ConfigKey {
    pub name: &'static str,
    pub kind: Type,
    pub default: &'static str,
    pub broker_key: Option<&'static str>,
    pub doc: &'static str,
}

const fn key(
    name: &'static str,
    kind: Type,
    default: &'static str,
    broker_key: Option<&'static str>,
    doc: &'static str,
) -> ConfigKey {
    ConfigKey {
        name,
        kind,
        default,
        broker_key,
        doc,
    }
}

const LONG_MAX: &str = "9223372036854775807";
/// Default for how far a timestamp may be ahead of the node's clock. One hour, as in Kafka (KIP-937): a record from the
/// far future would prevent the deletion of its segment and mislead lookups by time.
pub(crate) const MAX_AHEAD_MS: u64 = 3_600_000;

const MAX_AHEAD: &str = "message.timestamp.after.max.ms";
const MAX_BYTES: &str = "max.message.bytes";
const MIN_IN_SYNC: &str = "min.insync.replicas";
const TIMESTAMP_TYPE: &str = "message.timestamp.type";
const RETAIN_BYTES: &str = "retention.bytes";
const RETAIN_MS: &str = "retention.ms";

/// The topic keys, sorted by name.
#[rustfmt::skip]
pub(crate) const TOPIC_KEYS: &[ConfigKey] = &[
    key(cleanup::POLICY, Type::List, "delete", Some("log.cleanup.policy"), "delete: retention deletes old messages. compact: the newest message of each key is kept."),
    key("compression.gzip.level", Type::Int, "-1", Some("compression.gzip.level"), "Unused: batches are stored as sent."),
    key("compression.lz4.level", Type::Int, "9", Some("compression.lz4.level"), "Unused: batches are stored as sent."),
    key("compression.type", Type::Text, "producer", Some("compression.type"), "Batches are stored as the producer compressed them."),
    key("compression.zstd.level", Type::Int, "3", Some("compression.zstd.level"), "Unused: batches are stored as sent."),
    key(cleanup::TOMBSTONE_MS, Type::Long, "86400000", Some("log.cleaner.delete.retention.ms"), "How long a tombstone stays after its first compaction."),
    key("file.delete.delay.ms", Type::Long, "0", Some("log.segment.delete.delay.ms"), "Files are deleted at once; readers keep what they hold."),
    key("flush.messages", Type::Long, "1", Some("log.flush.interval.messages"), "Every batch is durable before it is acknowledged."),
    key("flush.ms", Type::Long, "0", Some("log.flush.interval.ms"), "Every batch is durable before it is acknowledged."),
    key("follower.replication.throttled.replicas", Type::List, "", None, "Unused."),
    key("index.interval.bytes", Type::Int, "4096", Some("log.index.interval.bytes"), "Bytes between two index entries."),
    key("leader.replication.throttled.replicas", Type::List, "", None, "Unused."),
    key(cleanup::MAX_LAG, Type::Long, LONG_MAX, Some("log.cleaner.max.compaction.lag.ms"), "Older messages are compacted whatever the dirty ratio is."),
    key(MAX_BYTES, Type::Int, "1048588", Some("message.max.bytes"), "Largest batch accepted, in bytes as sent."),
    key(MAX_AHEAD, Type::Long, "3600000", Some("log.message.timestamp.after.max.ms"), "How far ahead of the node's clock a timestamp may be."),
    key("message.timestamp.before.max.ms", Type::Long, LONG_MAX, Some("log.message.timestamp.before.max.ms"), "Timestamps in the past are accepted."),
    key(TIMESTAMP_TYPE, Type::Text, "CreateTime", Some("log.message.timestamp.type"), "Source of the timestamps: CreateTime or LogAppendTime."),
    key(cleanup::DIRTY_RATIO, Type::Double, "0.5", Some("log.cleaner.min.cleanable.ratio"), "Compaction starts once this share of the closed segments is new."),
    key(cleanup::MIN_LAG, Type::Long, "0", Some("log.cleaner.min.compaction.lag.ms"), "Younger messages are not compacted."),
    key(MIN_IN_SYNC, Type::Int, "1", Some(MIN_IN_SYNC), "Replicas that must have a write before it is acknowledged, up to the majority that the store always waits for."),
    key("preallocate", Type::Boolean, "false", Some("log.preallocate"), "Unused."),
    key("remote.storage.enable", Type::Boolean, "false", None, "There is no tiered storage."),
    key(RETAIN_BYTES, Type::Long, "-1", Some("log.retention.bytes"), "Size of a partition in bytes above which old messages are deleted; -1: unlimited."),
    key(RETAIN_MS, Type::Long, "-1", Some("log.retention.ms"), "Milliseconds after which messages are deleted; -1: unlimited."),
    key(cleanup::SEGMENT_BYTES, Type::Int, "536870912", Some("log.segment.bytes"), "Bytes after which a segment is closed. A topic's own value applies if it is compacted, up to the node's."),
    key("segment.index.bytes", Type::Int, "10485760", Some("log.index.size.max.bytes"), "Unused."),
    key("segment.jitter.ms", Type::Long, "0", Some("log.roll.jitter.ms"), "Unused."),
    key(cleanup::SEGMENT_MS, Type::Long, "604800000", Some("log.roll.ms"), "Age at which the active segment of a compacted topic is closed."),
    key("unclean.leader.election.enable", Type::Boolean, "false", Some("unclean.leader.election.enable"), "Never: a leader holds all that a majority has."),
];

/// The settings of a topic.
pub(crate) fn settings(topic: &Topic) -> TopicSpec {
    TopicSpec {
        retain_ms: topic.retain_ms,
        retain_bytes: topic.retain_bytes,
        max_bytes: topic.max_bytes,
        log_append_time: topic.log_append_time,
        max_ahead_ms: topic.max_ahead_ms,
        min_in_sync: topic.min_in_sync,
        cleanup: topic.cleanup,
        ..TopicSpec::default()
    }
}

/// The effective settings of a topic. Its namespace may wait for fewer replicas than when they were set.
pub(crate) fn effective_settings(state: &CatalogState, topic: &Topic) -> TopicSpec {
    let mut settings = settings(topic);
    if let Some(namespace) = state.namespace_by_id(topic.namespace) {
        let most = u8::try_from(acknowledged(state, namespace)).unwrap_or(u8::MAX);
        settings.min_in_sync = settings.min_in_sync.map(|requested| requested.min(most));
    }
    settings
}

/// The settings that differ.
pub(crate) fn changes(before: &TopicSpec, after: &TopicSpec) -> Vec<TopicChange> {
    let all = |settings: &TopicSpec| {
        [
            TopicChange::RetainMs(settings.retain_ms),
            TopicChange::RetainBytes(settings.retain_bytes),
            TopicChange::MaxBytes(settings.max_bytes),
            TopicChange::LogAppendTime(settings.log_append_time),
            TopicChange::MaxAheadMs(settings.max_ahead_ms),
            TopicChange::MinInSync(settings.min_in_sync),
        ]
        .into_iter()
        .chain(settings.cleanup.fields().map(TopicChange::Cleanup))
    };
    let pairs = all(before).zip(all(after));
    pairs.filter(|(old, new)| old != new).map(|(_, new)| new).collect()
}

fn invalid(why: String) -> AdminError {
    AdminError::new(ResponseError::InvalidConfig, why)
}

/// Checks the settings against the namespace's replication.
pub(crate) fn check(settings: &TopicSpec, state: &CatalogState, namespace: &Namespace) -> Result<(), AdminError> {
    let acknowledged = acknowledged(state, namespace);
    match settings.min_in_sync {
        Some(requested) if usize::from(requested) > acknowledged => Err(invalid(format!(
            "invalid value {requested} for configuration {MIN_IN_SYNC}: writes to this topic wait for {acknowledged} of its {} \
             replicas, so set {acknowledged} or less",
            replicas(state, namespace.replication)
        ))),
        _ => Ok(()),
    }
}

/// Checks the settings of compaction against each other.
pub(crate) fn check_cleanup(settings: &TopicSpec) -> Result<(), AdminError> {
    settings.cleanup.check().map_err(|error| invalid(error.to_string()))
}

/// Sets a key. `None` resets it to the node's default.
pub(crate) fn set(
    settings: &mut TopicSpec,
    config: &KafkaConfig,
    name: &str,
    value: Option<&str>,
) -> Result<(), AdminError> {
    let key = find(name)?;
    let value = value.map(str::trim);
    let refuse = |expected: &str| {
        let value = value.unwrap_or_default();
        invalid(format!("invalid value {value} for configuration {name}: {expected}"))
    };
    if let Some(change) = cleanup::parse(name, value) {
        settings.cleanup.apply(change.map_err(refuse)?);
        return Ok(());
    }
    let set = match key.name {
        RETAIN_MS => number(value, -1..).map(|ms| settings.retain_ms = ms),
        RETAIN_BYTES => number(value, ..).map(|bytes| settings.retain_bytes = bytes),
        MAX_BYTES => number(value, 0..=i64::from(i32::MAX)).map(|bytes| settings.max_bytes = bytes),
        MAX_AHEAD => number(value, 0..).map(|ms| settings.max_ahead_ms = ms),
        MIN_IN_SYNC => number(value, 1..=i64::from(u8::MAX)).map(|count| settings.min_in_sync = count),
        TIMESTAMP_TYPE => {
            settings.log_append_time = value == Some("LogAppendTime");
            matches!(value, None | Some("CreateTime" | "LogAppendTime")).then_some(())
        }
        _ => {
            let fixed = built_in(config, key);
            return match value {
                Some(value) if value != fixed => Err(invalid(format!("{} is fixed at {fixed}", key.name))),
                _ => Ok(()),
            };
        }
    };
    set.ok_or_else(|| {
        refuse(match key.name {
            RETAIN_MS => "a number of milliseconds, or -1",
            RETAIN_BYTES => "a number of bytes, or -1",
            MAX_BYTES => "a number of bytes, at least 0",
            MAX_AHEAD => "a number of milliseconds, at least 0",
            MIN_IN_SYNC => "a number of replicas, at least 1",
            _ => "CreateTime or LogAppendTime",
        })
    })
}

/// Parses a setting; `None` if it is invalid. A negative number means that it is not set.
fn number<T: TryFrom<i64>>(value: Option<&str>, range: impl RangeBounds<i64>) -> Option<Option<T>> {
    let Some(value) = value else { return Some(None) };
    let number = value.parse::<i64>().ok().filter(|n| range.contains(n))?;
    Some(T::try_from(number).ok())
}

/// The value of a topic key, with its source.
pub(crate) fn topic_value(settings: &TopicSpec, config: &KafkaConfig, key: &ConfigKey) -> (String, ConfigSource) {
    let own = match key.name {
        RETAIN_MS => settings.retain_ms.map(|v| v.to_string()),
        RETAIN_BYTES => settings.retain_bytes.map(|v| v.to_string()),
        MAX_BYTES => settings.max_bytes.map(|v| v.to_string()),
        MAX_AHEAD => settings.max_ahead_ms.map(|v| v.to_string()),
        MIN_IN_SYNC => settings.min_in_sync.map(|v| v.to_string()),
        TIMESTAMP_TYPE => settings.log_append_time.then(|| "LogAppendTime".to_owned()),
        name => cleanup::value(&settings.cleanup, name),
    };
    own.map_or_else(|| node_value(config, key), |value| (value, ConfigSource::Topic))
}

/// The default that applies to topics without a value of their own.
pub(crate) fn node_value(config: &KafkaConfig, key: &ConfigKey) -> (String, ConfigSource) {
    with_source(key, built_in(config, key))
}

fn with_source(key: &ConfigKey, value: String) -> (String, ConfigSource) {
    let source = match value == key.default {
        true => ConfigSource::Default,
        false => ConfigSource::Node,
    };
    (value, source)
}

fn built_in(config: &KafkaConfig, key: &ConfigKey) -> String {
    match key.name {
        MAX_BYTES => config.max_message_bytes.to_string(),
        cleanup::SEGMENT_BYTES => config.segment_bytes.to_string(),
        _ => key.default.to_owned(),
    }
}

pub(crate) fn find(name: &str) -> Result<&'static ConfigKey, AdminError> {
    let key = TOPIC_KEYS.iter().find(|k| k.name == name);
    key.ok_or_else(|| {
        let name: String = name.chars().take(200).collect();
        invalid(format!("unknown topic config name: {name}"))
    })
}

/// The broker keys that are not defaults for topics.
#[rustfmt::skip]
pub(crate) const BROKER_KEYS: &[ConfigKey] = &[
    key("auto.create.topics.enable", Type::Boolean, "false", None, "Topics must be declared; requests never create them."),
    key("connections.max.idle.ms", Type::Long, "600000", None, "Idle connections are closed after this time."),
    key("default.replication.factor", Type::Int, "1", None, "Replicas of a topic whose namespace sets no number."),
    key("delete.topic.enable", Type::Boolean, "true", None, "Topics can be deleted."),
    key("group.initial.rebalance.delay.ms", Type::Int, "0", None, "How long the first rebalance of a new group waits for more members."),
    key("group.max.session.timeout.ms", Type::Int, "1800000", None, "Longest session timeout of a group member."),
    key("group.min.session.timeout.ms", Type::Int, "6000", None, "Shortest session timeout of a group member."),
    key("max.connections", Type::Int, "2147483647", None, "Maximum number of connections."),
    key("max.incremental.fetch.session.cache.slots", Type::Int, "1000", None, "Fetch sessions kept."),
    key("num.partitions", Type::Int, "1", None, "Partitions of a topic that is created without a number."),
    key("offset.metadata.max.bytes", Type::Int, "4096", None, "Longest metadata of a committed offset."),
    key("offsets.retention.minutes", Type::Int, "10080", None, "How long the offsets of a group without members are kept."),
    key("socket.request.max.bytes", Type::Int, "104857600", None, "Largest request."),
    key("transaction.max.timeout.ms", Type::Int, "900000", None, "Unused: transactions are refused."),
];

/// The effective replication factor of a namespace. `declared` is its REPLICATION clause.
pub(crate) fn replicas(state: &CatalogState, declared: Option<u8>) -> usize {
    let members = state.members().filter(|member| member.holds_data()).count();
    let most = members.clamp(1, usize::from(MAX_REPLICAS));
    declared.map_or(most, |n| usize::from(n).clamp(1, most))
}

/// The number of replicas that have a record before it is acknowledged.
fn acknowledged(state: &CatalogState, namespace: &Namespace) -> usize {
    replicas(state, namespace.replication) / 2 + 1
}

/// The value of a broker key. `replicas` is the number for namespaces without a REPLICATION clause.
pub(crate) fn broker_value(
    config: &KafkaConfig,
    groups: &GroupConfig,
    replicas: usize,
    key: &ConfigKey,
) -> (String, ConfigSource) {
    let value = match key.name {
        // Derived from the number of members, not configured.
        "default.replication.factor" => return (replicas.to_string(), ConfigSource::Default),
        "group.initial.rebalance.delay.ms" => groups.initial_rebalance_delay.as_millis().to_string(),
        "group.max.session.timeout.ms" => groups.session_timeout.end().as_millis().to_string(),
        "group.min.session.timeout.ms" => groups.session_timeout.start().as_millis().to_string(),
        "offset.metadata.max.bytes" => groups.max_offset_metadata.to_string(),
        "offsets.retention.minutes" => match groups.offsets_retention {
            Some(kept) => (kept.as_secs() / 60).to_string(),
            None => i32::MAX.to_string(),
        },
        "connections.max.idle.ms" => config.port.idle.as_millis().to_string(),
        "max.connections" => config.port.connections.to_string(),
        "max.incremental.fetch.session.cache.slots" => config.fetch_sessions.to_string(),
        "socket.request.max.bytes" => config.max_frame.to_string(),
        _ => key.default.to_owned(),
    };
    with_source(key, value)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use cluster::catalog::{Acknowledge, CatalogCommand, MemberCommand, ReplicaSpec};
    use cluster::ids::NodeId;
    use std::time::Duration;

    fn config() -> KafkaConfig {
        KafkaConfig::new("c".into())
    }

    /// A store with this many members, all of which hold data.
    pub(crate) fn members(count: u128) -> CatalogState {
        let mut state = CatalogState::default();
        state.apply(CatalogCommand::JoinNode { node: NodeId(1) }).unwrap();
        for node in 1..=count {
            let spec = ReplicaSpec {
                name: format!("m{node}"),
                at: format!("m{node}:1"),
                clients_at: None,
                http_at: None,
                kafka_at: None,
                hidden: false,
                node: Some(NodeId(node)),
                roles: None,
            };
            let define = MemberCommand::Define {
                spec,
                if_not_exists: false,
            };
            state.apply(CatalogCommand::Member(define)).unwrap();
            let joined = MemberCommand::Joined { node: NodeId(node) };
            state.apply(CatalogCommand::Member(joined)).unwrap();
        }
        state
    }

    #[test]
    fn replicas_are_those_declared_as_far_as_members_go() {
        for (count, declared, expected) in [
            (1, None, 1),
            (1, Some(3), 1),
            (3, None, 3),
            (3, Some(1), 1),
            (3, Some(2), 2),
            (3, Some(5), 3),
            (9, None, 7),
        ] {
            assert_eq!(
                replicas(&members(count), declared),
                expected,
                "{declared:?} of {count} members"
            );
        }
    }

    /// Regression: a broker reported 0 and 1 whatever its command line and the number of members.
    #[test]
    fn broker_keys_report_effective_values() {
        let groups = GroupConfig {
            initial_rebalance_delay: Duration::from_secs(3),
            session_timeout: Duration::from_secs(1)..=Duration::from_secs(9),
            max_offset_metadata: 7,
            offsets_retention: Some(Duration::from_secs(120)),
            ..GroupConfig::default()
        };
        for (name, value, source, built_in) in [
            ("group.initial.rebalance.delay.ms", "3000", ConfigSource::Node, "0"),
            ("group.min.session.timeout.ms", "1000", ConfigSource::Node, "6000"),
            ("group.max.session.timeout.ms", "9000", ConfigSource::Node, "1800000"),
            ("offset.metadata.max.bytes", "7", ConfigSource::Node, "4096"),
            ("offsets.retention.minutes", "2", ConfigSource::Node, "10080"),
            ("default.replication.factor", "3", ConfigSource::Default, "1"),
        ] {
            let key = BROKER_KEYS.iter().find(|key| key.name == name).unwrap();
            let shown = broker_value(&config(), &groups, 3, key);
            assert_eq!(shown, (value.to_owned(), source), "{name}");
            let shown = broker_value(&config(), &GroupConfig::default(), 1, key);
            assert_eq!(shown, (built_in.to_owned(), ConfigSource::Default), "{name}");
        }
    }

    #[test]
    fn settable_keys_are_set_and_unset() {
        let mut settings = TopicSpec::default();
        for (name, value) in [
            (RETAIN_MS, " 60000 "),
            (RETAIN_BYTES, "1000"),
            (MAX_BYTES, "50000"),
            (TIMESTAMP_TYPE, "LogAppendTime"),
            (MAX_AHEAD, "9223372036854775807"),
            (MIN_IN_SYNC, "2"),
            (cleanup::POLICY, "delete"),
            ("compression.type", "producer"),
        ] {
            set(&mut settings, &config(), name, Some(value)).unwrap();
        }
        let expected = TopicSpec {
            retain_ms: Some(60_000),
            retain_bytes: Some(1000),
            max_bytes: Some(50_000),
            log_append_time: true,
            max_ahead_ms: Some(i64::MAX as u64),
            min_in_sync: Some(2),
            ..TopicSpec::default()
        };
        assert_eq!(settings, expected);
        assert_eq!(changes(&TopicSpec::default(), &settings).len(), 6);
        for key in TOPIC_KEYS {
            set(&mut settings, &config(), key.name, None).unwrap();
        }
        assert_eq!(settings, TopicSpec::default());
    }

    #[test]
    fn replicas_in_sync_are_taken_up_to_what_writes_wait_for() {
        for (count, replication, acknowledge, most) in [
            (1, None, Acknowledge::Majority, 1),
            (3, None, Acknowledge::Majority, 2),
            (3, Some(2), Acknowledge::Majority, 2),
            (3, Some(1), Acknowledge::Majority, 1),
            (5, None, Acknowledge::Majority, 3),
            (3, None, Acknowledge::Leader, 2),
        ] {
            let mut state = members(count);
            let define = CatalogCommand::DefineNamespace {
                name: "n".into(),
                if_not_exists: false,
                replication,
                acknowledge,
            };
            state.apply(define).unwrap();
            let namespace = state.namespace("n").unwrap();
            let check = |requested| {
                let min_in_sync = Some(requested);
                let settings = TopicSpec {
                    min_in_sync,
                    ..TopicSpec::default()
                };
                super::check(&settings, &state, namespace).map_err(|error| error.message)
            };
            assert_eq!(check(most), Ok(()), "{count} {replication:?} {acknowledge:?}");
            let refusal = check(most + 1).unwrap_err();
            assert!(refusal.contains(&format!("so set {most} or less")), "{refusal}");
        }
    }

    #[test]
    fn the_reported_value_may_be_set() {
        for key in TOPIC_KEYS {
            let (value, source) = topic_value(&TopicSpec::default(), &config(), key);
            assert_eq!(source, ConfigSource::Default, "{}", key.name);
            set(&mut TopicSpec::default(), &config(), key.name, Some(&value)).unwrap();
        }
    }

    #[test]
    fn invalid_settings_are_refused() {
        let mut settings = TopicSpec::default();
        for (name, value) in [
            (RETAIN_MS, "-2"),
            (RETAIN_MS, "x"),
            (RETAIN_BYTES, ""),
            (MAX_BYTES, "-1"),
            (MAX_BYTES, "3000000000"),
            (TIMESTAMP_TYPE, "logappendtime"),
            (cleanup::POLICY, "burn"),
            (MAX_AHEAD, "-1"),
            (MIN_IN_SYNC, "0"),
            (MIN_IN_SYNC, "all"),
            ("nope", "1"),
        ] {
            let error = set(&mut settings, &config(), name, Some(value)).unwrap_err();
            assert!(error.message.contains(name), "{error:?}");
        }
        assert_eq!(settings, TopicSpec::default());
    }
}
