//! Decides which restore points have expired. All times in this module are on the backup's clock, which counts how long
//! backup leaders have run. A jump of the wall clock therefore can't make a restore point expire.

use crate::generated::{FullManifest, Keep};

/// When the backup's retention (`KEEP`) is shortened, the change takes effect only after a grace period. This lets an
/// operator undo a mistake. The period lasts at least this many milliseconds, unless the old retention is shorter.
const MIN_GRACE_MS: u64 = 60_000;

impl Keep {
    /// The backup's retention in milliseconds that is in effect at `now_ms`. `now_ms` is on the backup's clock, which
    /// counts only the time in which a backup leader runs.
    pub fn duration_ms(self, now_ms: i64) -> u64 {
        if now_ms < self.grace_end_ms {
            self.grace_ms.max(self.scheduled_ms)
        } else {
            self.scheduled_ms
        }
    }

    /// The expiry cutoff for restore points: `now_ms` minus the backup's retention.
    pub fn horizon_ms(self, now_ms: i64) -> i64 {
        now_ms.saturating_sub_unsigned(self.duration_ms(now_ms))
    }

    /// Changes the backup's retention to `scheduled_ms`. A shorter retention may be an operator error, so it takes
    /// effect only after a grace period. The grace period equals the age of the oldest restore point, which was made at
    /// `oldest_ms`. It is at least a minute, but at most the retention that is in effect.
    pub fn changed_to(self, scheduled_ms: u64, oldest_ms: i64, now_ms: i64) -> Self {
        if scheduled_ms >= self.scheduled_ms {
            return Self { scheduled_ms, ..self };
        }
        let grace_ms = now_ms
            .abs_diff(oldest_ms)
            .max(MIN_GRACE_MS)
            .min(self.duration_ms(now_ms));
        Self {
            scheduled_ms,
            grace_ms,
            grace_end_ms: now_ms.saturating_add_unsigned(grace_ms),
        }
    }
}

/// How many of the oldest full manifests in `kept` can be deleted. Each restore point depends on the latest full
/// manifest at or before it. A full manifest must therefore stay if one of these depends on it:
///
/// - a restore point from the expiry cutoff `horizon_ms` on;
/// - a manifest from number `needed` on, which is the oldest one that a restore still uses.
pub(crate) fn expired(kept: &[FullManifest], horizon_ms: i64, needed: u64) -> usize {
    let old = kept
        .iter()
        .take_while(|full| full.elapsed_ms <= horizon_ms && full.number <= needed);
    old.count().saturating_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    #[test]
    fn the_base_of_each_restore_point_within_keep_and_of_a_restore_stays() {
        let full = |(number, elapsed_ms)| FullManifest {
            number,
            elapsed_ms,
            ..FullManifest::default()
        };
        let kept = [(0, 10), (1, 20), (2, 40), (3, 60)].map(full);
        assert_eq!(expired(&kept, 50, u64::MAX), 2);
        assert_eq!(expired(&kept, 50, 1), 1);
        assert_eq!(expired(&kept, 5, u64::MAX), 0);
    }

    #[test]
    fn a_shorter_keep_takes_effect_when_the_earlier_restore_points_have_expired_on_schedule() {
        let long = Keep::default().changed_to(72 * HOUR as u64, 0, 0);
        let short = long.changed_to(1000, 0, 10 * HOUR);
        let horizons = [10, 11, 19, 20].map(|hours| short.horizon_ms(hours * HOUR));
        assert_eq!(horizons, [0, HOUR, 9 * HOUR, 20 * HOUR - 1000]);
        assert_eq!(short.changed_to(500, HOUR, 11 * HOUR).horizon_ms(12 * HOUR), 2 * HOUR);
    }
}
