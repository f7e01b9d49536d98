//! The topic configuration keys that have an effect: fields of [`TopicSpec`] under Kafka's names.

use super::keys::*;
use super::values::ratio;
use cluster::catalog::{CleanupChange, CleanupPolicy, TopicChange, TopicSpec};

/// Sets the `TopicSpec` field that corresponds to the Kafka configuration key `name`, if there is such a field. `value`
/// must be normalised. A negative number means no limit.
pub(super) fn set(settings: &mut TopicSpec, name: &str, value: Option<&str>) {
    let number = value.and_then(|value| value.parse::<u64>().ok());
    let cleanup = &mut settings.cleanup;
    match name {
        RETAIN_MS => settings.retain_ms = number,
        RETAIN_BYTES => settings.retain_bytes = number,
        MAX_BYTES => settings.max_bytes = number.and_then(|bytes| bytes.try_into().ok()),
        MAX_AHEAD => settings.max_ahead_ms = number,
        MAX_BEHIND => settings.max_behind_ms = number,
        MIN_IN_SYNC => settings.min_in_sync = number.map(|count| count.try_into().unwrap_or(u8::MAX)),
        TIMESTAMP_TYPE => settings.log_append_time = value == Some("LogAppendTime"),
        POLICY => {
            cleanup.policy = match value.unwrap_or("delete") {
                "" => CleanupPolicy::Keep,
                list => CleanupPolicy::new(list.contains("compact"), list.contains("delete")),
            };
        }
        DIRTY_RATIO => cleanup.min_dirty_ratio = value.and_then(|value| value.parse().ok()),
        MIN_LAG => cleanup.min_lag_ms = number,
        MAX_LAG => cleanup.max_lag_ms = number,
        TOMBSTONE_MS => cleanup.tombstone_ms = number,
        SEGMENT_MS => cleanup.segment_ms = number,
        SEGMENT_BYTES => cleanup.segment_bytes = number,
        _ => {}
    }
}

/// The catalog change that sets the Kafka configuration key `name` to its value in `settings`. `None` if no `TopicSpec`
/// field corresponds to the key.
pub(super) fn change(settings: &TopicSpec, name: &str) -> Option<TopicChange> {
    let cleanup = &settings.cleanup;
    Some(match name {
        RETAIN_MS => TopicChange::RetainMs(settings.retain_ms),
        RETAIN_BYTES => TopicChange::RetainBytes(settings.retain_bytes),
        MAX_BYTES => TopicChange::MaxBytes(settings.max_bytes),
        MAX_AHEAD => TopicChange::MaxAheadMs(settings.max_ahead_ms),
        MAX_BEHIND => TopicChange::MaxBehindMs(settings.max_behind_ms),
        MIN_IN_SYNC => TopicChange::MinInSync(settings.min_in_sync),
        TIMESTAMP_TYPE => TopicChange::LogAppendTime(settings.log_append_time),
        POLICY => TopicChange::Cleanup(CleanupChange::Policy(cleanup.policy)),
        DIRTY_RATIO => TopicChange::Cleanup(CleanupChange::MinDirtyRatio(cleanup.min_dirty_ratio)),
        MIN_LAG => TopicChange::Cleanup(CleanupChange::MinLagMs(cleanup.min_lag_ms)),
        MAX_LAG => TopicChange::Cleanup(CleanupChange::MaxLagMs(cleanup.max_lag_ms)),
        TOMBSTONE_MS => TopicChange::Cleanup(CleanupChange::TombstoneMs(cleanup.tombstone_ms)),
        SEGMENT_MS => TopicChange::Cleanup(CleanupChange::SegmentMs(cleanup.segment_ms)),
        SEGMENT_BYTES => TopicChange::Cleanup(CleanupChange::SegmentBytes(cleanup.segment_bytes)),
        _ => return None,
    })
}

/// The value of the Kafka configuration key `name` in `settings`, as text. `None` if it has its default, or if no
/// `TopicSpec` field corresponds to the key.
pub(super) fn get(settings: &TopicSpec, name: &str) -> Option<String> {
    let cleanup = &settings.cleanup;
    let number = match name {
        RETAIN_MS => settings.retain_ms,
        RETAIN_BYTES => settings.retain_bytes,
        MAX_BYTES => settings.max_bytes.map(u64::from),
        MAX_AHEAD => settings.max_ahead_ms,
        MAX_BEHIND => settings.max_behind_ms,
        MIN_IN_SYNC => settings.min_in_sync.map(u64::from),
        TIMESTAMP_TYPE => return settings.log_append_time.then(|| "LogAppendTime".to_owned()),
        POLICY => {
            return match cleanup.policy {
                CleanupPolicy::Delete => None,
                CleanupPolicy::Compact => Some("compact".to_owned()),
                CleanupPolicy::CompactDelete => Some("compact,delete".to_owned()),
                CleanupPolicy::Keep => Some(String::new()),
            };
        }
        DIRTY_RATIO => return cleanup.min_dirty_ratio.map(ratio),
        MIN_LAG => cleanup.min_lag_ms,
        MAX_LAG => cleanup.max_lag_ms,
        TOMBSTONE_MS => cleanup.tombstone_ms,
        SEGMENT_MS => cleanup.segment_ms,
        SEGMENT_BYTES => cleanup.segment_bytes,
        _ => None,
    };
    number.map(|number| number.to_string())
}
