//! All metrics of a node. Each struct field defines one metric, and its doc comment is that metric's help text.
//!
//! Each module has its own group of metrics. `/metrics` calls the [`Collector`]s, which register the groups and read
//! values that are kept in other modules. Every name gets the prefix `tessaridb_`, and counters also get the suffix
//! `_total`. Units are part of the name.

pub mod process;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::{MetricType, TypedMetric};
use prometheus_client::registry::Registry;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Instant;
use storage::histogram::DurationHistogram;
use strum::{IntoStaticStr, VariantNames};

/// A callback that registers metrics with their current values.
pub type Collector = Box<dyn Fn(&mut Registry) + Send + Sync>;

/// A family of metrics with one label.
pub type ByLabel<M, V = &'static str> = Family<[(&'static str, V); 1], M>;

/// A family of metrics whose labels are names, such as those of a topic or a group.
pub type ByName<M> = Family<Names, M>;

/// Labels with the names of a topic or a group. Text from clients must be [`escape`]d.
pub type Names = Vec<(&'static str, Arc<str>)>;

/// Defines structs whose fields are metrics. A field starts with its default value, unless it has an initialiser.
/// Initialisers are for metrics whose label values are known in advance.
macro_rules! metrics {
    (@new) => { Default::default() };
    (@new $new:expr) => { $new };
    ($($(#[doc = $about:literal])+ $group:ident {
        $($(#[doc = $help:literal])+ $name:ident: $kind:ty $(= $new:expr)?,)+
    })+) => {$(
        $(#[doc = $about])+
        #[derive(Clone, Debug)]
        pub struct $group { $($(#[doc = $help])+ pub $name: $kind,)+ }

        impl Default for $group {
            fn default() -> Self {
                Self { $($name: metrics!(@new $($new)?),)+ }
            }
        }

        impl $group {
            /// Registers every metric of the group, with its doc comment as the help text.
            pub fn register(&self, to: &mut Registry) {
                $(
                    let help = concat!($($help),+).trim().trim_end_matches('.');
                    to.register(stringify!($name), help, self.$name.clone());
                )+
            }
        }
    )+};
}

metrics! {
    /// Metrics of the process and its disk.
    NodeMetrics {
        /// Version of the running program.
        build_info: ByLabel<Gauge>,
        /// Time since the node started.
        uptime_seconds: Gauge<f64, AtomicU64>,
        /// Free bytes on the disk of the data directory, less what the next checkpoints will take.
        disk_free_bytes: Gauge,
        /// 1 while a volume of the data directory is at least as full as --disk-warning-percent.
        disk_almost_full: Gauge,
        /// 1 while the disk's sustained growth would fill it within --disk-warning-seconds.
        disk_fills_soon: Gauge,
        /// Records are refused while the disk has fewer free bytes than this.
        disk_headroom_bytes: Gauge,
        /// 1 while records are refused because the disk is full.
        disk_full: Gauge,
        /// Segments of this member that are known to be damaged, and not yet repaired.
        damaged_segments: Gauge,
        /// 1 while the node is unable to start from its write-ahead log or its checkpoint.
        damaged_data_dir: Gauge,
        /// 1 while the disk hangs, or takes very long for each write.
        disk_slow: Gauge,
        /// Bytes that the scrubber has yet to verify in its current round.
        scrub_remaining_bytes: Gauge,
        /// Expiry time of a certificate. Between members, that of its CA counts if it is earlier.
        certificate_expiry_timestamp_seconds: ByLabel<Gauge>,
        /// Size of the write-ahead log, from the oldest entry that is still needed.
        write_ahead_log_bytes: Gauge,
        /// Time that a write to the write-ahead log takes, without its sync.
        write_ahead_log_write_seconds: Durations,
        /// Time that a sync of the write-ahead log takes. Each append waits for a write and a sync.
        write_ahead_log_sync_seconds: Durations,
        /// Memory in use, by budget.
        memory_used_bytes: ByLabel<Gauge>,
        /// Limit of each memory budget.
        memory_limit_bytes: ByLabel<Gauge>,
        /// Shares of limits that are at least 80 % used.
        limits_nearly_reached: Gauge,
        /// Log lines that were dropped, because standard error was too slow or failed.
        log_dropped_lines: Counter,
    }

    /// Metrics of the cluster, as this member sees it.
    ClusterMetrics {
        /// Members that neither this member nor the leader of any range can reach.
        unreachable_members: Gauge,
        /// Members that are declared and have not joined yet, whether they are reachable or not.
        joining_members: Gauge,
        /// Members that are dropped and have not handed over all replicas yet, whether they are reachable or not.
        leaving_members: Gauge,
        /// 1 while this member can't reach a majority, so that nothing can be stored.
        no_majority: Gauge,
        /// Broken links between two members, whose calls a third member relays. Each direction counts as one link.
        broken_links: Gauge,
        /// 1 while this member's copy of the catalog has been out of date for several seconds.
        catalog_lags: Gauge,
        /// Ranges whose state on this member differs from their state on the other members.
        diverged_ranges: Gauge,
        /// Ranges that this member leads, including the catalog.
        ranges_led: Gauge,
        /// Partitions that this member leads.
        partitions_led: Gauge,
        /// Elections in which this member became the leader of a range.
        elections_won: Counter,
        /// Elections that this member won, by the reason why the range needed a new leader.
        elections: ByLabel<Counter> = counters("reason", &["start"]),
        /// Times that another member was silent for a whole lease. Members whose process has ended do not count.
        leases_expired: Counter,
        /// Times that this member closed its client connections, because it had been frozen or cut off.
        tenures_ended: Counter,
        /// Requests that this member forwarded to a leader or coordinator, by kind.
        forwarded_requests: ByLabel<Counter> = counters("kind", &["write"]),
        /// Partitions of the store that have no leader, or whose leader clients can't reach.
        leaderless_partitions: Gauge,
        /// Partitions that this member leads and that have an unreachable or lagging replica.
        under_replicated_partitions: Gauge,
        /// Ranges of the store, including the catalog, that one more failure would leave without a majority.
        ranges_at_risk: Gauge,
        /// Bytes that the slowest follower lacks in a range led by this member.
        replication_lag_bytes: Gauge,
    }

    /// Metrics of the backup.
    BackupMetrics {
        /// Age of the newest complete restore point. Only the catalog's leader reports it; 0 on other members.
        backup_lag_seconds: Gauge,
        /// 1 on the catalog's leader while the newest complete restore point is older than 12 backup rounds.
        backup_late: Gauge,
        /// Number of the last manifest that this member has written and confirmed.
        backup_manifest: Gauge,
        /// Memory of the backup's index. Only the catalog's leader reports it; 0 on other members.
        backup_index_bytes: Gauge,
        /// Requests to the bucket, by method.
        bucket_requests: ByLabel<Counter>,
        /// Requests to the bucket that failed.
        bucket_failures: Counter,
        /// Bytes written to the bucket.
        bucket_written_bytes: Counter,
        /// Bytes read from the bucket.
        bucket_read_bytes: Counter,
    }

    /// Metrics of the broker. The leader of a partition counts its appends and reads.
    BrokerMetrics {
        /// Bytes appended as a leader, in the size that the producer sent.
        appended_bytes: Counter,
        /// Bytes that compaction removed from this member's partitions.
        compaction_removed_bytes: Counter,
        /// Compactions of a partition on this member that failed.
        compaction_failures: Counter,
        /// Bytes of this member's records that the scrubber has verified.
        scrubbed_bytes: Counter,
        /// Times that the scrubber has verified all records of this member.
        scrub_rounds: Counter,
        /// Times that the scrubber has verified the write-ahead log and the checkpoint of this member.
        data_dir_scrub_rounds: Counter,
        /// Damaged segments of partition logs on this member that were repaired from other replicas.
        repaired_segments: Counter,
        /// Bytes that repairs fetched from other replicas.
        repair_fetched_bytes: Counter,
        /// Records appended as a leader.
        appended_records: Counter,
        /// Batches appended as a leader.
        appended_batches: Counter,
        /// Duplicate batches of idempotent producers, acknowledged but not stored again.
        duplicate_batches: Counter,
        /// Pairs of an idempotent producer and a partition that this member's replicas evicted within five minutes of
        /// their last write. A retry of such a producer is stored twice.
        early_producer_evictions: Counter,
        /// Attempts of workers to take records from queues, in partitions that this member leads. Includes attempts
        /// that found no record.
        queue_acquisitions: Counter,
        /// Bytes read for clients. Bytes count again if a fetch waits for more records and then repeats its read.
        read_bytes: Counter,
        /// Reads of records that this member sent to the leader although it has a replica, usually one that is behind.
        follower_read_fallbacks: Counter,
        /// Bytes of appends that are not acknowledged yet.
        append_in_flight_bytes: Gauge,
        /// Time from an append to its acknowledgement, for all protocols. The client's member measures it.
        append_seconds: Durations,
    }

    /// Metrics by topic. They are created anew for each scrape, so the series of a dropped topic disappear.
    TopicMetrics {
        /// Records appended to a topic, in partitions that this member leads.
        topic_appended_records: ByName<Counter>,
        /// Bytes appended to a topic, in partitions that this member leads, as the producer sent them.
        topic_appended_bytes: ByName<Counter>,
        /// Bytes read from a topic, in partitions that this member leads.
        topic_read_bytes: ByName<Counter>,
        /// Bytes that a topic takes on this member's disk.
        topic_size_bytes: ByName<Gauge>,
        /// Topics without metrics of their own, because of --metrics-max-series.
        topics_left_out: Gauge,
    }

    /// Metrics by consumer group. They are rebuilt each time they are collected, so the series of a dropped group
    /// disappear.
    GroupMetrics {
        /// Consumer lag of a group that this member coordinates, in the topics where it has committed offsets.
        group_lag_records: ByName<Gauge>,
        /// Non-empty groups that this member coordinates, by type (classic, consumer, share) and state.
        groups: ByName<Gauge>,
        /// Groups without metrics of their own, because of --metrics-max-series.
        groups_left_out: Gauge,
        /// Records that wait for a worker, in the queues of the databases that this member coordinates.
        queue_waiting_records: ByName<Gauge>,
        /// Records that the workers of a queue hold.
        queue_held_records: ByName<Gauge>,
        /// The age of a queue's oldest unfinished record.
        queue_oldest_age_seconds: ByName<Gauge>,
        /// Failed records that a queue no longer delivers, counted since the queue was created.
        queue_dead_letters: ByName<Gauge>,
        /// Records of a queue whose dead letters are not written yet.
        queue_unwritten_dead_letters: ByName<Gauge>,
    }

    /// Metrics of authentication and quotas.
    AuthMetrics {
        /// Authentication attempts, by outcome.
        authentications: ByLabel<Counter> = counters("outcome", &["good", "refused", "throttled", "busy"]),
        /// Requests after which a client was throttled, by the quota that it exceeded.
        throttled_requests: ByLabel<Counter> = counters("quota", &["write", "read"]),
    }

    /// Metrics of the connections of a client port. Their names begin with `kafka`, `resp` or `http`.
    PortMetrics {
        /// Connections open.
        connections: Gauge,
        /// Connections in their TLS handshake, and those of Kafka and Redis clients that have yet to authenticate.
        connections_unauthenticated: Gauge,
        /// Connections accepted.
        connections_accepted: Counter,
        /// Connections refused or closed by the node, by reason.
        connections_closed: ByLabel<Counter> = counters("reason", CloseReason::VARIANTS),
        /// Bytes of requests received.
        received_bytes: Counter,
        /// Bytes of responses.
        sent_bytes: Counter,
    }

    /// Metrics of the requests on the Kafka port. Their names begin with `kafka`.
    KafkaMetrics {
        /// Time from a request's arrival to the end of its response, including the wait of Fetch and JoinGroup.
        request_seconds: ByLabel<Durations>,
        /// Error codes in responses to clients, by API and error. Each partition, topic or group with an error counts.
        errors: ByName<Counter> = failover_errors(),
    }

    /// Metrics of the Redis commands on the RESP port. Their names begin with `resp`.
    RespMetrics {
        /// Time from a command's arrival to its response, including the time a blocking read waits.
        command_seconds: ByLabel<Durations>,
        /// Commands that got an error reply, by the first word of the error.
        errors: ByLabel<Counter> = counters("error", &[
            "ERR", "NOAUTH", "WRONGPASS", "NOPERM", "NOPROTO", "READONLY", "TRYAGAIN", "EXECABORT",
        ]),
    }

    /// Metrics of the TessariQL scripts on the HTTP port. Their names begin with `http`.
    HttpMetrics {
        /// Finished scripts, by the HTTP status of the response.
        scripts: ByLabel<Counter, u16>,
        /// Scripts in progress.
        scripts_running: Gauge,
        /// Time from a script's arrival to its response.
        script_seconds: Durations,
    }
}

/// Creates a counter at zero for each label value. If a series first appeared with the value 1, Prometheus's `rate`
/// would miss that first event.
fn counters(label: &'static str, values: &[&'static str]) -> ByLabel<Counter> {
    let counters = ByLabel::default();
    for value in values {
        drop(counters.get_or_create(&[(label, *value)]));
    }
    counters
}

/// Creates the counters of the Kafka errors that a failover causes, for the same reason as [`counters`]. All pairs of
/// API and error would be thousands of series.
fn failover_errors() -> ByName<Counter> {
    let counters = ByName::<Counter>::default();
    for (api, error) in [
        ("Produce", "NOT_LEADER_OR_FOLLOWER"),
        ("Produce", "REQUEST_TIMED_OUT"),
        ("Fetch", "NOT_LEADER_OR_FOLLOWER"),
    ] {
        let labels: Names = vec![("api", api.into()), ("error", error.into())];
        drop(counters.get_or_create(&labels));
    }
    counters
}

/// Makes text safe for use as a label value. The format has no escape for control characters, so the value has the text
/// `\uXXXX` in their place. `prometheus_client` escapes backslashes, quotes and line feeds.
pub fn escape(text: &str) -> Arc<str> {
    terminal::escape_lines(text).into()
}

/// A histogram of durations. Clones share the measurements.
#[derive(Clone, Debug, Default, derive_more::Deref)]
pub struct Durations(pub Arc<DurationHistogram>);

impl TypedMetric for Durations {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for Durations {
    fn encode(&self, mut encoder: MetricEncoder) -> fmt::Result {
        let buckets = self.buckets();
        // Compute the total from the histogram buckets, so that both agree. `count()` may include measurements that
        // were made after the buckets were read.
        let count = buckets.iter().map(|(_, count)| count).sum();
        encoder.encode_histogram::<NoLabelSet>(self.seconds(), count, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

/// Why a port closed or refused a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, IntoStaticStr, VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum CloseReason {
    /// Too many connections in total.
    Connections,
    /// Too many connections from one address.
    Address,
    /// The connection's tenant has more than its share of the connections.
    Share,
    /// The port had too many connections that had not authenticated yet.
    Unauthenticated,
    /// The client did not authenticate in time.
    AuthenticationTimeout,
    /// A load balancer that is configured to use the PROXY protocol sent no valid PROXY header.
    ProxyHeader,
    /// A client connected without TLS to a port that requires it.
    NoTls,
    /// A client tried to use TLS on an HTTP port that has no TLS. On the other ports, this counts as an invalid frame
    /// instead.
    #[strum(serialize = "tls_unasked")]
    UnexpectedTls,
    /// The TLS handshake failed.
    Handshake,
    /// The first bytes are not a request of this protocol, as when a TLS or HTTP client connects to a plain port.
    Frame,
    /// A request that is invalid or not supported.
    Request,
    /// The client stopped sending in the middle of a request.
    HalfFrame,
    /// The client does not read its responses.
    SlowReader,
    /// The client's requests hold much memory for a long time, through a long poll or an unread response, while other
    /// clients wait for that memory.
    HeldMemory,
    /// The client sent no request for a long time.
    Idle,
}

impl CloseReason {
    /// Counts a connection in `connections_closed`.
    pub fn count(self, closed: &ByLabel<Counter>) {
        closed.get_or_create(&[("reason", self.into())]).inc();
    }
}

/// A guard that increases a gauge when it is created, and undoes the increase when it is dropped.
#[derive(Debug)]
pub struct InProgress(Gauge, i64);

impl InProgress {
    /// Adds `amount` to `gauge` until the returned guard is dropped.
    pub fn new(gauge: &Gauge, amount: usize) -> Self {
        let amount = amount as i64;
        gauge.inc_by(amount);
        Self(gauge.clone(), amount)
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        self.0.dec_by(self.1);
    }
}

/// A guard that records the time from its creation until it is dropped.
#[derive(Debug)]
pub struct Timer(Durations, Instant);

impl Timer {
    /// Starts the timer. The elapsed time is recorded in `durations`.
    pub fn new(durations: Durations) -> Self {
        Self(durations, Instant::now())
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        self.0.observe(self.1.elapsed());
    }
}

/// Returns the current values of all metrics in the OpenMetrics text format.
pub fn print(collectors: &[Collector]) -> String {
    let mut registry = Registry::with_prefix("tessaridb");
    collectors.iter().for_each(|collect| collect(&mut registry));
    let mut out = String::new();
    // Writing to a string cannot fail.
    let _ = text::encode(&mut out, &registry);
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::time::Duration;

    /// Prints all metrics, each with at least one series.
    fn all() -> String {
        let node = NodeMetrics::default();
        let kafka = KafkaMetrics::default();
        let resp = RespMetrics::default();
        let http = HttpMetrics::default();
        let topics = TopicMetrics::default();
        let groups = GroupMetrics::default();
        node.build_info.get_or_create(&[("version", "1")]).set(1);
        node.memory_used_bytes.get_or_create(&[("budget", "requests")]).set(1);
        node.memory_limit_bytes.get_or_create(&[("budget", "requests")]).set(2);
        node.certificate_expiry_timestamp_seconds
            .get_or_create(&[("for", "members")])
            .set(1);
        let topic: Names = vec![("topic", "shop.orders.payments".into())];
        for counter in [
            &topics.topic_appended_records,
            &topics.topic_appended_bytes,
            &topics.topic_read_bytes,
        ] {
            counter.get_or_create(&topic).inc();
        }
        topics.topic_size_bytes.get_or_create(&topic).set(1);
        let group = vec![("group", escape("a \"b\"\n\\c"))];
        groups.group_lag_records.get_or_create(&group).set(7);
        for gauge in [
            &groups.queue_waiting_records,
            &groups.queue_held_records,
            &groups.queue_oldest_age_seconds,
            &groups.queue_dead_letters,
            &groups.queue_unwritten_dead_letters,
        ] {
            gauge.get_or_create(&group).set(1);
        }
        for micros in [10, 2000, 60_000_000] {
            let produce = [("api", "Produce")];
            let durations = kafka.request_seconds.get_or_create(&produce);
            durations.observe(Duration::from_micros(micros));
        }
        drop(resp.command_seconds.get_or_create(&[("command", "ping")]));
        http.scripts.get_or_create(&[("status", 200)]).inc();
        print(&[Box::new(move |to| {
            node.register(to);
            ClusterMetrics::default().register(to);
            BrokerMetrics::default().register(to);
            let backup = BackupMetrics::default();
            backup.bucket_requests.get_or_create(&[("method", "put")]).inc();
            backup.register(to);
            topics.register(to);
            groups.register(to);
            AuthMetrics::default().register(to);
            let port = PortMetrics::default();
            CloseReason::HalfFrame.count(&port.connections_closed);
            for name in ["kafka", "resp", "http"] {
                port.register(to.sub_registry_with_prefix(name));
            }
            kafka.register(to.sub_registry_with_prefix("kafka"));
            resp.register(to.sub_registry_with_prefix("resp"));
            http.register(to.sub_registry_with_prefix("http"));
        })])
    }

    #[test]
    fn every_metric_has_a_help_text_and_is_documented() {
        let text = all();
        let docs = include_str!("../../docs/reference/metrics.md");
        let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
        let mut count = 0;
        for (name, kind) in types.filter_map(|line| line.split_once(' ')) {
            let help = format!("# HELP {name} ");
            let help = text.lines().find_map(|line| line.strip_prefix(&help));
            assert!(help.is_some_and(|help| help.len() > 10), "{name}: {help:?}");
            let suffix = if kind == "counter" { "_total" } else { "" };
            assert!(
                docs.contains(&format!("`{name}{suffix}`")),
                "{name} is not documented: give it a series in tests/it/operations/reference/metrics.rs"
            );
            count += 1;
        }
        assert_eq!(count, 101);
    }

    #[test]
    fn known_labels_are_printed_and_buckets_add_up() {
        let text = all();
        for line in [
            "tessaridb_build_info{version=\"1\"} 1",
            "tessaridb_kafka_connections_closed_total{reason=\"half_frame\"} 1",
            "tessaridb_kafka_connections_closed_total{reason=\"idle\"} 0",
            "tessaridb_kafka_request_seconds_bucket{le=\"0.0005\",api=\"Produce\"} 1",
            "tessaridb_kafka_request_seconds_bucket{le=\"5.0\",api=\"Produce\"} 2",
            "tessaridb_kafka_request_seconds_bucket{le=\"+Inf\",api=\"Produce\"} 3",
            "tessaridb_kafka_request_seconds_count{api=\"Produce\"} 3",
            "tessaridb_resp_errors_total{error=\"NOPERM\"} 0",
            r#"tessaridb_group_lag_records{group="a \"b\"\n\\c"} 7"#,
        ] {
            assert!(text.lines().any(|l| l == line), "{line} in {text}");
        }
        assert!(!text.contains("request_seconds_count{api=\"Fetch\"}"));
    }

    /// Every name that begins with `tessaridb_`, without this prefix.
    fn names(text: &str) -> BTreeSet<&str> {
        let is_end = |c: char| !c.is_ascii_alphanumeric() && c != '_';
        let rests = text.split("tessaridb_").skip(1);
        rests.filter_map(|rest| rest.split(is_end).next()).collect()
    }

    #[test]
    fn the_dashboard_and_the_alerts_name_existing_metrics() {
        let text = all();
        let samples = text.lines().filter(|line| !line.starts_with('#'));
        let exist: BTreeSet<&str> = samples.flat_map(names).collect();
        for (file, text) in [
            ("alerts.yml", include_str!("../../deploy/alerts.yml")),
            (
                "grafana-dashboard.json",
                include_str!("../../deploy/grafana-dashboard.json"),
            ),
        ] {
            let used = names(text);
            assert!(used.len() > 10, "{file}: {used:?}");
            let missing: Vec<_> = used.difference(&exist).collect();
            assert!(missing.is_empty(), "{file}: no metric is called {missing:?}");
        }
    }
}
