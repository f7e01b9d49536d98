//! The settings that Kafka clients give to consumer groups (KIP-848) and share groups (KIP-932).

use super::queues::{DeadLetterTopic, QueueRules};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A setting of a group. Times are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GroupSetting {
    /// The minimum time between two computations of the group's partition assignment.
    AssignmentInterval,
    /// The time between two heartbeats of a member, while nothing changes.
    HeartbeatInterval,
    /// A member is removed after this time without a heartbeat.
    SessionTimeout,
    /// [`Self::HeartbeatInterval`] of a share group.
    ShareHeartbeatInterval,
    /// [`Self::SessionTimeout`] of a share group.
    ShareSessionTimeout,
    /// Where a share group starts to consume a topic: `earliest`, `latest` or `by_duration:..`.
    OffsetReset,
    /// See [`QueueRules::lock_ms`].
    LockDuration,
    /// See [`QueueRules::max_deliveries`].
    DeliveryLimit,
    /// See [`QueueRules::max_unfinished`].
    MaxLocks,
    /// Whether the members of a share group may renew their locks on records, to get more time for processing.
    AllowsRenewal,
    /// Kafka's isolation level of a share group. It has no effect, because there are no transactions.
    IsolationLevel,
    /// The topic for records that were rejected or have used up their deliveries. See [`QueueRules::dead_letters`].
    DeadLetters,
    /// Whether a dead letter includes the key and value of the record that failed.
    CopiesDeadRecords,
}

/// The value of a setting. `Display` prints it as Kafka's tools show it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display, derive_more::From)]
#[serde(untagged)]
pub enum SettingValue {
    Number(u32),
    Flag(bool),
    Text(String),
    #[display("{}", _0.name)]
    Topic(DeadLetterTopic),
}

/// The settings that are set explicitly for a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Deref)]
pub struct GroupSettings(pub(super) BTreeMap<GroupSetting, SettingValue>);

impl FromIterator<(GroupSetting, SettingValue)> for GroupSettings {
    fn from_iter<I: IntoIterator<Item = (GroupSetting, SettingValue)>>(settings: I) -> Self {
        Self(settings.into_iter().collect())
    }
}

impl GroupSettings {
    /// The value of a numeric setting, if it is set.
    pub fn number(&self, setting: GroupSetting) -> Option<u32> {
        match self.get(&setting)? {
            SettingValue::Number(number) => Some(*number),
            _ => None,
        }
    }

    /// The value of a boolean setting, if it is set.
    pub fn flag(&self, setting: GroupSetting) -> Option<bool> {
        self.get(&setting).map(|value| *value == SettingValue::Flag(true))
    }

    /// The queue rules that these settings give a share group. Kafka's defaults apply where a setting is not set.
    pub fn share_rules(&self) -> QueueRules {
        QueueRules {
            lock_ms: Some(self.number(GroupSetting::LockDuration).unwrap_or(30_000).into()),
            max_deliveries: Some(self.number(GroupSetting::DeliveryLimit).unwrap_or(5)),
            max_unfinished: Some(self.number(GroupSetting::MaxLocks).unwrap_or(2_000)),
            dead_letters: match self.get(&GroupSetting::DeadLetters) {
                Some(SettingValue::Topic(topic)) => Some(topic.clone()),
                _ => None,
            },
        }
    }
}
