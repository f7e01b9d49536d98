//! The configuration keys of Kafka 4.4, with Kafka's bounds for their values.

use super::values::Values::{self, Boolean, GzipLevel, Int, Long, OneOf, Policies, Ratio, Replicas};
use cluster::catalog::GroupSetting::{self, *};

/// A configuration key with its valid values and its built-in default.
pub(crate) struct ConfigKey {
    pub name: &'static str,
    pub values: Values,
    pub default: &'static str,
    /// The name of the broker configuration key that provides the default for this topic key, such as
    /// `log.cleanup.policy` for `cleanup.policy`.
    pub broker_key: Option<&'static str>,
    pub doc: &'static str,
}

const fn key(
    name: &'static str,
    values: Values,
    default: &'static str,
    broker_key: Option<&'static str>,
    doc: &'static str,
) -> ConfigKey {
    ConfigKey {
        name,
        values,
        default,
        broker_key,
        doc,
    }
}

const INT_MAX: i32 = i32::MAX;
pub(super) const LONG_MAX: &str = "9223372036854775807";

pub(crate) const ADVERTISED_LISTENERS: &str = "advertised.listeners";
pub(super) const COMPRESSION: &str = "compression.type";
pub(super) const DIRTY_RATIO: &str = "min.cleanable.dirty.ratio";
pub(super) const MAX_AHEAD: &str = "message.timestamp.after.max.ms";
pub(super) const MAX_BEHIND: &str = "message.timestamp.before.max.ms";
pub(super) const MAX_BYTES: &str = "max.message.bytes";
pub(super) const MAX_LAG: &str = "max.compaction.lag.ms";
pub(super) const MIN_IN_SYNC: &str = "min.insync.replicas";
pub(super) const MIN_LAG: &str = "min.compaction.lag.ms";
pub(super) const POLICY: &str = "cleanup.policy";
pub(super) const REMOTE_STORAGE: &str = "remote.storage.enable";
pub(super) const RETAIN_BYTES: &str = "retention.bytes";
pub(super) const RETAIN_MS: &str = "retention.ms";
pub(super) const SEGMENT_BYTES: &str = "segment.bytes";
pub(super) const SEGMENT_MS: &str = "segment.ms";
pub(super) const TIMESTAMP_TYPE: &str = "message.timestamp.type";
pub(super) const TOMBSTONE_MS: &str = "delete.retention.ms";

/// The documentation of each key that never has an effect begins with these words.
pub(super) const NO_EFFECT: &str = "No effect";
const NO_INDEX: &str = "No effect: the store sizes its indexes itself.";
const NO_THROTTLE: &str = "No effect: ALTER STORE MOVE RATE limits the copying of replicas.";
const NO_TIERS: &str = "No effect: there is no tiered storage.";
const SYNCED: &str = "No effect: every batch is on disk before it is acknowledged.";

/// The topic keys, sorted by name.
#[rustfmt::skip]
pub(crate) const TOPIC_KEYS: &[ConfigKey] = &[
    key(POLICY, Policies, "delete", Some("log.cleanup.policy"),
        "delete: retention deletes old messages. compact: the newest message of each key is kept."),
    key("compression.gzip.level", GzipLevel, "-1", Some("compression.gzip.level"),
        "The level for batches that compression.type converts to gzip."),
    key("compression.lz4.level", Int(1, 17), "9", Some("compression.lz4.level"),
        "No effect: batches are converted to lz4 in its fast mode, as with Kafka's default level."),
    key(COMPRESSION, OneOf(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]), "producer",
        Some(COMPRESSION), "The codec in which new batches are stored; producer: as they are sent."),
    key("compression.zstd.level", Int(-131_072, 22), "3", Some("compression.zstd.level"),
        "The level for batches that compression.type converts to zstd."),
    key(TOMBSTONE_MS, Long(0), "86400000", Some("log.cleaner.delete.retention.ms"),
        "How long a tombstone stays after its first compaction."),
    key("errors.deadletterqueue.group.enable", Boolean, "false", None,
        "No effect: a topic accepts dead letters if the user who chose it may write to it."),
    key("file.delete.delay.ms", Long(0), "60000", Some("log.segment.delete.delay.ms"),
        "No effect: files are deleted at once, and readers keep what they hold."),
    key("flush.messages", Long(1), LONG_MAX, Some("log.flush.interval.messages"), SYNCED),
    key("flush.ms", Long(0), LONG_MAX, None, SYNCED),
    key("follower.replication.throttled.replicas", Replicas, "", None, NO_THROTTLE),
    key("index.interval.bytes", Int(0, INT_MAX), "4096", Some("log.index.interval.bytes"), NO_INDEX),
    key("leader.replication.throttled.replicas", Replicas, "", None, NO_THROTTLE),
    key("local.retention.bytes", Long(-2), "-2", Some("log.local.retention.bytes"), NO_TIERS),
    key("local.retention.ms", Long(-2), "-2", Some("log.local.retention.ms"), NO_TIERS),
    key(MAX_LAG, Long(1), LONG_MAX, Some("log.cleaner.max.compaction.lag.ms"),
        "Older messages are compacted whatever the dirty ratio is."),
    key("max.decompressed.message.bytes", Int(1, INT_MAX), "2147483639", Some("max.decompressed.message.bytes"),
        "No effect: the node has one limit for decompressed batches."),
    key(MAX_BYTES, Int(0, INT_MAX), "1048588", Some("message.max.bytes"),
        "Largest batch accepted, in bytes: both as sent, and in the codec of compression.type."),
    key(MAX_AHEAD, Long(0), "3600000", Some("log.message.timestamp.after.max.ms"),
        "How far ahead of the node's clock a timestamp may be."),
    key(MAX_BEHIND, Long(0), LONG_MAX, Some("log.message.timestamp.before.max.ms"),
        "How far behind the node's clock a timestamp may be."),
    key(TIMESTAMP_TYPE, OneOf(&["CreateTime", "LogAppendTime"]), "CreateTime", Some("log.message.timestamp.type"),
        "Source of the timestamps: CreateTime or LogAppendTime."),
    key(DIRTY_RATIO, Ratio, "0.5", Some("log.cleaner.min.cleanable.ratio"),
        "Compaction starts once this share of the closed segments is new."),
    key(MIN_LAG, Long(0), "0", Some("log.cleaner.min.compaction.lag.ms"), "Newer messages are not compacted."),
    key(MIN_IN_SYNC, Int(1, INT_MAX), "1", Some(MIN_IN_SYNC), "Replicas that must have a write before it is \
        acknowledged, up to the majority that the store always waits for."),
    key("preallocate", Boolean, "false", Some("log.preallocate"), "No effect: segments grow as they are written."),
    key("remote.copy.lag.bytes", Long(-1), "-1", Some("log.remote.copy.lag.bytes"), NO_TIERS),
    key("remote.copy.lag.ms", Long(-1), "0", Some("log.remote.copy.lag.ms"), NO_TIERS),
    key("remote.log.copy.disable", Boolean, "false", None, NO_TIERS),
    key("remote.log.delete.on.disable", Boolean, "false", None, NO_TIERS),
    key(REMOTE_STORAGE, Boolean, "false", None, "Always false: there is no tiered storage."),
    key(RETAIN_BYTES, Long(i64::MIN), "-1", Some("log.retention.bytes"),
        "Size of a partition in bytes above which old messages are deleted; -1: unlimited."),
    key(RETAIN_MS, Long(-1), "-1", Some("log.retention.ms"),
        "Milliseconds from a message's arrival until it is deleted; -1: unlimited."),
    key(SEGMENT_BYTES, Int(1 << 20, INT_MAX), "536870912", Some("log.segment.bytes"), "Bytes after which a segment is \
        closed. A topic's own value applies if it is compacted, up to the node's."),
    key("segment.index.bytes", Int(4, INT_MAX), "10485760", Some("log.index.size.max.bytes"), NO_INDEX),
    key("segment.jitter.ms", Long(0), "0", None, "No effect: segments are closed without a random delay."),
    key(SEGMENT_MS, Long(1), "604800000", None, "Age at which the active segment of a compacted topic is closed."),
    key("unclean.leader.election.enable", Boolean, "false", Some("unclean.leader.election.enable"),
        "No effect: a leader always has all acknowledged records."),
];

/// The broker keys that are not defaults for topics.
#[rustfmt::skip]
pub(crate) const BROKER_KEYS: &[ConfigKey] = &[
    key(ADVERTISED_LISTENERS, Values::Listeners, "", None, "The addresses that this broker advertises to clients."),
    key("auto.create.topics.enable", Boolean, "false", None, "Whether a topic is created automatically on first use."),
    key("connections.max.idle.ms", Long(0), "600000", None, "Idle connections are closed after this time."),
    key("default.replication.factor", Int(0, INT_MAX), "1", None,
        "Replication factor of a topic whose namespace sets none."),
    key("delete.topic.enable", Boolean, "true", None, "Topics can be deleted."),
    key("group.initial.rebalance.delay.ms", Int(0, INT_MAX), "0", None,
        "How long the first rebalance of a new group waits for more members."),
    key("group.max.session.timeout.ms", Int(0, INT_MAX), "1800000", None, "Longest session timeout of a group member."),
    key("group.min.session.timeout.ms", Int(0, INT_MAX), "6000", None, "Shortest session timeout of a group member."),
    key("max.connections", Int(0, INT_MAX), "2147483647", None, "Maximum number of connections."),
    key("max.incremental.fetch.session.cache.slots", Int(0, INT_MAX), "1000", None, "Fetch sessions kept."),
    key("num.partitions", Int(0, INT_MAX), "1", None, "Default number of partitions of a new topic."),
    key("offset.metadata.max.bytes", Int(0, INT_MAX), "4096", None, "Longest metadata of a committed offset."),
    key("offsets.retention.minutes", Int(0, INT_MAX), "10080", None,
        "How long the offsets of a group without members are kept."),
    key("socket.request.max.bytes", Int(0, INT_MAX), "104857600", None, "Largest request."),
    key("transaction.max.timeout.ms", Int(0, INT_MAX), "900000", None, "Unused: transactions are refused."),
];

/// The config keys of groups, sorted by name. They accept shorter intervals and timeouts than Kafka does.
#[rustfmt::skip]
pub(crate) const GROUP_KEYS: &[(GroupSetting, ConfigKey)] = &[
    (AssignmentInterval, key("consumer.assignment.interval.ms", Int(0, 15_000), "0", None,
        "Minimum time between two computations of the assignment. By default, large groups wait a little.")),
    (HeartbeatInterval, key("consumer.heartbeat.interval.ms", Int(100, 15_000), "1000", None,
        "Time between a member's heartbeats while nothing changes. The default grows on a coordinator with many \
         members.")),
    (SessionTimeout, key("consumer.session.timeout.ms", Int(6_000, 1_800_000), "45000", None,
        "A member is removed after this time without a heartbeat.")),
    (CopiesDeadRecords, key("errors.deadletterqueue.copy.record.enable", Boolean, "false", None,
        "Whether a dead letter has the key and the value of its record.")),
    (DeadLetters, key("errors.deadletterqueue.topic.name", Values::Topic, "", None, "The topic for a share group's \
        rejected and exhausted records. They are written with the permissions of the user who sets this.")),
    (OffsetReset, key("share.auto.offset.reset", Values::OffsetReset, "latest", None,
        "Where a share group begins in a topic that is new to it.")),
    (DeliveryLimit,
        key("share.delivery.count.limit", Int(2, 10), "5", None, "Maximum number of delivery attempts for a record.")),
    (ShareHeartbeatInterval, key("share.heartbeat.interval.ms", Int(100, 15_000), "1000", None,
        "Time between the heartbeats of a share group's member.")),
    (IsolationLevel, key("share.isolation.level", OneOf(&["read_committed", "read_uncommitted"]), "read_uncommitted",
        None, "No effect: there are no transactions.")),
    (MaxLocks, key("share.partition.max.record.locks", Int(100, 10_000), "2000", None,
        "Maximum number of records of a partition that were delivered, and are not finished.")),
    (LockDuration, key("share.record.lock.duration.ms", Int(1_000, 3_600_000), "30000", None,
        "How long a member may hold a record.")),
    (AllowsRenewal,
        key("share.renew.acknowledge.enable", Boolean, "true", None, "Whether members may renew their locks.")),
    (ShareSessionTimeout, key("share.session.timeout.ms", Int(6_000, 1_800_000), "45000", None,
        "A member of a share group is removed after this time without a heartbeat.")),
];
