//! Collects the current values of the node's metrics. The metrics of the protocol servers are not included.

use crate::Node;
use crate::monitoring::cluster_metrics;
use crate::monitoring::group_metrics::LagMonitor;
use crate::monitoring::series::SeriesConfig;
use crate::monitoring::topic_metrics;
use connections::MemoryBudget;
use metrics::{ClusterMetrics, Collector, Durations, NodeMetrics};
use std::sync::atomic::Ordering::Relaxed;
use tokio::time::Instant;

impl Node {
    /// Returns the collector of the node's metrics, except the per-topic and per-group metrics.
    pub(crate) fn collector(&self, budget: &MemoryBudget) -> Collector {
        let broker = self.broker.clone();
        let auth = self.auth.clone();
        let host = self.store.host.clone();
        let logs = self.store.logs.clone();
        let groups = self.groups.clone();
        let budget = budget.clone();
        let meter = self.load.clone();
        let times = host.wal().times();
        let node = NodeMetrics {
            write_ahead_log_write_seconds: Durations(times.writes),
            write_ahead_log_sync_seconds: Durations(times.syncs),
            ..NodeMetrics::default()
        };
        let members = ClusterMetrics::default();
        let started = Instant::now();
        let backup = self.store.backup.clone();
        let version = [("version", env!("CARGO_PKG_VERSION"))];
        node.build_info.get_or_create(&version).set(1);
        Box::new(move |to| {
            let space = host.space();
            node.uptime_seconds.set(started.elapsed().as_secs_f64());
            node.disk_free_bytes.set(space.free as i64);
            node.disk_headroom_bytes.set(space.headroom as i64);
            node.disk_full.set(space.full.into());
            let load = meter.measure();
            node.limits_nearly_reached.set(load.near_limits.len() as i64);
            node.disk_slow.set(load.disk_slow.into());
            node.disk_almost_full.set(load.disk_warning_percent.is_some().into());
            node.disk_fills_soon.set(load.disk_warning_seconds.is_some().into());
            node.damaged_segments.set(load.damaged_segments as i64);
            node.damaged_data_dir.set((!load.damaged_data_dir.is_empty()).into());
            node.scrub_remaining_bytes
                .set((load.scrub_total_bytes - load.scrub_done_bytes) as i64);
            members.catalog_lags.set(load.catalog_lags.into());
            for (peers, expiry) in meter.certificates() {
                node.certificate_expiry_timestamp_seconds
                    .get_or_create(&[("for", peers)])
                    .set(expiry.seconds());
            }
            node.write_ahead_log_bytes.set(host.wal().span() as i64);
            let [arriving, requests, responses] = budget.usage();
            for (name, (used, limit)) in [
                ("arriving_requests", arriving),
                ("requests", requests),
                ("responses", responses),
                ("unwritten_records", logs.unwritten_bytes()),
                ("read_buffers", logs.read_buffer_bytes()),
                ("groups", groups.memory()),
            ] {
                let label = [("budget", name)];
                node.memory_used_bytes.get_or_create(&label).set(used as i64);
                node.memory_limit_bytes.get_or_create(&label).set(limit as i64);
            }
            node.log_dropped_lines
                .inner()
                .fetch_max(logging::dropped_lines(), Relaxed);
            node.register(to);
            cluster_metrics::update(&members, &broker, &host);
            members.register(to);
            broker.metrics().register(to);
            backup.metrics().register(to);
            auth.metrics.register(to);
        })
    }

    /// Returns the collector of the metrics that are labelled with topic or group names. Needs a tokio runtime.
    pub(crate) fn named_collector(&self, config: SeriesConfig) -> Collector {
        let broker = self.broker.clone();
        let logs = self.store.logs.clone();
        let groups = self.groups.clone();
        let lag = LagMonitor::start(broker.clone(), config, self.load.omitted_series.clone());
        Box::new(move |to| {
            topic_metrics::read(&broker.catalog().view(), &logs, config).register(to);
            let mut metrics = lag.latest();
            // Start the group counts from zero in a new metric. The existing one is shared with earlier scrapes, so
            // incrementing it would count each group again.
            metrics.groups = Default::default();
            for (group_type, state) in groups.states() {
                let labels = vec![("type", group_type.name().into()), ("state", state.name().into())];
                metrics.groups.get_or_create(&labels).inc();
            }
            metrics.register(to);
        })
    }
}
