//! The metrics of a node, as Prometheus reads them.

use crate::support::docs::{code, page, read};
use crate::support::requests::{batch, create, produce_one};
use harness::certificates::Certificates;
use harness::cluster::Cluster;
use harness::daemon::free_port;
use harness::http::http_get;
use harness::install::unpacked;
use harness::paths;
use harness::process::Process;
use harness::wait::until;
use harness::wire::Wire;
use std::fs::File;
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// A node with three records in the first partition of a topic, and a group that has read one of them.
fn node(arguments: &[&str]) -> Process {
    let node = Process::start(&[&["--kafka-database", "shop.orders"], arguments].concat());
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders;");
    let mut wire = Wire::connect(node.kafka);
    create(&mut wire, "paid", 2, &[]);
    assert_eq!(produce_one(&mut wire, "paid", batch(3)).0, 0);
    node.script("READ FROM shop.orders.paid PARTITION 0 AFTER 1 LIMIT 0 FOR CONSUMER 'kafka:a \"b\"'");
    node
}

/// The value of a series, if there is one.
fn value(node: &Process, series: &str) -> Option<u64> {
    let metrics = node.get("/metrics").expect("metrics").1;
    let mut lines = metrics.lines();
    let value = lines.find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    value.map(|value| value.parse().expect("a number"))
}

#[test]
fn partitions_have_metrics_if_that_is_wanted() {
    let node = node(&["--metrics-partitions"]);
    let records = |partition| {
        let labels = format!("topic=\"shop.orders.paid\",partition=\"{partition}\"");
        value(&node, &format!("tessaridb_topic_appended_records_total{{{labels}}}"))
    };
    assert_eq!([0, 1, 2].map(records), [Some(3), Some(0), None]);
    let lag = r#"tessaridb_group_lag_records{group="a \"b\"",topic="shop.orders.paid",partition="0"}"#;
    until("the lag is measured", || value(&node, lag) == Some(2));
}

#[test]
fn the_standard_process_metrics_describe_the_process() {
    let now = || std::time::UNIX_EPOCH.elapsed().expect("a time").as_secs();
    let before = now();
    let node = Process::start_by(r#"ulimit -n 1000; exec "$0" "$@""#, &[]);
    assert_eq!(node.metric("process_max_fds"), 1000);
    assert!((before..=now()).contains(&node.metric("process_start_time_seconds")));
    assert!(
        (1 << 20..node.metric("process_virtual_memory_bytes")).contains(&node.metric("process_resident_memory_bytes"))
    );
    let open = node.metric("process_open_fds");
    let _connections = [(); 20].map(|()| Wire::connect(node.kafka));
    until("the connections count", || node.metric("process_open_fds") > open + 10);
    let cpu_seconds = || {
        let (_, text) = node.get("/metrics").expect("metrics");
        let seconds = text
            .lines()
            .find_map(|line| line.strip_prefix("process_cpu_seconds_total "));
        seconds.expect("the metric").parse::<f64>().expect("a number")
    };
    let used = cpu_seconds();
    until("the scrapes take CPU time", || cpu_seconds() > used);
}

/// A script that declares the database `<team>.db`, and selects it.
fn define_team(team: &str) -> String {
    format!("DEFINE NAMESPACE {team}; USE NAMESPACE {team}; DEFINE DATABASE db; USE DATABASE db;")
}

#[test]
fn the_idle_groups_of_one_team_do_not_displace_the_series_of_another() {
    let node = Process::start(&["--metrics-partitions"]);
    for (team, partitions, groups) in [("idle", 500, 20), ("shop", 1, 1)] {
        node.script(&format!("{} DEFINE TOPIC t PARTITIONS {partitions}", define_team(team)));
        for number in 0..groups {
            node.script(&format!(
                "READ FROM {team}.db.t PARTITION 0 AFTER 0 LIMIT 0 FOR CONSUMER 'kafka:{team}{number}'"
            ));
        }
    }
    until("the lag is measured", || {
        value(&node, "tessaridb_groups_left_out") == Some(1)
    });
    let lag = r#"tessaridb_group_lag_records{group="shop0",topic="shop.db.t",scope="@",partition="0"}"#;
    assert_eq!(value(&node, lag), Some(0));
    let health = node.script("INFO FOR HEALTH");
    assert!(
        health.contains("leave out 1 group of the database idle.db") && health.contains("degraded"),
        "{health}"
    );
}

#[test]
fn teams_share_the_series_of_topics_and_queues() {
    let node = Process::start(&["--metrics-max-series", "2"]);
    for (team, topics) in [("idle", 3), ("shop", 1)] {
        let topic = |n| format!("DEFINE TOPIC t{n}; DEFINE GROUP 'q' ON TOPIC t{n} ACK DEADLINE 30s;");
        node.script(&(define_team(team) + &String::from_iter((0..topics).map(topic))));
    }
    until("the queue is measured", || {
        let metrics = node.get("/metrics").expect("metrics").1;
        metrics.contains(r#"tessaridb_queue_waiting_records{group="q",topic="shop.db.t0""#)
    });
    assert!(value(&node, r#"tessaridb_topic_size_bytes{topic="shop.db.t0"}"#).is_some());
    let health = node.script("INFO FOR HEALTH");
    assert!(
        health.contains("2 topics and 2 groups of the database idle.db"),
        "{health}"
    );
}

#[test]
fn each_member_reports_the_series_that_another_leaves_out() {
    let cluster = Cluster::form_with_arguments(3, &["--metrics-max-series", "1"]);
    cluster.define_topic("a", 1);
    cluster.define_topic("b", 1);
    for node in &cluster.nodes[..2] {
        assert_eq!(value(node, "tessaridb_topics_left_out"), Some(1));
    }
    cluster.wait_for("health names the team", &[0, 1, 2], "INFO FOR HEALTH", |health| {
        health.contains("leave out 1 topic of the database shop.orders")
    });
}

#[test]
#[ignore = "needs apt"]
fn prometheus_reads_the_metrics() {
    let node = node(&[]);
    let settings = format!(
        "global: {{scrape_interval: 1s}}\nrule_files: [alerts.yml]\nscrape_configs:\n  - job_name: tessaridb\n    \
         static_configs: [{{targets: ['127.0.0.1:{}']}}]\n",
        node.http
    );
    let prometheus = Prometheus::start(&[("prometheus.yml", &settings)]);
    let group = r#""group":"a \"b\"""#;
    until("the lag is there", || {
        let lag = prometheus.query("tessaridb_group_lag_records");
        lag.contains(group) && lag.contains("\"2\"]")
    });
    assert!(
        prometheus
            .query("tessaridb_topic_appended_records_total")
            .contains("\"3\"]")
    );
    assert!(
        prometheus
            .query("tessaridb_write_ahead_log_sync_seconds_bucket")
            .contains("+Inf")
    );

    let topic = "tessaridb_topic_size_bytes{topic=\"shop.orders.paid\"}";
    assert!(value(&node, topic).is_some());
    node.script("USE NAMESPACE shop DATABASE orders; DROP TOPIC paid;");
    assert_eq!(value(&node, topic), None);
}

#[test]
#[ignore = "needs apt"]
fn the_example_for_prometheus_works_with_tls_and_users() {
    let mut node = node(&[]);
    let page = page("reference/metrics.md");
    let commands = code(&page, "sh");
    node.script("DEFINE USER root ROLE owner PASSWORD 'the first password'");
    let statement = commands.split('"').nth(1).expect("a statement");
    node.script_as("root", "the first password", statement);
    let certificates = Certificates::make();
    node.terminate();
    node.add_tls(&certificates);
    node.restart();

    let example = code(&page, "yaml").replace("15s", "1s");
    let (before, targets) = example.split_once("'127.0.0.1:9080'").expect("the members");
    let (_, after) = targets.split_once(']').expect("a list");
    let (after, _) = after.split_once("  - job_name:").expect("the job for connectors");
    let prometheus = Prometheus::start(&[
        ("prometheus.yml", &format!("{before}'127.0.0.1:{}']{after}", node.http)),
        ("prometheus.password", "a long password\n"),
        ("pki/ca.pem", &read(certificates.path("ca.pem").as_ref())),
    ]);
    until("the lag is there", || {
        prometheus.query("tessaridb_group_lag_records").contains("\"2\"]")
    });
}

/// Prometheus with the alert rules from deploy/.
struct Prometheus {
    child: Child,
    port: u16,
    dir: TempDir,
}

impl Prometheus {
    /// `files` are the names and contents of `prometheus.yml`, and of the files that it needs.
    fn start(files: &[(&str, &str)]) -> Self {
        let mut command = Command::new(unpacked(&["prometheus"]).join("usr/bin/prometheus"));
        let dir = tempfile::tempdir().expect("a temporary directory");
        let port = free_port();
        let config = dir.path().join("prometheus.yml");
        let alerts = read(&paths::root().join("deploy/alerts.yml"));
        for (name, content) in files.iter().copied().chain([("alerts.yml", alerts.as_str())]) {
            let file = dir.path().join(name);
            std::fs::create_dir_all(file.parent().expect("a directory")).expect("a directory");
            std::fs::write(file, content).expect("a file");
        }
        let log = File::create(dir.path().join("log")).expect("a log");
        command
            .arg(format!("--config.file={}", config.display()))
            .arg(format!("--storage.tsdb.path={}", dir.path().join("data").display()))
            .arg(format!("--web.listen-address=127.0.0.1:{port}"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        let child = command.spawn().expect("Prometheus starts");
        Self { child, port, dir }
    }

    /// Returns Prometheus's JSON response for a metric, or an empty string while Prometheus starts.
    fn query(&self, metric: &str) -> String {
        let response = http_get(self.port, &format!("/api/v1/query?query={metric}"));
        response.map_or_else(String::new, |(_, body)| body)
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.dir.path().join("log"));
            eprintln!("--- log of Prometheus ---\n{}", log.unwrap_or_default());
        }
    }
}

#[test]
fn the_audit_log_has_only_the_first_scrape_and_every_refused_one() {
    let node = Process::start(&[]);
    node.script("DEFINE USER root ROLE owner PASSWORD 'a long password'");
    let scrape = |user| {
        let mut api = node.api();
        api.user = Some(user);
        api.get("/metrics").expect("a response").0
    };
    assert_eq!([("root", "a long password"); 3].map(scrape), [200; 3]);
    assert_eq!([("nobody", "wrong"), ("last", "wrong")].map(scrape), [401; 2]);
    node.until_logged("user=\"last\"");
    assert_eq!(node.log().matches("sign-in").count(), 3, "{}", node.log());
}
