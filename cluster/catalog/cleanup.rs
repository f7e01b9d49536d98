//! How a topic's old records are removed: Kafka's `cleanup.policy`, and the settings of compaction.

use super::error::CatalogError;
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
    /// Both compaction and retention apply.
    CompactDelete,
    /// Neither compaction nor retention applies. This is Kafka's empty policy (KIP-1161).
    Keep,
}

impl CleanupPolicy {
    /// The policy that compacts if `compacts` is set, and applies retention if `deletes` is set. If neither is set, the
    /// result is `Delete`.
    pub fn new(compacts: bool, deletes: bool) -> Self {
        match (compacts, deletes) {
            (false, _) => Self::Delete,
            (true, false) => Self::Compact,
            (true, true) => Self::CompactDelete,
        }
    }

    /// Whether the topic is compacted. Its records must have keys.
    pub fn compacts(self) -> bool {
        matches!(self, Self::Compact | Self::CompactDelete)
    }

    /// Whether the topic's retention applies.
    pub fn deletes(self) -> bool {
        matches!(self, Self::Delete | Self::CompactDelete)
    }
}

/// A topic's cleanup settings. A field that is `None` has the same default as in Kafka.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cleanup {
    /// `cleanup.policy`.
    pub policy: CleanupPolicy,
    /// `min.cleanable.dirty.ratio`, 0 to 1: compaction starts once the uncompacted data makes up this fraction of the
    /// closed segments.
    pub min_dirty_ratio: Option<f64>,
    /// `min.compaction.lag.ms`: younger records are not compacted. Default 0.
    pub min_lag_ms: Option<u64>,
    /// `max.compaction.lag.ms`: older records are compacted whatever the dirty ratio is. No limit by default.
    pub max_lag_ms: Option<u64>,
    /// `delete.retention.ms`: how long a tombstone is kept after compaction has first processed it.
    pub tombstone_ms: Option<u64>,
    /// `segment.ms`: age at which the active segment of a compacted topic is closed, so that it can be compacted.
    pub segment_ms: Option<u64>,
    /// `segment.bytes`: size at which the active segment of a compacted topic is closed. The node's segment size is the
    /// default and the upper limit.
    pub segment_bytes: Option<u64>,
}

impl Cleanup {
    /// Default of [`Self::min_dirty_ratio`].
    pub const MIN_DIRTY_RATIO: f64 = 0.5;
    /// Default of [`Self::tombstone_ms`].
    pub const TOMBSTONE_MS: u64 = DAY_MS;
    /// Default of [`Self::segment_ms`].
    pub const SEGMENT_MS: u64 = 7 * DAY_MS;
    /// The lowest [`Self::segment_bytes`] that users may set, as in Kafka.
    pub const MIN_SEGMENT_BYTES: u32 = 1 << 20;

    /// Whether all settings have their default values.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns one [`CleanupChange`] for each field, with the field's current value.
    pub fn fields(&self) -> [CleanupChange; 7] {
        [
            CleanupChange::Policy(self.policy),
            CleanupChange::MinDirtyRatio(self.min_dirty_ratio),
            CleanupChange::MinLagMs(self.min_lag_ms),
            CleanupChange::MaxLagMs(self.max_lag_ms),
            CleanupChange::TombstoneMs(self.tombstone_ms),
            CleanupChange::SegmentMs(self.segment_ms),
            CleanupChange::SegmentBytes(self.segment_bytes),
        ]
    }

    /// Sets one field.
    pub fn apply(&mut self, change: CleanupChange) {
        match change {
            CleanupChange::Policy(to) => self.policy = to,
            CleanupChange::MinDirtyRatio(to) => self.min_dirty_ratio = to,
            CleanupChange::MinLagMs(to) => self.min_lag_ms = to,
            CleanupChange::MaxLagMs(to) => self.max_lag_ms = to,
            CleanupChange::TombstoneMs(to) => self.tombstone_ms = to,
            CleanupChange::SegmentMs(to) => self.segment_ms = to,
            CleanupChange::SegmentBytes(to) => self.segment_bytes = to,
        }
    }

    /// Refuses settings that contradict each other.
    pub fn check(&self) -> Result<(), CatalogError> {
        match self.min_lag_ms.zip(self.max_lag_ms) {
            Some((min, max)) if min > max => Err(CatalogError::InvalidValue(format!(
                "the minimum compaction lag of {min} ms exceeds the maximum of {max} ms; change one of them"
            ))),
            _ => Ok(()),
        }
    }
}

/// A new value for one field of [`Cleanup`]. Fields are changed one by one, so that concurrent changes of different
/// fields do not overwrite each other.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CleanupChange {
    Policy(CleanupPolicy),
    MinDirtyRatio(Option<f64>),
    MinLagMs(Option<u64>),
    MaxLagMs(Option<u64>),
    TombstoneMs(Option<u64>),
    SegmentMs(Option<u64>),
    SegmentBytes(Option<u64>),
}
