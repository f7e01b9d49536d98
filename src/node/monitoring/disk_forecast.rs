//! Estimates when the disk will be full, from the growth of its used space.
//!
//! A line through the last samples would raise false alarms. Retention frees whole segments, so the used space follows
//! a saw-tooth, and a move or an import adds much space once. Growth therefore counts only if it is sustained:
//!
//! - The last hour has six periods. The lowest use of each period must exceed that of the period before, and the
//!   smallest of these steps is the rate. This ignores bursts, and teeth that are shorter than an hour.
//! - The use must exceed the peak of the day before that hour. This ignores longer teeth once one has been seen.
//! - No replica may have been copied to this member in that hour.
//!
//! These times belong to a horizon of six hours, and scale with it.

use super::load::LoadMeter;
use broker::Broker;
use std::sync::Arc;
use std::time::Duration;

const SAMPLES_PER_HORIZON: u32 = 360;
const SAMPLES_PER_PERIOD: usize = 10;
/// The number of samples over which growth must last.
const TREND_SAMPLES: usize = 6 * SAMPLES_PER_PERIOD;
const MAX_SAMPLES: usize = 25 * TREND_SAMPLES;

/// Tells `meter` the time until the disk is full, whenever that is within `horizon`. Runs until the future is dropped.
pub(crate) async fn run(broker: Arc<Broker>, meter: Arc<LoadMeter>, horizon: Duration) {
    let interval = horizon / SAMPLES_PER_HORIZON;
    let mut trends = <[UsedSpaceTrend; 2]>::default();
    loop {
        tokio::time::sleep(interval).await;
        if broker.ranges.is_installing() {
            trends.iter_mut().for_each(UsedSpaceTrend::restart_trend);
        }
        let load = meter.measure();
        // If the log has a small volume of its own, the partitions' volume is the one that fills.
        let tightest = (load.disk_free, load.disk_size);
        let of_topics = match load.topics_disk_size {
            0 => tightest,
            size => (load.topics_disk_free, size),
        };
        let volumes = trends.iter_mut().zip([tightest, of_topics]);
        let forecasts = volumes.filter_map(|(history, (free, size))| {
            history.push(size.saturating_sub(free));
            history.samples_left(free.saturating_sub(load.disk_headroom))
        });
        let samples_left = forecasts.min();
        *meter.disk_time_left.lock() = samples_left.map(|samples| interval * samples);
    }
}

/// Samples of a disk's used bytes, at regular intervals.
#[derive(Default)]
struct UsedSpaceTrend {
    /// The oldest sample comes first.
    used: Vec<u64>,
    /// How many samples were taken since the last restart of the trend.
    trend_samples: usize,
}

impl UsedSpaceTrend {
    fn push(&mut self, used: u64) {
        if self.used.len() == MAX_SAMPLES {
            self.used.remove(0);
        }
        self.used.push(used);
        self.trend_samples += 1;
    }

    /// Ignores the growth up to now.
    fn restart_trend(&mut self) {
        self.trend_samples = 0;
    }

    /// The number of intervals in which sustained growth takes `available` bytes. `None` beyond the horizon.
    fn samples_left(&self, available: u64) -> Option<u32> {
        if self.trend_samples < TREND_SAMPLES {
            return None;
        }
        let (earlier, recent) = self.used.split_at(self.used.len() - TREND_SAMPLES);
        let periods = recent.chunks(SAMPLES_PER_PERIOD);
        let lows: Vec<u64> = periods.filter_map(|period| period.iter().copied().min()).collect();
        if lows.last() <= earlier.iter().max() {
            return None;
        }
        let growth = lows.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).min()?;
        let left = available
            .saturating_mul(SAMPLES_PER_PERIOD as u64)
            .checked_div(growth)?;
        u32::try_from(left).ok().filter(|left| *left <= SAMPLES_PER_HORIZON)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 10_000;

    /// The minutes with a warning, each with the minutes that are left. `used` gives the used space at each minute.
    fn warnings(minutes: u64, used: impl Fn(u64) -> u64) -> Vec<(u64, u32)> {
        let mut history = UsedSpaceTrend::default();
        let warning = |minute: u64| {
            history.push(used(minute));
            assert!(history.used.len() <= MAX_SAMPLES);
            Some((minute, history.samples_left(SIZE - used(minute))?))
        };
        (0..minutes).filter_map(warning).collect()
    }

    #[test]
    fn steady_growth_is_reported_from_the_horizon_on() {
        let reported = warnings(1000, |minute| 10 * minute);
        assert_eq!((reported[0], reported.len()), ((640, 360), 360));
        assert_eq!(warnings(100, |minute| 100 * minute)[0], (59, 41));
    }

    #[test]
    fn growth_under_a_saw_tooth_is_reported() {
        let reported = warnings(900, |minute| 10 * minute + 100 * (minute % 5));
        assert_eq!(reported.iter().filter(|(minute, _)| *minute >= 640).count(), 260);
    }

    #[test]
    fn a_saw_tooth_is_no_growth() {
        for tooth in 2..=50 {
            assert!(
                warnings(300, |minute| 7000 + 50 * (minute % tooth)).is_empty(),
                "{tooth}"
            );
        }
        // The first long tooth can't be told from growth.
        let reported = warnings(4000, |minute| 5000 + 20 * (minute % 200));
        assert_eq!(reported.last().map(|(minute, _)| *minute), Some(199));
    }

    #[test]
    fn a_burst_is_no_growth() {
        assert!(warnings(300, |minute| minute + 250 * (minute.clamp(100, 130) - 100)).is_empty());
    }

    #[test]
    fn the_growth_of_a_move_does_not_count() {
        let mut history = UsedSpaceTrend::default();
        (0..100).for_each(|minute| history.push(minute));
        assert_eq!(history.samples_left(30), Some(30));
        history.restart_trend();
        history.push(100);
        assert_eq!(history.samples_left(30), None);
    }
}
