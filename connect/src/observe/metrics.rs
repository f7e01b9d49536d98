//! Metrics in the Prometheus text format. All names begin with `tessari_connect_`.

use super::{Outcome, Snapshot};
use crate::engine::StepOutcome;
use prometheus_client::encoding::{EncodeLabelSet, text::encode};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Metric, Registry};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, UNIX_EPOCH};

/// Counters and gauges of one connector.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    deliveries: Family<DeliveryLabels, Counter>,
    delivery_seconds: Histogram,
    dead_letters: Family<[(&'static str, &'static str); 1], Counter>,
    published: Family<[(&'static str, u16); 1], Counter>,
    lag: Family<PartitionLabels, Gauge>,
    oldest: Family<PartitionLabels, Gauge<f64, AtomicU64>>,
    gap: Family<PartitionLabels, Gauge>,
    metadata_bytes: Family<PartitionLabels, Gauge>,
    in_flight: Gauge,
    buffered_bytes: Gauge,
    blocked_keys: Gauge,
    breaker_open: Gauge,
    ready: Family<[(&'static str, String); 1], Gauge>,
    log_dropped_lines: Counter,
    /// Records that were read but not delivered, because a former owner of the partition had already finished them.
    pub skipped: Counter,
    /// Offsets that retention or DeleteRecords removed before they were read.
    pub lost_records: Counter,
    /// Rebalances of the group that reached this process.
    pub rebalances: Counter,
    /// How often the connector gave up partitions with deliveries unfinished or uncommitted, because the wait for them
    /// timed out or the partitions were lost.
    pub drain_timeouts: Counter,
    /// Commits that the cluster refused.
    pub commit_failures: Counter,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DeliveryLabels {
    outcome: &'static str,
    status: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PartitionLabels {
    topic: Arc<str>,
    partition: i32,
}

impl Default for Metrics {
    fn default() -> Self {
        let mut registry = Registry::with_prefix("tessari_connect");
        let r = &mut registry;
        let delivery_seconds = Histogram::new(exponential_buckets(0.001, 2.0, 16));
        r.register(
            "delivery_seconds",
            "Duration of a delivery attempt",
            delivery_seconds.clone(),
        );
        Self {
            deliveries: add(
                r,
                "deliveries",
                "Attempts for records, by outcome and HTTP status (0: none)",
            ),
            delivery_seconds,
            dead_letters: add(r, "dead_letters", "Records in the dead-letter topic"),
            published: add(r, "published", "Records from clients, by status of the response"),
            lag: add(
                r,
                "lag",
                "Consumer lag: offsets that are not finished; absent while unknown",
            ),
            oldest: add(r, "oldest_unaccepted_seconds", "Age of the oldest unfinished record"),
            gap: add(r, "frontier_gap", "Offsets read beyond the committed one"),
            metadata_bytes: add(r, "metadata_bytes", "Length of the commit's metadata, at most 4096"),
            in_flight: add(r, "in_flight", "Deliveries in flight"),
            buffered_bytes: add(r, "buffered_bytes", "Memory of records that are not finished"),
            blocked_keys: add(r, "blocked_keys", "Keys that wait behind a failed record"),
            breaker_open: add(r, "breaker_open", "1 while the handler accepts no records"),
            ready: add(r, "ready", "1 while /ready succeeds"),
            log_dropped_lines: add(r, "log_dropped_lines", "Log lines that standard error did not take"),
            skipped: add(r, "skipped", "Records that an earlier owner had finished"),
            lost_records: add(r, "lost_records", "Offsets that were deleted before they were read"),
            rebalances: add(r, "rebalances", "Rebalances of the group"),
            drain_timeouts: add(
                r,
                "drain_timeouts",
                "Times that partitions moved before their work was committed",
            ),
            commit_failures: add(r, "commit_failures", "Commits that the cluster refused"),
            registry,
        }
    }
}

/// Registers a new metric.
fn add<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}

impl Metrics {
    pub(super) fn count(&self, records: usize, outcome: Outcome<'_>, took: Duration) {
        let status = match outcome {
            Outcome::Step(StepOutcome::DeadLettered) => return,
            Outcome::Step(StepOutcome::Delivered(verdict)) => {
                self.delivery_seconds.observe(took.as_secs_f64());
                verdict.status().unwrap_or(0)
            }
            _ => 0,
        };
        let outcome = outcome.word();
        let labels = DeliveryLabels { outcome, status };
        self.deliveries.get_or_create(&labels).inc_by(records as u64);
    }

    /// The number of records that the handler has accepted.
    pub fn accepted(&self) -> u64 {
        self.deliveries
            .get_or_create(&DeliveryLabels {
                outcome: "accepted",
                status: 0,
            })
            .get()
    }

    /// Counts a record that was written to the dead-letter topic.
    pub fn dead_letter(&self, stage: &'static str) {
        self.dead_letters.get_or_create(&[("stage", stage)]).inc();
    }

    /// Counts a client's attempt to publish a record. `status` is the HTTP status of the response to the client.
    pub fn published(&self, status: u16) {
        self.published.get_or_create(&[("status", status)]).inc();
    }

    /// Sets the gauges from `snapshot`. The series of partitions that this process no longer owns are removed.
    pub(super) fn set(&self, snapshot: &Snapshot) {
        let count = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
        self.in_flight.set(count(snapshot.in_flight));
        self.buffered_bytes.set(count(snapshot.buffered_bytes));
        self.blocked_keys.set(count(snapshot.blocked_keys));
        self.breaker_open.set(i64::from(snapshot.run.is_some()));
        self.lag.clear();
        self.oldest.clear();
        self.gap.clear();
        self.metadata_bytes.clear();
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
        for p in &snapshot.partitions {
            let labels = PartitionLabels {
                topic: p.topic.clone(),
                partition: p.partition,
            };
            if let Some(lag) = p.lag {
                self.lag.get_or_create(&labels).set(lag);
            }
            let age = p.oldest.map_or(0.0, |written| (now - written as f64 / 1000.0).max(0.0));
            self.oldest.get_or_create(&labels).set(age);
            self.gap.get_or_create(&labels).set(p.gap);
            self.metadata_bytes.get_or_create(&labels).set(count(p.metadata_bytes));
        }
    }

    /// The response body of `/metrics`. `obstacles` are the reasons why the connector of `group` is not ready.
    pub(super) fn text(&self, group: &str, obstacles: &[String]) -> String {
        let labels = [("group", group.to_owned())];
        self.ready.get_or_create(&labels).set(i64::from(obstacles.is_empty()));
        self.log_dropped_lines
            .inner()
            .fetch_max(logging::dropped_lines(), Relaxed);
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = encode(&mut text, &self.registry);
        text
    }
}
