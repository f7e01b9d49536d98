//! The scrubber reads all records of this member at a low rate, followers' too. It finds damage while the other copies
//! can still repair it.

use crate::log::{Logs, PartitionLog};
use crate::metrics::BrokerMetrics;
use cluster::threads;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A terabyte takes a day and a half.
const BYTES_PER_SECOND: f64 = 8e6;

/// A step counts as at least this many bytes, because it opens files.
const MIN_STEP_BYTES: usize = 64 << 10;

/// Pause before the first round. Ranges replay their logs first, which deletes the records of missing files.
const FIRST_PAUSE: Duration = Duration::from_secs(10);

/// The pause after a round is this many times its duration, within [`MIN_PAUSE`] and [`MAX_PAUSE`].
const PAUSE_FACTOR: u32 = 10;
const MIN_PAUSE: Duration = Duration::from_secs(20);
const MAX_PAUSE: Duration = Duration::from_secs(3600);

/// Scrubs until it is dropped.
pub(super) async fn run(logs: Weak<Logs>, metrics: Arc<BrokerMetrics>) {
    sleep(FIRST_PAUSE).await;
    while let Some(all) = logs.upgrade().map(|logs| logs.all()) {
        let begun = Instant::now();
        for log in all {
            scrub(log, &metrics).await;
        }
        metrics.scrub_rounds.inc();
        sleep((begun.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE)).await;
    }
}

async fn scrub(log: Arc<PartitionLog>, metrics: &BrokerMetrics) {
    let (mut from, end) = log.bounds();
    while from < end {
        let scrubbing = log.clone();
        // The panic hook has logged a panic.
        let Ok(step) = threads::blocking(move || scrubbing.scrub(from)).await else {
            return;
        };
        metrics.scrubbed_bytes.inc_by(step.bytes as u64);
        sleep(Duration::from_secs_f64(
            step.bytes.max(MIN_STEP_BYTES) as f64 / BYTES_PER_SECOND,
        ))
        .await;
        from = step.next;
    }
}
