//! A large setup changes on a secured cluster, while clients work.

use super::{DIFFERS, assert_ends, command};
use crate::support::load::Stream;
use crate::support::steady_clients::SteadyClients;
use harness::certificates::Certificates;
use harness::cluster::{Cluster, alone};
use harness::wire::Wire;
use kafka_protocol::messages::{ApiKey, MetadataRequest, MetadataResponse};
use std::time::{Duration, Instant};

const TOPICS: usize = 1000;
const USERS: usize = 200;
const STREAM: Stream = Stream {
    topic: "shop.orders.events",
    partitions: 4,
    interval: Duration::from_millis(50),
};

/// The second `version` alters, adds and omits topics, users and grants, and changes passwords. The user `app` keeps
/// what its clients need.
fn setup(version: usize) -> String {
    let mut setup = format!(
        "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders;
         DEFINE TOPIC events PARTITIONS {} RETAIN {version}d;
         DEFINE USER app ON shop.orders ROLE none PASSWORD 'app {version}';
         GRANT read, write ON events TO app; GRANT read ON GROUP PREFIX '' TO app;
         GRANT read ON t{version}00 TO app;\n",
        STREAM.partitions
    );
    for n in (version * 10..).take(TOPICS - 1) {
        let partitions = if n % 50 == 0 { version } else { 1 };
        setup += &format!("DEFINE TOPIC t{n} PARTITIONS {partitions} RETAIN {}h;\n", 3 - version);
    }
    for n in (version * 10..).take(USERS - 1) {
        let password = if n % 10 == 0 { version } else { 0 };
        setup += &format!(
            "DEFINE USER u{n} ON shop.orders ROLE none PASSWORD 'user {n} {password}';
             GRANT read ON t{} TO u{n}; ALTER QUOTA FOR USER u{n} READ {version}MB;
             DEFINE GROUP 'workers' ON TOPIC t{n} ACK DEADLINE {version}m;\n",
            n + version
        );
    }
    setup
}

#[test]
#[ignore = "slow; alone"]
fn a_large_setup_changes_under_load_and_no_client_sees_an_error() {
    let _alone = alone();
    let mut cluster = Cluster::form(3);
    cluster.nodes[0].script("DEFINE USER root ROLE owner PASSWORD 'root secret'");
    let certificates = Certificates::make();
    for node in &mut cluster.nodes {
        node.terminate();
        node.add_tls(&certificates);
        node.set_user("root", "root secret");
    }
    cluster.start_all();
    cluster.until_in_sync();
    let ca: &'static str = certificates.path("ca.pem").leak();
    let directory = tempfile::tempdir().unwrap();
    let apply = |member: usize, version: usize, flags: &str| {
        std::fs::write(directory.path().join("store.tql"), setup(version)).unwrap();
        let variables = [("TESSARIDB_PASSWORD", "root secret"), ("TESSARIDB_TLS_AUTHORITY", ca)];
        let line = format!("apply store.tql --user root --prune {flags}");
        let start = Instant::now();
        let result = command(&cluster.nodes[member], directory.path(), &line, &variables);
        eprintln!("version {version}, {flags}: {:?}", start.elapsed());
        result
    };

    cluster.define_topic("events", STREAM.partitions);
    cluster.nodes[0].script("DEFINE USER app ON shop.orders ROLE editor PASSWORD 'app 1'");
    let settings = vec![
        ("security.protocol", "SASL_SSL"),
        ("ssl.ca.location", ca),
        ("ssl.endpoint.identification.algorithm", "none"),
        ("sasl.mechanism", "PLAIN"),
        ("sasl.username", "app"),
        ("sasl.password", "app 1"),
    ];
    let clients = SteadyClients::start(&cluster.nodes, STREAM, settings.leak());
    // librdkafka would hide a closed connection by opening another.
    let mut wires = Vec::from_iter(cluster.nodes.iter().map(|node| {
        let mut wire = Wire::over(certificates.connect(node.kafka).expect("a handshake"));
        assert_eq!(wire.authenticate("app", "app 1").error_code, 0);
        wire
    }));
    // Their requests also keep these connections from counting as idle.
    let mut assert_served = |topics| {
        clients.until_progress();
        for wire in &mut wires {
            let request = MetadataRequest::default().with_topics(None);
            let metadata: MetadataResponse = wire.call(ApiKey::Metadata, 12, &request);
            assert_eq!(metadata.topics.len(), topics, "the topics that app sees");
        }
    };
    assert_served(1);
    assert_ends(apply(0, 1, "--yes"), 0, "Applied");
    assert_served(2);
    assert_ends(apply(1, 2, "--dry-run"), DIFFERS, "DROP USER u10;");
    assert_ends(apply(1, 2, "--yes"), 0, "ALTER USER app SET PASSWORD");
    assert_served(2);
    assert_eq!(apply(2, 2, "--yes"), (0, "The store matches the file.\n".to_owned()));
    assert_served(2);
    clients.finish();
}
