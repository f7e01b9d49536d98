//! `tessaridb status` and the console say why a store is slow. A busy test machine may starve any member, so each test
//! waits for its own finding, and allows others of the CPU.

#[cfg(target_os = "linux")]
mod cpu;

use super::console::PLAYWRIGHT;
use crate::support::requests::{create, large, node};
use harness::cluster::Cluster;
use harness::process::{Process, run};
use harness::requests::produce_request;
use harness::wait::eventually;
use harness::wire::Wire;
use harness::{install, paths};
use kafka_protocol::messages::{ApiKey, ProduceResponse};
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;
use std::{fs, thread};

/// Repeats `step` on another thread, with a pause before each, until the result is dropped.
fn repeat(pause: Duration, mut step: impl FnMut() + Send + 'static) -> Sender<()> {
    let (running, stopped) = mpsc::channel();
    thread::spawn(move || {
        while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
            step();
        }
    });
    running
}

/// Writes `bytes` to the topic `t` up to five times a second, with the client id `wire`.
fn start_producer(node: &Process, bytes: usize) -> Sender<()> {
    let request = produce_request(-1, "shop.orders.t", &[(0, large(bytes))]);
    let port = node.kafka;
    repeat(Duration::from_millis(200), move || {
        let _: Option<ProduceResponse> = Wire::connect(port).ask(ApiKey::Produce, 9, &request);
    })
}

fn status(node: &Process, format: &str) -> (Option<i32>, String) {
    let at = format!("127.0.0.1:{}", node.http);
    let (code, out, errors) = run(&["status", "--at", &at, "--format", format], Path::new("."));
    assert_eq!(errors, "");
    (code, out)
}

/// Waits until the status meets the condition, and returns it.
fn until_status(node: &Process, format: &str, holds: impl Fn(&str) -> bool) -> String {
    let out = eventually("the expected status", || {
        // The figures change only every two seconds.
        thread::sleep(Duration::from_secs(1));
        let (_, out) = status(node, format);
        if holds(&out) { Ok(out) } else { Err(out) }
    });
    println!("{out}");
    out
}

/// Three members with the topic `t`. Each sync of m1 takes 50 ms while the file `delay` exists in `directory`.
fn cluster_with_slow_disk(directory: &Path) -> Cluster {
    let library = install::preload_library("tests/it/storage/slow_sync.c", directory);
    let delay = directory.join("delay");
    let script = format!(
        r#"LD_PRELOAD={} TESSARIDB_TEST_SYNC={} exec "$0" "$@""#,
        library.display(),
        delay.display()
    );
    let cluster = Cluster::form_by(&[None, Some(&script), None], &[]);
    cluster.define_topic("t", 1);
    fs::write(delay, "50").expect("a file");
    cluster
}

#[test]
#[ignore = "slow"]
fn a_slow_disk_is_named_long_before_it_hangs_and_only_while_it_is_slow() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let cluster = cluster_with_slow_disk(directory.path());
    let _producer = start_producer(&cluster.nodes[0], 100);
    let out = until_status(&cluster.nodes[2], "table", |out| {
        out.contains("slow: the disk of m1 is") && out.matches("the disk of").count() == 1
    });
    assert!(out.contains("a sync takes") && out.contains("iostat"), "{out}");
    assert_eq!(cluster.nodes[1].metric("tessaridb_disk_slow"), 0);
    fs::remove_file(directory.path().join("delay")).expect("the file");
    until_status(&cluster.nodes[2], "table", |out| !out.contains("the disk of"));
}

#[test]
fn a_throttled_client_is_named_and_the_store_stays_healthy() {
    let (node, mut wire) = node();
    create(&mut wire, "t", 1, &[]);
    assert!(!status(&node, "table").1.contains("a quota"));
    node.script("ALTER QUOTA FOR DEFAULT USER WRITE 50000");
    let _producer = start_producer(&node, 200_000);
    let out = until_status(&node, "table", |out| out.contains("slow: a quota on this node"));
    assert!(
        out.contains("the id wire at 127.0.0.1") && out.contains("busiest clients"),
        "{out}"
    );
    let (code, json) = status(&node, "json");
    let json: Value = serde_json::from_str(&json).expect("JSON");
    assert_eq!(json["load"]["clients"][0]["client_id"], "wire", "{json}");
    // The machine that runs the tests may have a full disk.
    let has_problems = json["health"]["problems"][0].is_object();
    assert_eq!(code, Some(has_problems.into()), "{json}");
}

#[test]
#[ignore = "slow; alone"]
fn an_idle_store_has_no_bottleneck() {
    let cluster = Cluster::form(3);
    until_status(&cluster.nodes[0], "json", |out| {
        out.matches("round_trip_micros").count() == 6
    });
    for _ in 0..15 {
        let out = until_status(&cluster.nodes[0], "table", |out| out.contains("round trip"));
        assert!(!out.contains("slow"), "{out}");
    }
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs nftables"]
fn a_member_with_a_full_link_is_named() {
    use harness::firewall::Firewall;
    let firewall = Firewall::enter();
    let scripts = [0, 1, 2].map(Firewall::script);
    let cluster = Cluster::form_by(&scripts.each_ref().map(|script| Some(script.as_str())), &[]);
    cluster.define_topic("t", 1);
    let slow = (cluster.leading_members("t")[0] + 1) % 3;
    let other = &cluster.nodes[(slow + 1) % 3];
    firewall.throttle(&cluster, slow, 2000);
    let _producer = start_producer(other, 100_000);
    until_status(other, "table", |out| {
        out.contains(&format!("slow: m{slow} has a slow link")) && out.matches("a slow link").count() == 1
    });
}

#[test]
#[ignore = "needs Node.js, Chromium"]
fn the_console_shows_a_slow_disk_a_starved_member_and_the_busiest_client() {
    let modules = install::npm_package(PLAYWRIGHT).join("node_modules");
    let directory = tempfile::tempdir().expect("a temporary directory");
    let cluster = cluster_with_slow_disk(directory.path());
    let _producer = start_producer(&cluster.nodes[0], 100_000);
    install::run(
        Command::new("node")
            .env("NODE_PATH", modules)
            .arg(paths::root().join("tests/console/load.mjs"))
            .arg(format!("http://127.0.0.1:{}/", cluster.nodes[0].http))
            .arg(cluster.nodes[2].pid().to_string()),
    );
}
