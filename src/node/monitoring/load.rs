//! Measures this node's traffic and resource usage, for INFO FOR NODE and for the reports to the other members.

use crate::data_dir::scrub::DataDirDamage;
use broker::{AppendTotals, Broker, ScrubProgress};
use cluster::catalog::Catalog;
use cluster::membership::LoadSource;
use cluster::raft::RangeHost;
use connections::PortMeter;
use http_api::NotReadyReason;
use metrics::BrokerMetrics;
use parking_lot::Mutex;
use partition_log::Logs;
use proto::{DelayedRetention, LimitUsage, MemberLoad, OmittedSeries};
use std::fs::File;
use std::io::Read;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;
use storage::clock::Clock;
use storage::tasks;
use tls::Expiry;
use tokio::time::Instant;

/// The minimum period over which the recent average duration of appends is computed.
const AVERAGING_TIME: Duration = Duration::from_secs(10);
/// Health warns for this long after an early eviction of producers. While the cause lasts, they recur sooner.
const EVICTION_WARNING_TIME: Duration = Duration::from_secs(15 * 60);

/// Measures this node's traffic, disk, memory and health. In a store with several members, it is queried once or twice
/// a second.
pub struct LoadMeter {
    started: Instant,
    host: RangeHost,
    logs: Weak<Logs>,
    clock: Arc<Clock>,
    appends: Arc<AppendTotals>,
    /// The broker's own metrics, so that the reported load agrees with `/metrics`.
    metrics: BrokerMetrics,
    catalog: Catalog,
    scrub: Arc<ScrubProgress>,
    data_dir_damage: DataDirDamage,
    kafka_flags: Option<String>,
    /// The used percentage of the disk from which health warns; 0 if it never does.
    disk_warning_percent: u64,
    /// The time until the disk is full, if that is soon.
    pub(super) disk_time_left: Mutex<Option<Duration>>,
    /// When a replica last evicted producers that might still retry a batch.
    pub(super) last_early_eviction: Mutex<Option<Instant>>,
    /// The expiry of each TLS certificate, with a label for the ports that use it: `clients` or `members`.
    certificates: Mutex<Vec<(&'static str, Expiry)>>,
    near_limits: Mutex<Vec<LimitUsage>>,
    delayed_retention: Mutex<Vec<DelayedRetention>>,
    /// What the metrics leave out. The `LagMonitor` keeps the list current.
    pub(super) omitted_series: Arc<Mutex<Vec<OmittedSeries>>>,
    ports: Mutex<Vec<PortMeter>>,
    starting: Mutex<Option<NotReadyReason>>,
    recent: Mutex<RecentAppends>,
}

/// Two samples of the append counters, from which the recent average duration of an append is computed. Each has its
/// time, the number of appends so far, and their total duration in microseconds.
struct RecentAppends {
    older: (Instant, u64, u64),
    newer: (Instant, u64, u64),
}

impl RecentAppends {
    fn new(started: Instant) -> Self {
        Self {
            older: (started, 0, 0),
            newer: (started, 0, 0),
        }
    }

    /// The recent average duration of an append, in microseconds; 0 without recent appends. `appends` and `micros` are
    /// the running totals, which are saved as a new sample every `AVERAGING_TIME`.
    fn average(&mut self, now: Instant, appends: u64, micros: u64) -> u64 {
        if now - self.newer.0 >= AVERAGING_TIME {
            self.older = self.newer;
            self.newer = (now, appends, micros);
        }
        let (_, appends_before, micros_before) = self.older;
        (micros - micros_before)
            .checked_div(appends - appends_before)
            .unwrap_or(0)
    }
}

impl LoadMeter {
    /// Creates the meter, and starts the task that samples append durations. Needs a tokio runtime.
    pub fn start(
        host: RangeHost,
        logs: &Arc<Logs>,
        clock: Arc<Clock>,
        broker: &Broker,
        data_dir_damage: DataDirDamage,
        kafka_flags: Option<String>,
        disk_warning_percent: u64,
    ) -> Arc<Self> {
        let started = Instant::now();
        let meter = Arc::new(Self {
            started,
            host,
            logs: Arc::downgrade(logs),
            clock,
            appends: broker.appender.totals.clone(),
            metrics: broker.metrics().clone(),
            catalog: broker.catalog().clone(),
            scrub: broker.scrub_progress(),
            data_dir_damage,
            kafka_flags,
            disk_warning_percent,
            disk_time_left: Mutex::default(),
            last_early_eviction: Mutex::default(),
            certificates: Mutex::default(),
            near_limits: Mutex::default(),
            delayed_retention: Mutex::default(),
            omitted_series: Arc::default(),
            ports: Mutex::default(),
            starting: Mutex::default(),
            recent: Mutex::new(RecentAppends::new(started)),
        });
        let weak = Arc::downgrade(&meter);
        // Take samples on a timer, not only when the load is queried. A single-node store may be queried only once a
        // day, and the average must still cover just the last seconds.
        tasks::spawn("load-meter", async move {
            while let Some(meter) = weak.upgrade() {
                meter.append_times();
                drop(meter);
                tokio::time::sleep(AVERAGING_TIME).await;
            }
        });
        meter
    }

    /// Sets why the client ports are not open yet, or `None` when they open.
    pub fn set_starting(&self, reason: Option<NotReadyReason>) {
        *self.starting.lock() = reason;
    }

    /// Registers a client port, so that its traffic is included in the measurements.
    pub fn add_port(&self, port: PortMeter) {
        self.ports.lock().push(port);
    }

    /// The [fullest limit](PortMeter::fullest_limit) of each client port.
    pub fn connection_limits(&self) -> Vec<(u64, String)> {
        self.ports.lock().iter().map(PortMeter::fullest_limit).collect()
    }

    /// Sets the expiries of the node's TLS certificates, each with a label: `clients`, `client_ca` or `members`.
    pub fn set_certificates(&self, certificates: Vec<(&'static str, Expiry)>) {
        *self.certificates.lock() = certificates;
    }

    pub fn certificates(&self) -> Vec<(&'static str, Expiry)> {
        self.certificates.lock().clone()
    }

    pub fn set_near_limits(&self, near: Vec<LimitUsage>) {
        *self.near_limits.lock() = near;
    }

    pub fn set_delayed_retention(&self, delayed: Vec<DelayedRetention>) {
        *self.delayed_retention.lock() = delayed;
    }

    pub fn source(self: &Arc<Self>) -> LoadSource {
        let meter = self.clone();
        Arc::new(move || meter.measure())
    }

    /// The number of appends, their total duration, and the recent average duration. Durations are in microseconds.
    fn append_times(&self) -> (u64, u64, u64) {
        let mut recent = self.recent.lock();
        let appends = self.appends.appends.load(Relaxed);
        let micros = self.appends.micros.load(Relaxed);
        (appends, micros, recent.average(Instant::now(), appends, micros))
    }

    pub fn measure(&self) -> MemberLoad {
        let mut received_bytes = 0;
        let mut sent_bytes = 0;
        for port in &*self.ports.lock() {
            let (received, sent) = port.traffic();
            received_bytes += received;
            sent_bytes += sent;
        }
        let (appends, append_micros, recent_append_micros) = self.append_times();
        let space = self.host.space();
        let last_early_eviction = *self.last_early_eviction.lock();
        let topics = self.logs.upgrade().and_then(|logs| logs.volume_space().ok());
        let topics = topics.filter(|topics| topics.size != space.size);
        let of_topics = topics.map_or(0, |topics| percent_used(topics.free, topics.size));
        let used_percent = percent_used(space.free, space.size).max(of_topics);
        let is_nearly_full = self.disk_warning_percent > 0 && used_percent >= self.disk_warning_percent;
        let (scrub_done_bytes, scrub_total_bytes) = self.scrub.bytes();
        MemberLoad {
            received_bytes,
            sent_bytes,
            appended_records: self.metrics.appended_records.get(),
            appended_bytes: self.metrics.appended_bytes.get(),
            appends,
            append_micros,
            recent_append_micros,
            disk_free: space.free,
            disk_size: space.size,
            topics_disk_free: topics.map_or(0, |topics| topics.free),
            topics_disk_size: topics.map_or(0, |topics| topics.size),
            disk_headroom: space.headroom,
            disk_warning_percent: is_nearly_full.then_some(used_percent),
            disk_warning_seconds: self.disk_time_left.lock().map(|left| left.as_secs()),
            evicts_producers_early: last_early_eviction.is_some_and(|at| at.elapsed() < EVICTION_WARNING_TIME),
            memory: resident_bytes().unwrap_or(0),
            uptime_ms: self.started.elapsed().as_millis() as u64,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            clock_off: self.clock.is_wrong(),
            damaged_segments: self.logs.upgrade().map_or(0, |logs| logs.damaged().len() as u64),
            damaged_data_dir: self.data_dir_damage.borrow().clone().unwrap_or_default(),
            repaired_segments: self.metrics.repaired_segments.get(),
            scrub_rounds: self.metrics.scrub_rounds.get(),
            scrub_done_bytes,
            scrub_total_bytes,
            starting: self.starting.lock().as_ref().map(NotReadyReason::text),
            near_limits: self.near_limits.lock().clone(),
            delayed_retention: self.delayed_retention.lock().clone(),
            omitted_series: self.omitted_series.lock().clone(),
            repeated_failures: self.host.failures().repeated(),
            disk_slow: self.host.is_disk_slow(),
            kafka_flags: self.kafka_flags.clone(),
            catalog_lags: self.catalog.lags(),
            certificate_expiry: self.certificates().iter().map(|(_, expiry)| expiry.seconds()).min(),
        }
    }
}

fn percent_used(free: u64, size: u64) -> u64 {
    size.saturating_sub(free).saturating_mul(100) / size.max(1)
}

/// The resident memory of this process in bytes. `None` if `/proc/self/status` is not available.
fn resident_bytes() -> Option<u64> {
    // Preallocate the buffer. The file does not report its size, so a buffer that starts empty would need seven reads.
    let mut status = String::with_capacity(4096);
    File::open("/proc/self/status").ok()?.read_to_string(&mut status).ok()?;
    Some(metrics::process::number_after(&status, "VmRSS:")? * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;
    use broker::testing::store::Store;

    #[tokio::test(flavor = "multi_thread")]
    async fn appended_records_are_counted_like_the_metrics() {
        let store = Store::new().await;
        let meter = LoadMeter::start(
            store.host.clone(),
            &store.logs,
            Arc::default(),
            &store.broker,
            tokio::sync::watch::channel(None).1,
            None,
            0,
        );
        // Count records as if another member had forwarded them.
        store.broker.metrics().appended_records.inc_by(7);
        store.broker.metrics().appended_bytes.inc_by(700);
        let load = meter.measure();
        assert_eq!((load.appended_records, load.appended_bytes, load.appends), (7, 700, 0));
    }

    #[test]
    fn old_appends_do_not_count_as_recent() {
        let started = Instant::now();
        let after = |seconds| started + Duration::from_secs(seconds);
        let mut recent = RecentAppends::new(started);
        assert_eq!(recent.average(after(1), 0, 0), 0);
        assert_eq!(recent.average(after(5), 10, 1000), 100);
        // This sample is the start of the next average.
        assert_eq!(recent.average(after(12), 10, 1000), 100);
        assert_eq!(recent.average(after(25), 11, 2000), 1000);
        assert_eq!(recent.average(after(40), 11, 2000), 0);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_memory_of_the_process_is_known() {
        assert!(resident_bytes().is_some_and(|bytes| bytes > 1 << 20));
    }
}
