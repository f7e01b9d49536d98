//! The web console in headless Chromium. tests/console/check.mjs clicks through every view, as a person would.

use crate::support::acknowledged::Acknowledged;
use crate::support::load::{Load, Stream};
use harness::cluster::Cluster;
use harness::install;
use harness::paths;
use harness::wait::eventually;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use std::process::Command;
use std::time::Duration;

pub const PLAYWRIGHT: &str = "playwright-core@1.66.1";
const PAYMENTS: Stream = Stream {
    topic: "shop.orders.payments",
    partitions: 6,
    interval: Duration::from_millis(20),
};

/// The command that runs the checks.
pub fn checks() -> Command {
    script("check.mjs")
}

fn script(name: &str) -> Command {
    let mut command = Command::new("node");
    command
        .env("NODE_PATH", install::npm_package(PLAYWRIGHT).join("node_modules"))
        .arg(paths::root().join("tests/console").join(name));
    command
}

/// Leaves a group without members at the first record.
fn commit(bootstrap: &str, group: &str) {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("group.id", group)
        .create()
        .expect("a consumer");
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(PAYMENTS.topic, 0, Offset::Offset(0))
        .expect("an offset");
    // The group may not have a coordinator yet.
    eventually("the commit", || consumer.commit(&list, CommitMode::Sync));
}

#[test]
#[ignore = "needs Node.js, Chromium"]
fn the_console_shows_a_cluster_under_load_that_loses_a_member() {
    let mut open = checks();
    let mut cluster = Cluster::form(3);
    cluster.define_topic("payments", PAYMENTS.partitions);
    let bootstrap = cluster.nodes[0].bootstrap();
    let acknowledged = Acknowledged::default();
    let load = Load::start(&acknowledged, &bootstrap, PAYMENTS);
    commit(&bootstrap, "nightly-report");
    commit(&bootstrap, "<img src=x onerror=alert(1)>");

    let page = format!("http://127.0.0.1:{}/", cluster.nodes[0].http);
    open.arg(&page).env("CONSOLE_KILL", cluster.nodes[2].pid().to_string());
    install::run(&mut open);
    // Its clients have no user.
    load.finish();

    cluster.nodes[2].kill();
    cluster.nodes[2].restart();
    let mut closed = checks();
    install::run(closed.arg(&page).env("CONSOLE_OWNER", "root:root-password"));
}

/// Runs a file of tests that start their own nodes.
fn run_tests(name: &str) {
    let mut command = script(&format!("{name}.test.mjs"));
    command
        .env("TESSARIDB_UNDER_TEST", paths::broker())
        .env("CONSOLE_PYTHON", install::python());
    let output = command.output().expect("Node.js");
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&printed));
}

#[test]
#[ignore = "needs Node.js, Chromium, Python"]
fn the_console_neither_changes_nor_misstates_data() {
    run_tests("data");
}

#[test]
#[ignore = "needs Node.js, Chromium, Python, kcat"]
fn the_console_copies_random_records_byte_for_byte() {
    run_tests("copies");
}

#[test]
#[ignore = "needs Node.js, Chromium, Python"]
fn the_console_does_not_misstate_a_node() {
    run_tests("store");
}

#[test]
#[ignore = "needs Node.js, Chromium, Python"]
fn the_console_does_not_misstate_a_failing_cluster() {
    run_tests("cluster");
}

#[test]
#[ignore = "needs Node.js, Chromium, Python, kcat, faketime"]
fn the_console_follows_users_and_sessions_over_https() {
    run_tests("users");
}
