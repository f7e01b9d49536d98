//! The id types that all modules share. No id is ever reused.

use derive_more::{Debug, Display};
use serde::{Deserialize, Serialize};
use std::str::FromStr;

/// A node's identity: 128 random bits, generated when the node first starts, written as 32 hex digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Display)]
#[debug("{self}")]
#[display("{_0:032x}")]
pub struct NodeId(pub u128);

/// openraft's test suite needs this conversion.
#[cfg(feature = "testing")]
impl From<u64> for NodeId {
    fn from(n: u64) -> Self {
        Self(n.into())
    }
}

impl NodeId {
    /// A fresh random identity.
    pub fn random() -> Self {
        Self(uuid::Uuid::new_v4().as_u128())
    }
}

/// The text is not 32 hex digits.
#[derive(Debug, thiserror::Error)]
#[error("a node id is 32 hex digits")]
pub struct InvalidNodeId;

impl FromStr for NodeId {
    type Err = InvalidNodeId;

    fn from_str(s: &str) -> Result<Self, Self::Err> {
        if s.len() != 32 || !s.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Err(InvalidNodeId);
        }
        u128::from_str_radix(s, 16).map(Self).map_err(|_| InvalidNodeId)
    }
}

impl Serialize for NodeId {
    fn serialize<S: serde::Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for NodeId {
    fn deserialize<D: serde::Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(d)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// Identifies a queue. A queue that is dropped and declared again gets a new id. Queue ids count from 1.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct QueueId(pub u64);

/// Identifies a range, which is one Raft group. 0 is the system range; data ranges count from 1.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct RangeId(pub u32);

#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct NamespaceId(pub u32);

/// Identifies a database. The id is unique across all namespaces.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct DatabaseId(pub u32);

/// Identifies a topic, across all databases. A topic that is recreated under the same name gets a new id.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct TopicId(pub u64);

/// Identifies one declaration of a user. A user that is declared again under the same name gets a new id.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct UserId(pub u64);

/// A member's broker id in the Kafka protocol.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct BrokerId(pub i32);

/// The range that holds the catalog.
pub const SYSTEM_RANGE: RangeId = RangeId(0);

/// Identifies a partition by its topic's id and its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, Display)]
#[display("{topic}-{index}")]
pub struct PartitionId {
    pub topic: TopicId,
    /// Partition number within the topic, from 0.
    pub index: u32,
}

impl PartitionId {
    /// Builds the id from the raw numbers in a message or a file.
    pub fn new(topic: u64, index: u32) -> Self {
        let topic = TopicId(topic);
        Self { topic, index }
    }
}
