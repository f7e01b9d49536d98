//! Decides when commands are proposed, and in which order the WAL writes them.
//!
//! There are two rules:
//!
//! - [`in_flight`]: while small records are arriving, a large command needs a permit before it is proposed. This keeps
//!   the write queues short on all members, so that the small records wait less.
//! - [`priority`]: small appends are written and synced before the queued large appends of other ranges. This applies
//!   only if writing a large append takes longer than the extra sync.
//!
//! docs/internals/storage.md has the measurements.

mod in_flight;
mod priority;

pub use in_flight::WritePermit;

use super::queue::{Job, LogOperation};
use super::{Body, WalConfig};
use crate::machine::Payload;
use crate::threads;
use in_flight::InFlightLimit;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

/// After a small command with records, the scheduler limits the large commands in flight for this long. That keeps the
/// latency of small commands low.
const APPLIES_FOR: Duration = Duration::from_secs(1);
/// The scheduler limits the total bytes of large commands in flight, but never to less than this. It is enough for one
/// request of 1 MiB.
const MIN_IN_FLIGHT_BYTES: usize = 1_100_000;
/// The large commands in flight may take this many times as long to write as the quickest recent write, including that
/// write's sync. A higher ratio wastes less of the disk's time on syncs, but lets small commands wait longer.
const SYNC_RATIO: usize = 3;
/// A disk is slow if no write with its sync takes less than this.
const SLOW_WRITE: Duration = Duration::from_micros(500);
/// The longest time for which the writer waits for further appends.
const MAX_GATHERING_TIME: Duration = Duration::from_millis(1);
/// A [`RecentMinimum`] forgets old samples one period at a time. A period lasts at least this long.
const MIN_PERIOD: Duration = Duration::from_secs(1);
/// The minimum number of samples in one period of a [`RecentMinimum`], which forgets old samples a whole period at a
/// time.
const MIN_SAMPLES: u32 = 16;
/// A large command needs a permit before it is proposed. The permit expires after this many times the average duration
/// of a large write, so that slow or stalled followers can't block other large commands for ever.
const PERMIT_WRITES: u32 = 8;

/// Schedules the writes of one node's write-ahead log: when large commands are proposed, and in which order
/// the queued jobs are written.
pub struct WriteScheduler {
    /// A copy of [`WalConfig::small_bytes`].
    small_bytes: usize,
    /// A copy of [`WalConfig::large_bytes`].
    large_bytes: usize,
    in_flight: Arc<InFlightLimit>,
    measured: Mutex<Measured>,
    is_in_short_write: AtomicBool,
}

struct Measured {
    last_small: Option<Instant>,
    last_large: Option<Instant>,
    /// The fixed cost of a write and its sync: the shortest duration that was measured recently.
    least_write: RecentMinimum,
    /// The moving average of the duration of large writes.
    large_write: Duration,
    /// The moving average of the size of large writes.
    large_write_bytes: usize,
}

impl WriteScheduler {
    pub(super) fn new(config: &WalConfig) -> Self {
        let measured = Measured {
            last_small: None,
            last_large: None,
            least_write: RecentMinimum::new(),
            large_write: Duration::from_millis(2),
            large_write_bytes: 1_000_000,
        };
        Self {
            small_bytes: config.small_bytes,
            large_bytes: config.large_bytes,
            in_flight: Arc::default(),
            measured: Mutex::new(measured),
            is_in_short_write: AtomicBool::new(false),
        }
    }

    /// See [`WalConfig::small_bytes`].
    pub fn small_bytes(&self) -> usize {
        self.small_bytes
    }

    /// Whether a command has records, and fewer bytes than [`Self::small_bytes`].
    pub fn is_small(&self, command: &Payload) -> bool {
        command.has_records() && command.size() < self.small_bytes
    }

    /// Waits until a leader may propose `command`, but at most half a second. Only large commands wait, and only while
    /// small commands with records are also being written. Drop the returned permit once the command is committed or
    /// refused. Cancel-safe.
    pub async fn acquire(&self, command: &Payload) -> Option<WritePermit> {
        let bytes = command.size();
        if bytes < self.large_bytes {
            return None;
        }
        let (limit, lasts) = self.measured.lock().in_flight_limit()?;
        self.in_flight.enter(bytes, limit, lasts).await
    }

    /// Sorts queued jobs into the order in which they are written. Returns the number of small appends that were moved
    /// to the front, to be written and synced before the other jobs.
    pub(super) fn order(&self, jobs: &mut Vec<Job>) -> usize {
        let mut measured = self.measured.lock();
        let now = Instant::now();
        if commands(jobs).any(|command| self.is_small(command)) {
            measured.last_small = Some(now);
        }
        if commands(jobs).any(|command| command.size() >= self.large_bytes) {
            measured.last_large = Some(now);
        }
        let has_large = is_recent(measured.last_large, now);
        let is_fast = measured.least_write.value.is_some_and(|least| least < SLOW_WRITE);
        self.is_in_short_write.store(is_fast && !has_large, SeqCst);
        let small = priority::take_small_appends(jobs, measured.bytes_worth_a_sync().max(self.large_bytes));
        let count = small.len();
        jobs.splice(..0, small);
        count
    }

    /// Whether a write is in progress, and both it and the next one will be short. An entry that waits for the end of
    /// this write may just miss the next one, which then costs it little.
    pub(super) fn is_in_short_write(&self) -> bool {
        self.is_in_short_write.load(SeqCst)
    }

    /// How long the writer may wait for further appends after a sync: as long as a sync takes, up to a limit.
    ///
    /// `None` on a fast disk, beside large commands, which keep the disk busy, and beside small ones, whose latency
    /// matters more.
    pub(super) fn gathering_time(&self, now: Instant) -> Option<Duration> {
        let measured = self.measured.lock();
        let least = measured.least_write.value.filter(|least| *least >= SLOW_WRITE)?;
        let has_others = is_recent(measured.last_small, now) || is_recent(measured.last_large, now);
        (!has_others).then_some(least.min(MAX_GATHERING_TIME))
    }

    /// Reports a write that has just been synced.
    pub(super) fn note_write(&self, bytes: usize, duration: Duration, now: Instant) {
        self.is_in_short_write.store(false, SeqCst);
        let mut measured = self.measured.lock();
        if bytes < self.large_bytes {
            measured.least_write.note(duration, now);
        } else {
            measured.least_write.lower(duration);
            measured.large_write = (7 * measured.large_write + duration) / 8;
            measured.large_write_bytes = (7 * measured.large_write_bytes + bytes) / 8;
        }
    }

    #[cfg(test)]
    pub(super) fn set_least_write(&self, duration: Duration) {
        self.measured.lock().least_write.value = Some(duration);
    }
}

impl Measured {
    /// How many bytes the disk writes in the time that a sync takes.
    ///
    /// This is the product of the disk's current throughput, and the shortest recent duration of a write with its sync.
    /// A disk with slow syncs thus gets a larger size. A disk that is merely busy does not, because its throughput
    /// falls as its syncs slow down.
    fn bytes_worth_a_sync(&self) -> usize {
        let least = threads::spin_time(self.least_write.value.unwrap_or_default());
        (least.div_duration_f64(self.large_write) * self.large_write_bytes as f64) as usize
    }

    /// The limit on the bytes of large commands in flight, and how long one command may count against that limit.
    /// `None` if no small records were written recently, so that no limit applies.
    fn in_flight_limit(&self) -> Option<(usize, Duration)> {
        self.last_small.filter(|at| at.elapsed() < APPLIES_FOR)?;
        Some((
            MIN_IN_FLIGHT_BYTES.max(SYNC_RATIO.saturating_mul(self.bytes_worth_a_sync())),
            PERMIT_WRITES * self.large_write,
        ))
    }
}

fn is_recent(last: Option<Instant>, now: Instant) -> bool {
    last.is_some_and(|at| now < at + APPLIES_FOR)
}

/// The commands that `jobs` append.
fn commands(jobs: &[Job]) -> impl Iterator<Item = &Payload> {
    let entries = jobs.iter().flat_map(|job| match &job.operation {
        LogOperation::Append(entries) => &entries[..],
        _ => &[],
    });
    entries.filter_map(|entry| match &entry.body {
        Body::Normal(command) => Some(command),
        _ => None,
    })
}

/// The shortest of the recently measured durations. Samples are grouped into periods, and only the current and the
/// previous period count. The minimum estimates the duration without load, because load can only lengthen a sample.
struct RecentMinimum {
    value: Option<Duration>,
    period_begun: Instant,
    of_period: Duration,
    samples: u32,
}

impl RecentMinimum {
    fn new() -> Self {
        Self {
            value: None,
            period_begun: Instant::now(),
            of_period: Duration::MAX,
            samples: 0,
        }
    }

    fn note(&mut self, duration: Duration, now: Instant) {
        self.lower(duration);
        self.samples += 1;
        if self.samples >= MIN_SAMPLES && now >= self.period_begun + MIN_PERIOD {
            self.samples = 0;
            self.value = Some(std::mem::replace(&mut self.of_period, Duration::MAX));
            self.period_begun = now;
        }
    }

    /// Lowers the minimum to `duration` if that is shorter, but never makes older samples expire. This is used for the
    /// durations of large writes. The minimum estimates the fixed cost of a write, and would become too high if a
    /// series of large writes displaced the samples of small ones.
    fn lower(&mut self, duration: Duration) {
        self.of_period = self.of_period.min(duration);
        self.value = Some(self.value.unwrap_or(duration).min(duration));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn beside_small_records() -> Measured {
        let mut measured = WriteScheduler::new(&WalConfig::default()).measured.into_inner();
        assert_eq!(measured.in_flight_limit(), None);
        measured.last_small = Some(Instant::now() + 3_600_000 * MS);
        measured
    }

    #[test]
    fn the_last_batch_of_a_bulk_producer_does_not_switch_the_limit_on() {
        let records = |size| Payload::new("", [vec![0; size].into()]);
        let scheduler = WriteScheduler::new(&WalConfig::default());
        assert!(scheduler.is_small(&records(300)));
        assert!(!scheduler.is_small(&records(29_000)));
        assert!(!scheduler.is_small(&Payload::head("a commit")));
    }

    #[test]
    fn the_writer_gathers_appends_only_on_a_slow_disk_without_small_or_large_ones() {
        let scheduler = WriteScheduler::new(&WalConfig::default());
        let now = Instant::now();
        let times = [MS / 10, 3 * MS / 4, 30 * MS].map(|write| {
            scheduler.set_least_write(write);
            scheduler.gathering_time(now)
        });
        assert_eq!(times, [None, Some(3 * MS / 4), Some(MS)]);
        scheduler.measured.lock().last_large = Some(now);
        assert_eq!(scheduler.gathering_time(now), None);
        let later = now + APPLIES_FOR;
        assert_eq!(scheduler.gathering_time(later), Some(MS));
        scheduler.measured.lock().last_small = Some(later);
        assert_eq!(scheduler.gathering_time(later), None);
    }

    #[test]
    fn the_limit_widens_when_the_disk_becomes_slow_and_narrows_again() {
        let mut measured = beside_small_records();
        let mut now = Instant::now();
        let sizes = [MS / 10, 5 * MS, MS / 10].map(|write| {
            now += 1000 * MS;
            (0..MIN_SAMPLES).for_each(|_| measured.least_write.note(write, now));
            measured.in_flight_limit().unwrap().0
        });
        assert_eq!(sizes, [MIN_IN_FLIGHT_BYTES, 7_500_000, MIN_IN_FLIGHT_BYTES]);
    }

    #[test]
    fn the_limit_stays_narrow_on_a_disk_that_others_keep_busy() {
        let mut measured = beside_small_records();
        measured.least_write.lower(2 * MS);
        measured.large_write = 20 * MS;
        assert_eq!(measured.in_flight_limit().unwrap().0, MIN_IN_FLIGHT_BYTES);
    }
}
