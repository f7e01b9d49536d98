//! The topic keys of compaction: the fields of [`Cleanup`] under Kafka's names, with Kafka's bounds.

use super::number;
use cluster::catalog::{Cleanup, CleanupChange, CleanupPolicy};

pub(super) const POLICY: &str = "cleanup.policy";
pub(super) const DIRTY_RATIO: &str = "min.cleanable.dirty.ratio";
pub(super) const MIN_LAG: &str = "min.compaction.lag.ms";
pub(super) const MAX_LAG: &str = "max.compaction.lag.ms";
pub(super) const TOMBSTONE_MS: &str = "delete.retention.ms";
pub(super) const SEGMENT_MS: &str = "segment.ms";
pub(super) const SEGMENT_BYTES: &str = "segment.bytes";

/// The change that sets a key, or else a description of its valid values. `None` for a key of another kind.
pub(super) fn parse(name: &str, value: Option<&str>) -> Option<Result<CleanupChange, &'static str>> {
    let from_zero = number(value, 0..).ok_or("a number of milliseconds, at least 0");
    let from_one = number(value, 1..).ok_or("a number of milliseconds, at least 1");
    Some(match name {
        POLICY => policy(value.unwrap_or("delete")).map(CleanupChange::Policy),
        DIRTY_RATIO => value.map(ratio).transpose().map(CleanupChange::MinDirtyRatio),
        MIN_LAG => from_zero.map(CleanupChange::MinLagMs),
        MAX_LAG => from_one.map(CleanupChange::MaxLagMs),
        TOMBSTONE_MS => from_zero.map(CleanupChange::TombstoneMs),
        SEGMENT_MS => from_one.map(CleanupChange::SegmentMs),
        SEGMENT_BYTES => number(value, i64::from(Cleanup::MIN_SEGMENT_BYTES)..=i64::from(i32::MAX))
            .map(CleanupChange::SegmentBytes)
            .ok_or("a number of bytes, from 1048576 to 2147483647"),
        _ => return None,
    })
}

fn policy(list: &str) -> Result<CleanupPolicy, &'static str> {
    let (mut compact, mut delete) = (false, false);
    for item in list.split(',') {
        match item.trim() {
            "compact" => compact = true,
            "delete" => delete = true,
            _ => return Err("delete, compact, or both with a comma between them"),
        }
    }
    Ok(CleanupPolicy::new(compact, delete))
}

fn ratio(text: &str) -> Result<f64, &'static str> {
    let ratio = text.parse::<f64>().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
    ratio.ok_or("a number from 0 to 1")
}

/// The value of a key, if the topic has one of its own.
pub(super) fn value(cleanup: &Cleanup, name: &str) -> Option<String> {
    let text = |number: Option<u64>| number.map(|number| number.to_string());
    match name {
        POLICY => match cleanup.policy {
            CleanupPolicy::Delete => None,
            CleanupPolicy::Compact => Some("compact".to_owned()),
            CleanupPolicy::CompactDelete => Some("compact,delete".to_owned()),
        },
        // Kafka prints 1 as 1.0.
        DIRTY_RATIO => cleanup.min_dirty_ratio.map(|ratio| format!("{ratio:?}")),
        MIN_LAG => text(cleanup.min_lag_ms),
        MAX_LAG => text(cleanup.max_lag_ms),
        TOMBSTONE_MS => text(cleanup.tombstone_ms),
        SEGMENT_MS => text(cleanup.segment_ms),
        SEGMENT_BYTES => text(cleanup.segment_bytes),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::find;
    use super::*;

    #[test]
    fn each_key_sets_and_resets_only_its_own_field() {
        let all = [
            (POLICY, "compact,delete"),
            (DIRTY_RATIO, "1.0"),
            (MIN_LAG, "0"),
            (MAX_LAG, "1"),
            (TOMBSTONE_MS, "2"),
            (SEGMENT_MS, "3"),
            (SEGMENT_BYTES, "1048576"),
        ];
        for (name, text) in all {
            let mut cleanup = Cleanup::default();
            cleanup.apply(parse(name, Some(text)).unwrap().unwrap());
            for (other, _) in all {
                assert_eq!(value(&cleanup, other).as_deref(), (other == name).then_some(text));
            }
            cleanup.apply(parse(name, None).unwrap().unwrap());
            assert!(cleanup.is_default(), "{name}");
        }
    }

    #[test]
    fn reported_defaults_are_those_of_the_catalog() {
        for (name, default) in [
            (DIRTY_RATIO, Cleanup::MIN_DIRTY_RATIO.to_string()),
            (TOMBSTONE_MS, Cleanup::TOMBSTONE_MS.to_string()),
            (SEGMENT_MS, Cleanup::SEGMENT_MS.to_string()),
        ] {
            assert_eq!(find(name).unwrap().default, default);
        }
    }

    /// JSON has no such numbers, so the catalog could not store them.
    #[test]
    fn a_ratio_must_be_finite() {
        assert!(ratio("NaN").is_err() && ratio("inf").is_err());
    }
}
