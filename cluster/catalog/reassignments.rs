//! The settings of reassignments: how fast replicas are copied to other members, and when the replicas of an absent
//! member are replaced.

use super::error::CatalogError;
use serde::{Deserialize, Serialize};

/// The lowest allowed value of `replace_after_ms`, the time after which an absent member's replicas are rebuilt
/// elsewhere. It must be long enough for a member to restart.
const MIN_REPLACE_AFTER_MS: u64 = 10_000;

/// The settings of reassignments, for the whole store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReassignmentSettings {
    /// While this is set, no range is split or reassigned, and new replicas fetch no records.
    pub is_paused: bool,
    /// The maximum bytes per second that each member fetches for its new replicas. `None` means no limit. Default 100
    /// MB.
    pub bytes_per_second: Option<u64>,
    /// If a member is absent for this many milliseconds, its replicas are rebuilt on other members. `None` means never.
    /// Default 15 minutes.
    pub replace_after_ms: Option<u64>,
}

impl Default for ReassignmentSettings {
    fn default() -> Self {
        Self {
            is_paused: false,
            bytes_per_second: Some(100_000_000),
            replace_after_ms: Some(15 * 60 * 1000),
        }
    }
}

/// A change of one field of [`ReassignmentSettings`]. Each variant is named after the field that it sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReassignmentChange {
    IsPaused(bool),
    BytesPerSecond(Option<u64>),
    ReplaceAfterMs(Option<u64>),
}

impl ReassignmentSettings {
    /// The limit on the rate at which new replicas fetch their data, in bytes per second. It is 0 while reassignments
    /// are paused. `None` means no limit.
    pub fn rate(&self) -> Option<u64> {
        if self.is_paused { Some(0) } else { self.bytes_per_second }
    }

    pub(super) fn apply(&mut self, change: ReassignmentChange) -> Result<(), CatalogError> {
        let invalid = |why: &str| Err(CatalogError::InvalidValue(why.to_owned()));
        match change {
            ReassignmentChange::BytesPerSecond(Some(0)) => {
                return invalid("MOVE RATE must be above 0; to stop reassignments, use PAUSE MOVES");
            }
            ReassignmentChange::ReplaceAfterMs(Some(..MIN_REPLACE_AFTER_MS)) => {
                return invalid("the time after which replicas are replaced must be at least 10s");
            }
            ReassignmentChange::IsPaused(is_paused) => self.is_paused = is_paused,
            ReassignmentChange::BytesPerSecond(rate) => self.bytes_per_second = rate,
            ReassignmentChange::ReplaceAfterMs(ms) => self.replace_after_ms = ms,
        }
        Ok(())
    }
}
