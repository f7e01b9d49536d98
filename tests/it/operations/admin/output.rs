//! What the commands show to people, and what their help offers.

use super::{command, node_with_group, result};
use crate::support::requests::batch;
use harness::cluster::Cluster;
use harness::process::{Process, run};
use harness::requests::produce_request;
use harness::wait::{eventually, until};
use harness::wire::Wire;
use kafka_protocol::messages::{ApiKey, ProduceResponse};
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use serde_json::json;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

/// The output of a command, with single spaces.
#[track_caller]
fn shown(node: &Process, line: &str) -> String {
    let (status, output, error) = command(node, line);
    assert_eq!(status, Some(0), "{line}: {error}");
    let lines = output
        .lines()
        .map(|line| Vec::from_iter(line.split_whitespace()).join(" ") + "\n");
    lines.collect()
}

#[track_caller]
fn assert_shows(node: &Process, line: &str, parts: &[&str]) {
    let output = shown(node, line);
    assert!(parts.iter().all(|part| output.contains(part)), "{line}:\n{output}");
}

#[test]
fn a_reset_to_a_time_means_the_timestamps_of_records() {
    let node = node_with_group();
    node.script("DEFINE TOPIC old");
    let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis();
    for days in [3, 2, 1] {
        node.script(&format!(
            "PRODUCE INTO old {{ timestamp: {} }}",
            now_ms - days * 86_400_000
        ));
    }
    for (line, offset) in [
        ("group create reports --topic old --to 36h", 2),
        ("group reset reports --to 36h --by-arrival", 0),
        ("group reset reports --to 60h", 1),
        ("group reset reports --to 1h", 3),
        ("group reset reports --to 2020-01-01", 0),
        (&format!("group reset reports --to {}", now_ms - 86_400_000), 2),
    ] {
        assert_eq!(result(&node, line)[0]["to"], offset, "{line}");
    }
    assert_eq!(result(&node, "topic trim old --before 36h")[0]["deleted"], 0);
    assert!(
        node.script("RESET GROUP 'reports' ON old TO TIME 36h")
            .contains("to: 0")
    );
}

#[test]
fn a_dry_run_says_that_nothing_has_changed() {
    let node = node_with_group();
    for line in ["group reset billing --to earliest", "topic trim payments --all"] {
        assert_shows(&node, &format!("{line} --dry-run"), &["nothing has changed"]);
        assert_eq!(result(&node, &format!("{line} --dry-run"))[0]["dry_run"], true);
        assert!(!shown(&node, line).contains("nothing has changed"));
    }
}

#[test]
fn tables_begin_with_what_matters_and_have_units() {
    let node = node_with_group();
    node.script("ALTER TOPIC payments RETAIN 7d; ALTER TOPIC payments RETAIN BYTES 24112557; CREATE payments = {}");
    node.script("DEFINE TOPIC prices COMPACT");
    let retention = "7d, 24.1 MB per partition";
    let header = "name | partitions | replicas | offsets | size | retention\n";
    assert_shows(
        &node,
        "topic list",
        &[
            header,
            "payments | 1 | 1 | 4 |",
            retention,
            "fewer records than offsets",
        ],
    );
    let partitions = "partition | start offset | end offset | size\n";
    assert_shows(
        &node,
        "topic describe payments",
        &[retention, partitions, "0 | 0 | 4 |", "billing | group | 1\n"],
    );
    let topic = result(&node, "topic describe payments");
    assert_eq!(
        json!([topic["retain"], topic["retain_bytes"]]),
        json!(["168h", 24_112_557])
    );

    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", node.bootstrap())
        .set("group.id", "billing");
    config.set("client.id", "worker-1").set("enable.auto.commit", "false");
    let consumer: BaseConsumer = config.create().unwrap();
    consumer.subscribe(&["payments"]).unwrap();
    until("the consumer reads", || {
        matches!(consumer.poll(Duration::from_millis(100)), Some(Ok(_)))
    });
    let parts = [
        "partition | offset | lag | owner",
        "0 | 3 | 1 | worker-1 at 127.0.0.1",
        "0 | 3 | 0 | none",
    ];
    assert_shows(&node, "group describe billing", &parts);
}

#[test]
#[ignore = "slow"]
fn an_unknown_figure_is_not_a_zero() {
    let mut cluster = Cluster::form(3);
    cluster.define_topic("t", 3);
    cluster.anywhere(&[0], "CREATE shop.orders.t = { id: 1 }");
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let node = &cluster.nodes[0];
    until("the member misses its majority", || {
        result(node, "topic list")[0]["leaderless"] == 3
    });
    assert_shows(node, "topic list", &["| unknown | unknown |", "no majority"]);
    until("status misses the figures of the leaders", || {
        command(node, "status").1.matches("| unknown | unknown |").count() == 3
    });
    let topic = &result(node, "topic list")[0];
    assert_eq!([topic.get("messages"), topic.get("bytes")], [Some(&json!(null)); 2]);
}

#[test]
#[ignore = "slow"]
fn status_shows_a_client_once_and_says_what_a_tenant_may_not_see() {
    let mut cluster = Cluster::form(3);
    cluster.define_topic("t", 1);
    let request = produce_request(-1, "shop.orders.t", &[(0, batch(1000))]);
    let mut wires = Vec::from_iter(cluster.nodes.iter().map(|node| Wire::connect(node.kafka)));
    eventually("the client is listed with all its members", || {
        for wire in &mut wires {
            let _: Option<ProduceResponse> = wire.ask(ApiKey::Produce, 9, &request);
        }
        let (_, output, _) = command(&cluster.nodes[0], "status");
        let rows = Vec::from_iter(output.lines().filter(|line| line.starts_with(" wire ")));
        assert!(rows.len() <= 1, "{output}");
        let has_all = |row: &&str| ["m0", "m1", "m2"].iter().all(|member| row.contains(member));
        rows.iter().any(has_all).then_some(()).ok_or_else(|| output.clone())
    });

    let users = "BEGIN; DEFINE USER root ROLE owner PASSWORD 'a long password'; DEFINE NAMESPACE team; \
                 USE NAMESPACE team; DEFINE DATABASE db; \
                 DEFINE USER ada ON team.db ROLE owner PASSWORD 'a long password'; COMMIT";
    cluster.nodes[0].script(users);
    cluster.nodes[2].kill();
    let at = format!("127.0.0.1:{}", cluster.nodes[0].http);
    let output = eventually("the store needs attention", || {
        let mut status = std::process::Command::new(harness::paths::broker());
        status.args(["status", "--at", &at, "--user", "ada"]);
        let output = status.env("TESSARIDB_PASSWORD", "a long password").output().unwrap();
        (output.status.code() == Some(1))
            .then(|| output.stdout.clone())
            .ok_or(output)
    });
    let output = String::from_utf8(output).unwrap();
    assert!(output.contains("only users of the whole store may see why"), "{output}");
    assert!(
        output.contains("Members and their load are shown only") && !output.contains("m2"),
        "{output}"
    );
}

#[test]
fn help_shows_only_the_flags_that_a_command_uses() {
    let help = |line: &str| run(&Vec::from_iter(line.split(' ').chain(["--help"])), Path::new(".")).1;
    for line in ["topic list", "topic create", "group describe", "group reset"] {
        assert!(help(line).contains("--at") && !help(line).contains("--yes"), "{line}");
    }
    for line in ["topic delete", "topic trim", "group delete"] {
        assert!(help(line).contains("--yes"), "{line}");
    }
    assert!(!help("ready").contains("--user"));
    assert_eq!(result(&node_with_group(), "topic list --yes")[0]["name"], "payments");
}

#[test]
fn version_is_a_command() {
    let directory = tempfile::tempdir().unwrap();
    assert_eq!(
        run(&["version"], directory.path()),
        run(&["--version"], directory.path())
    );
}
