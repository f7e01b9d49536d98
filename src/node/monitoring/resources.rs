//! Measures this member's CPU, disk and links over the last seconds, for INFO FOR LOAD.
//!
//! No counter of the kernel shows that a process or its virtual machine was stopped. So a thread wakes on a fixed
//! schedule, and the share of its late wake-ups estimates the share of the time in which the process could not run.

mod kernel;

use crate::LocalStore;
use cluster::catalog::Catalog;
use cluster::peer::Peers;
use kernel::KernelCounters;
use parking_lot::Mutex;
use ql::exec::{CpuLoad, DiskLoad, LinkLoad, LoadReport, Reports};
use std::collections::VecDeque;
use std::future::ready;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use storage::threads;
use storage::wal::WalTimes;

/// The interval between wake-ups. It is no round number, so that periodic pauses can't stay in step with it.
const TICK: Duration = Duration::from_micros(161_803);
/// A wake-up counts as late after this delay.
const LATE: Duration = Duration::from_millis(20);
/// A sample is taken about every two seconds.
const TICKS_PER_SAMPLE: u64 = 12;
/// A report covers the intervals between this many samples.
const SAMPLES: usize = 6;
/// With fewer syncs than this between two wake-ups, the node writes too little to check for a shortage of cores.
const BUSY_SYNCS: u64 = 16;

/// Starts to measure, and serves the result as a report. The thread ends when `reports` is dropped.
pub(crate) fn start(store: &LocalStore, reports: &Reports) -> io::Result<()> {
    let latest = Arc::new(Mutex::new(LoadReport::default()));
    let weak = Arc::downgrade(&latest);
    let times = store.host.wal().times();
    // A single node gains nothing from the flag, because its Raft entries are cheap.
    let short_of_cores = store.links.is_some().then(|| store.host.short_of_cores());
    threads::spawn("resource-meter", move || {
        measure(&times, &weak, short_of_cores.as_deref())
    })?;
    let peers = store.links.as_ref().map(|links| links.store.peers.clone());
    let catalog = store.broker.catalog().clone();
    reports.register(LoadReport::KIND, move |(): ()| {
        let mut report = latest.lock().clone();
        report.links = peers.iter().flat_map(|peers| links(peers, &catalog)).collect();
        ready(report)
    });
    Ok(())
}

fn links(peers: &Peers, catalog: &Catalog) -> Vec<LinkLoad> {
    let view = catalog.view();
    let links = view.members().filter_map(|member| {
        let round_trip = peers.round_trip(member.node?)?;
        Some(LinkLoad {
            to: member.label()?.to_owned(),
            round_trip_micros: round_trip.median.as_micros() as u64,
            shortest_micros: round_trip.shortest.as_micros() as u64,
        })
    });
    links.collect()
}

fn measure(times: &WalTimes, latest: &Weak<Mutex<LoadReport>>, short_of_cores: Option<&AtomicBool>) {
    let mut cores = CoreWatch::default();
    let mut ticks = Ticks::default();
    let mut samples = VecDeque::from([ResourceSample::take(times, ticks)]);
    let mut due = Instant::now() + TICK;
    loop {
        while ticks.all < samples[0].ticks.all + TICKS_PER_SAMPLE {
            threads::sleep(due.saturating_duration_since(Instant::now()));
            while let Some(delay) = Instant::now().checked_duration_since(due) {
                ticks.all += 1;
                ticks.late += u64::from(delay > LATE);
                due += TICK;
            }
            if let Some(flag) = short_of_cores {
                flag.store(cores.is_short(times.syncs.count()), Relaxed);
            }
        }
        samples.truncate(SAMPLES - 1);
        samples.push_front(ResourceSample::take(times, ticks));
        let Some(latest) = latest.upgrade() else { return };
        let report = samples[0].since(&samples[samples.len() - 1]);
        *latest.lock() = report;
    }
}

/// Notices within a few wake-ups that a node with many writes lacks CPU time.
#[derive(Default)]
struct CoreWatch {
    syncs: u64,
    /// Present while the node writes much.
    counters: Option<(Instant, KernelCounters)>,
}

impl CoreWatch {
    /// Whether the node was short of cores since the last call. `syncs` is the total of the write-ahead log.
    fn is_short(&mut self, syncs: u64) -> bool {
        let is_busy = syncs - std::mem::replace(&mut self.syncs, syncs) >= BUSY_SYNCS;
        let earlier = self.counters.take();
        self.counters = is_busy.then(|| (Instant::now(), KernelCounters::read()));
        let (Some((start, earlier)), Some((end, counters))) = (earlier, &self.counters) else {
            return false;
        };
        counters.cpu_since(&earlier, (*end - start).as_secs_f64()).is_starved()
    }
}

/// The scheduled wake-ups so far, including those that a pause skipped.
#[derive(Clone, Copy, Default)]
struct Ticks {
    all: u64,
    late: u64,
}

/// All running totals at one instant.
struct ResourceSample {
    at: Instant,
    ticks: Ticks,
    kernel: KernelCounters,
    syncs: u64,
    slow_syncs: u64,
    /// The time that the write-ahead log has spent in writes and syncs.
    disk_seconds: f64,
}

impl ResourceSample {
    fn take(times: &WalTimes, ticks: Ticks) -> Self {
        // A direct write waits for the device, and leaves little to its sync. So either of the two may be the slow one.
        let buckets = times.writes.buckets().into_iter().chain(times.syncs.buckets());
        let slow = buckets.filter(|(bound, _)| *bound > DiskLoad::SLOW_SYNC_SECONDS);
        Self {
            at: Instant::now(),
            ticks,
            syncs: times.syncs.count(),
            slow_syncs: slow.map(|(_, count)| count).sum(),
            disk_seconds: times.writes.seconds() + times.syncs.seconds(),
            kernel: KernelCounters::read(),
        }
    }

    fn since(&self, earlier: &Self) -> LoadReport {
        let seconds = (self.at - earlier.at).as_secs_f64();
        let rate = |now: u64, before: u64| (now.saturating_sub(before) as f64 / seconds) as u64;
        let syncs = self.syncs - earlier.syncs;
        let disk_seconds = self.disk_seconds - earlier.disk_seconds;
        LoadReport {
            seconds: seconds.round() as u64,
            cpu: CpuLoad {
                paused_percent: 100 * (self.ticks.late - earlier.ticks.late) / (self.ticks.all - earlier.ticks.all),
                ..self.kernel.cpu_since(&earlier.kernel, seconds)
            },
            disk: DiskLoad {
                syncs,
                slow_syncs: (self.slow_syncs - earlier.slow_syncs).min(syncs),
                sync_micros: (disk_seconds * 1e6) as u64 / syncs.max(1),
                busy_percent: ((100.0 * disk_seconds / seconds) as u64).min(100),
                written_per_second: rate(self.kernel.written_bytes, earlier.kernel.written_bytes),
                read_per_second: rate(self.kernel.read_bytes, earlier.kernel.read_bytes),
            },
            links: Vec::new(),
        }
    }
}
