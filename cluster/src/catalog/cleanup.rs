//! How a topic's old records are removed: Kafka's `cleanup.policy`, and the settings of compaction.

use serde::{Deserialize, Serialize};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Kafka's `cleanup.policy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CleanupPolicy {
    /// Retention deletes old records.
    #[default]
    Delete,
    /// Compaction keeps the newest record of each key. The topic's retention has no effect.
    Compact,
    /// Both.
    CompactDelete,
}

impl CleanupPolicy {
    /// Whether the topic is compacted. Its records must have keys.
    pub fn compacts(self) -> bool {
        self != Self::Delete
    }

    /// Whether the topic's retention applies.
    pub fn deletes(self) -> bool {
        self != Self::Compact
    }
}

/// A topic's cleanup settings. `None` is the default, which is the same as Kafka's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cleanup {
    /// `cleanup.policy`.
    pub policy: CleanupPolicy,
    /// `min.cleanable.dirty.ratio`, 0 to 1: compaction starts once this share of the closed segments is new.
    pub min_dirty_ratio: Option<f64>,
    /// `min.compaction.lag.ms`: younger records are not compacted. Default 0.
    pub min_lag_ms: Option<u64>,
    /// `max.compaction.lag.ms`: older records are compacted whatever the dirty ratio is. No limit by default.
    pub max_lag_ms: Option<u64>,
    /// `delete.retention.ms`: how long a tombstone stays after compaction first met it.
    pub tombstone_ms: Option<u64>,
    /// `segment.ms`: age at which the active segment of a compacted topic is closed, so that it can be compacted.
    pub segment_ms: Option<u64>,
    /// `segment.bytes`: the same by size. The node's segment size is the default and the upper limit.
    pub segment_bytes: Option<u64>,
}

impl Cleanup {
    /// Default of [`Self::min_dirty_ratio`].
    pub const MIN_DIRTY_RATIO: f64 = 0.5;
    /// Default of [`Self::tombstone_ms`].
    pub const TOMBSTONE_MS: u64 = DAY_MS;
    /// Default of [`Self::segment_ms`].
    pub const SEGMENT_MS: u64 = 7 * DAY_MS;

    /// Whether nothing is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
