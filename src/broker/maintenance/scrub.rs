//! The scrubber reads all records on this member at a low rate, including the replicas that it only follows. So it
//! finds damage while the other replicas can still repair it.

use metrics::BrokerMetrics;
use partition_log::{Logs, Offset, PartitionLog, RewriteResult};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;
use storage::planted::{self, Bug};
use storage::threads;
use tokio::time::{Instant, sleep};

/// Each read of the scrubber counts as at least this many bytes against its rate limit, because opening the files costs
/// as much CPU time as verifying that amount.
const MIN_STEP_BYTES: usize = 256 << 10;

/// For each partition on the member, a read of the scrubber counts as at least this many bytes against the rate limit,
/// up to [`SLOWEST_STEP_BYTES`] in total. This slows the scrubber on a member with many small partitions, where it
/// would otherwise use much CPU time.
const STEP_BYTES_PER_PARTITION: usize = 256;
const SLOWEST_STEP_BYTES: usize = 4 << 20;

/// The scrubber sleeps only after charging this many bytes to its rate limit. Sleeping after each small read would cost
/// more than the read.
const BYTES_BETWEEN_PAUSES: usize = 8 << 20;

/// After a full scan, the scrubber pauses this many times as long as the scan took. The pause is capped at
/// [`MAX_PAUSE_FACTOR`] times the configured minimum, `ScrubConfig::pause`.
const PAUSE_FACTOR: u32 = 10;
const MAX_PAUSE_FACTOR: u32 = 180;

/// The rate and the pauses of a scrubber.
#[derive(Clone, Copy, Debug)]
pub struct ScrubConfig {
    /// The read rate, which must be at least 1. The default is 8 MB per second, at which a terabyte takes a day and a
    /// half.
    pub bytes_per_second: u64,
    /// The minimum pause between two full scans. Default 20 s.
    ///
    /// After the node starts, the first scan waits for half of this time, so that the ranges can replay their Raft
    /// logs. Until a deletion is replayed, the scrubber would report its deleted files as lost.
    pub pause: Duration,
}

impl Default for ScrubConfig {
    fn default() -> Self {
        Self {
            bytes_per_second: 8_000_000,
            pause: Duration::from_secs(20),
        }
    }
}

impl ScrubConfig {
    /// Sleeps for the time that reading `bytes` takes at the configured rate.
    pub async fn throttle(&self, bytes: usize) {
        let seconds = bytes.max(MIN_STEP_BYTES) as f64 / self.bytes_per_second as f64;
        sleep(Duration::from_secs_f64(seconds)).await;
    }

    /// Sleeps between two full scans, for longer if the last scan took long. `begun` is when that scan started.
    pub async fn rest(&self, begun: Instant) {
        sleep((begun.elapsed() * PAUSE_FACTOR).clamp(self.pause, self.pause * MAX_PAUSE_FACTOR)).await;
    }
}

/// The scrubber's progress in its current round, or in the last one.
#[derive(Debug, Default)]
pub struct ScrubProgress {
    done: AtomicU64,
    total: AtomicU64,
}

impl ScrubProgress {
    /// The bytes that the scrubber has verified in its current pass over the logs, and the approximate total for that
    /// pass.
    pub fn bytes(&self) -> (u64, u64) {
        let total = self.total.load(Relaxed);
        (self.done.load(Relaxed).min(total), total)
    }
}

pub(crate) struct Scrubber {
    pub logs: Weak<Logs>,
    pub config: ScrubConfig,
    pub metrics: Arc<BrokerMetrics>,
    pub progress: Arc<ScrubProgress>,
}

impl Scrubber {
    /// Scrubs until the future is dropped.
    pub async fn run(self) {
        sleep(self.config.pause / 2).await;
        while let Some(logs) = self.logs.upgrade() {
            let begun = Instant::now();
            let mut all = logs.all();
            if let Ok(Err(error)) = threads::blocking(move || check_extent_files(&logs)).await {
                tracing::warn!(%error, "can't rebuild a damaged list of extents yet");
            }
            // Start at a random partition. A node that restarts often would otherwise never reach its last partitions.
            let first = rand::random_range(0..=all.len());
            all.rotate_left(first);
            self.progress.done.store(0, Relaxed);
            self.progress
                .total
                .store(all.iter().map(|log| log.size()).sum(), Relaxed);
            if !planted::has(Bug::IdleScrubber) {
                self.scrub(all).await;
            }
            self.progress.done.store(self.progress.total.load(Relaxed), Relaxed);
            self.metrics.scrub_rounds.inc();
            self.config.rest(begun).await;
        }
    }

    async fn scrub(&self, logs: Vec<Arc<PartitionLog>>) {
        let mut round = Round {
            min_step_bytes: (logs.len() * STEP_BYTES_PER_PARTITION).clamp(MIN_STEP_BYTES, SLOWEST_STEP_BYTES),
            logs,
            offsets: Offset(0)..Offset(0),
            current: None,
        };
        while round.current.is_some() || !round.logs.is_empty() {
            // If the blocking thread panics, end this scan. The panic hook has already logged the cause.
            let Ok(((bytes, cost), rest)) = threads::blocking(move || (round.next_steps(), round)).await else {
                return;
            };
            round = rest;
            self.metrics.scrubbed_bytes.inc_by(bytes as u64);
            self.progress.done.fetch_add(bytes as u64, Relaxed);
            self.config.throttle(cost).await;
        }
    }
}

/// The remaining work of a scrub round.
struct Round {
    min_step_bytes: usize,
    logs: Vec<Arc<PartitionLog>>,
    current: Option<Arc<PartitionLog>>,
    /// The offsets that remain to be verified in the partition log that is being scrubbed.
    offsets: Range<Offset>,
}

impl Round {
    /// Verifies records until the rate limit requires a pause. Returns the bytes verified, and the bytes to charge
    /// against the rate limit. The charge can be higher, because each step counts as at least `self.min_step_bytes`.
    /// Blocks on the disk.
    fn next_steps(&mut self) -> (usize, usize) {
        let mut bytes = 0;
        let mut cost = 0;
        while cost < BYTES_BETWEEN_PAUSES {
            if let Some(log) = self.current.as_ref().filter(|_| !self.offsets.is_empty()) {
                let step = log.scrub(self.offsets.start);
                // After a shortage, the next step verifies the same offsets again.
                if step.shortage.is_none() {
                    self.offsets.start = step.next;
                }
                bytes += step.bytes;
                cost += step.bytes.max(self.min_step_bytes);
                continue;
            }
            self.current = self.logs.pop();
            let Some((start, end)) = self.current.as_ref().map(|log| log.bounds()) else {
                break;
            };
            self.offsets = start..end;
        }
        (bytes, cost)
    }
}

fn check_extent_files(logs: &Logs) -> RewriteResult<()> {
    logs.close_extent_files();
    let lists = logs.rebuild_extent_lists()?;
    if lists > 0 {
        tracing::warn!(lists, "rebuilt damaged lists of extents");
    }
    Ok(())
}
