//! Configuration of the group coordinator.

use auth::topic_names::TopicNames;
use std::ops::RangeInclusive;
use std::time::Duration;

/// Limits and timeouts for all groups.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// How long the first member of an empty group waits for more members (`group.initial.rebalance.delay.ms`). Default
    /// 0, as in Kafka's sample configuration: a single consumer starts at once, and each further consumer costs a
    /// rebalance.
    pub initial_rebalance_delay: Duration,
    /// Allowed session timeouts of classic members (`group.min.session.timeout.ms`, `group.max.session.timeout.ms`).
    /// Default 6 s to 30 min.
    pub session_timeout: RangeInclusive<Duration>,
    /// Maximum number of members per group (`group.max.size`). Default 10,000.
    pub max_members: usize,
    /// The approximate limit on the total metadata of a group's members, in bytes. The same limit applies to an
    /// assignment. Default 64 MiB.
    pub max_group_bytes: usize,

    /// Approximate limit on the memory of all groups, in bytes. Tenants share it: see [`cluster::catalog::Charges`].
    /// Default 256 MiB.
    pub max_bytes: usize,
    /// Maximum bytes of metadata per committed offset (`offset.metadata.max.bytes`). Default 4096.
    pub max_offset_metadata: usize,
    /// How long the committed offsets of a group without members are kept (`offsets.retention.minutes`). The time
    /// counts from the last commit or from when the last member left, whichever is later. `None` keeps them until they
    /// are deleted. Default 7 days.
    pub offsets_retention: Option<Duration>,
    /// How long an empty group stays in memory. If it has no offsets, it is deleted after that. Default 10 min.
    pub forget_empty: Duration,
    /// The rules that map the topic names in members' subscriptions to topics.
    pub topic_names: TopicNames,
}

/// How long the committed offsets of a group without members are kept by default: seven days, as in Kafka.
pub const DEFAULT_OFFSETS_RETENTION_MINUTES: u32 = 7 * 24 * 60;

impl Default for GroupConfig {
    fn default() -> Self {
        Self {
            initial_rebalance_delay: Duration::ZERO,
            session_timeout: Duration::from_secs(6)..=Duration::from_secs(30 * 60),
            max_members: 10_000,
            max_group_bytes: 64 << 20,

            max_bytes: 256 << 20,
            max_offset_metadata: 4096,
            offsets_retention: Some(Duration::from_mins(DEFAULT_OFFSETS_RETENTION_MINUTES.into())),
            forget_empty: Duration::from_secs(10 * 60),
            topic_names: TopicNames::default(),
        }
    }
}
