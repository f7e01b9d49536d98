//! `tessaridb topic` and `tessaridb group`, the same deletions in the console, and errors that name a way forward.

mod addresses;
mod cost;
mod hints;
mod output;

use super::console::PLAYWRIGHT;
use crate::support::requests::list_offset;
use harness::cluster::Cluster;
use harness::process::{Process, run};
use harness::wait::until;
use harness::wire::Wire;
use harness::{install, paths};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;

/// The timestamp with which ListOffsets asks for the log start.
const EARLIEST: i64 = -2;

fn command(node: &Process, line: &str) -> (Option<i32>, String, String) {
    let line = format!("{line} --at 127.0.0.1:{}", node.http);
    run(&line.split(' ').collect::<Vec<_>>(), Path::new("."))
}

#[track_caller]
fn result(node: &Process, line: &str) -> Value {
    let (status, output, error) = command(node, &format!("{line} --format json"));
    assert_eq!(status, Some(0), "{line}: {error}");
    serde_json::from_str(&output).expect("JSON")
}

#[track_caller]
fn assert_refused(node: &Process, line: &str, advice: &str) {
    let (status, _, error) = command(node, line);
    assert!(status != Some(0) && error.contains(advice), "{line}: {error}");
}

/// A node whose topics `payments` and `refunds` have three records each, which the group `billing` has read.
fn node_with_group() -> Process {
    let node = Process::start(&["--kafka-plain-names"]);
    for topic in ["payments", "refunds"] {
        node.script(&format!(
            "DEFINE TOPIC {topic}; INSERT INTO {topic} (n) VALUES (1), (2), (3)"
        ));
        node.script(&format!("READ FROM {topic} FOR CONSUMER 'kafka:billing'"));
    }
    node
}

#[test]
fn a_setting_that_has_its_value_already_does_not_fail_the_other_changes() {
    let node = Process::start(&[]);
    result(&node, "topic create shop.orders.x -p 3");
    result(&node, "topic alter shop.orders.x --partitions 3 --retain 14d");
    let topic = result(&node, "topic describe shop.orders.x");
    assert_eq!(json!([topic["partitions"], topic["retain"]]), json!([3, "336h"]));
}

#[test]
fn a_fresh_node_gets_a_topic_with_one_command() {
    let node = Process::start(&["--segment-bytes", "64MiB"]);
    assert_refused(&node, "topic create x", "topic create shop.orders.x");
    result(&node, "topic create shop.orders.x -p 3 --retain-bytes 10GB --retain 1h");
    assert_refused(&node, "topic create shop.orders.x", "already exists");
    result(&node, "topic create shop.orders.x --if-not-exists");
    assert_refused(&node, "topic alter shop.orders.x --retain-bytes 1MB -p 2", "partitions");
    result(&node, "topic alter shop.orders.x --retain none -p 4");
    let topic = result(&node, "topic describe shop.orders.x");
    assert_eq!(
        json!([topic["partitions"], topic["retain_bytes"], topic["retain"]]),
        json!([4, 10_000_000_000_u64, null])
    );
    assert_refused(
        &node,
        "topic describe shop.orders.x`;DROP\tTOPIC\tshop.orders.`x",
        "name",
    );
    assert!(command(&node, "topic list").1.contains(" shop.orders.x |"));
    result(&node, "topic delete shop.orders.x");
    assert_eq!(result(&node, "topic list"), json!([]));
}

#[test]
fn each_listed_name_means_its_own_topic() {
    let node = Process::start(&["--kafka-plain-names"]);
    assert_refused(&node, "group delete g", "does not exist");
    assert_refused(&node, "topic create x -r 3", "ALTER NAMESPACE");
    for name in ["x", "com.example.orders", "`main.main.y`", "2026.a.b.c", "from"] {
        result(&node, &format!("topic create {name}"));
    }
    for topic in result(&node, "topic list").as_array().unwrap() {
        assert_eq!(topic["namespace"], "main");
        result(&node, &format!("topic delete {}", topic["name"].as_str().unwrap()));
    }
    assert_eq!(result(&node, "topic list"), json!([]));
}

#[test]
fn a_conditional_creation_says_whether_the_topic_is_new() {
    let node = node_with_group();
    for status in ["created", "exists"] {
        assert_eq!(result(&node, "topic create fresh --if-not-exists")["status"], status);
    }
}

#[test]
fn a_trim_deletes_only_the_named_records() {
    let node = node_with_group();
    let mut wire = Wire::connect(node.kafka);
    assert_refused(&node, "topic trim payments", "--all");
    assert_refused(
        &node,
        "topic trim payments -p 0 --before-offset 4",
        "does not exist yet",
    );
    for (flags, deleted, start) in [
        ("--all --dry-run", 3, 0),
        ("--before 1h", 0, 0),
        ("-p 0 --before-offset 1", 1, 1),
        ("--all", 2, 3),
        ("-p 0 --before-offset 1", 0, 3),
    ] {
        assert_eq!(
            result(&node, &format!("topic trim payments {flags}"))[0]["deleted"],
            deleted
        );
        assert_eq!(list_offset(&mut wire, "payments", EARLIEST).1, start, "{flags}");
    }
    let trimmed = result(&node, "topic trim refunds --before 2999-01-01T00:00:00Z");
    assert_eq!(trimmed, json!([{ "deleted": 3, "partition": 0, "start_offset": 3 }]));
    result(&node, "topic create balances --compact");
    assert_refused(&node, "topic trim balances --all", "is compacted");
}

#[test]
fn a_group_is_reset_and_deleted() {
    let node = node_with_group();
    for (line, lag) in [
        ("group reset billing --to earliest --dry-run", 0),
        ("group reset billing --to 1h", 6),
        ("group reset billing --to 2 --topic payments -p 0", 4),
        ("group delete billing --topic refunds", 1),
    ] {
        result(&node, line);
        assert_eq!(result(&node, "group list")[0]["lag"], lag, "{line}");
    }
    assert_refused(&node, "group delete biling", "did you mean billing?");
    assert_refused(&node, "group delete kafka:billing", "does not exist");
    assert_refused(&node, "group delete billing';--", "does not exist");
    assert_eq!(
        result(&node, "group describe billing")["topics"][0]["each"][0]["offset"],
        2
    );
    let create = "group create billing --topic refunds --to earliest";
    assert_refused(&node, create, "already exists");
    result(&node, "group delete billing");
    assert_eq!(result(&node, "group list"), json!([]));
    result(&node, create);
    assert_eq!(result(&node, "group list")[0]["lag"], 3);
}

#[test]
#[ignore = "slow"]
fn any_member_trims_and_deletes() {
    let cluster = Cluster::form(3);
    cluster.define_topic("t", 3);
    for (number, node) in cluster.nodes.iter().enumerate() {
        cluster.anywhere(&[0], "INSERT INTO shop.orders.t (n) VALUES (1), (2), (3)");
        cluster.anywhere(&[0], "READ FROM shop.orders.t FOR CONSUMER 'kafka:billing'");
        result(node, "topic trim shop.orders.t --all");
        result(node, "group delete billing");
        let other = &cluster.nodes[(number + 1) % 3];
        assert_eq!(result(other, "topic list")[0]["messages"], 0);
        assert_refused(other, "group delete billing", "does not exist");
    }
}

#[test]
fn mistakes_name_a_way_forward() {
    let node = Process::start(&[]);
    for (script, advice) in [
        ("CREATE TOPIC x", "write DEFINE TOPIC"),
        ("DEFINE TOPIC x", "shop.orders.x"),
        ("DELETE TOPIC x", "write DROP TOPIC"),
        ("DELETE FROM x", "TRIM TOPIC"),
        ("SHOW TOPICS", "INFO FOR"),
        ("ALTER TOPIC x RETAIN BYTES 10G", "GB"),
        ("ALTER TOPIC x RETAIN BYTES 10 GB", "did you mean 10GB?"),
    ] {
        let (_, error) = node.try_script(script);
        assert!(error.contains(advice), "{script}: {error}");
    }
    let directory = tempfile::tempdir().unwrap();
    for (line, advice) in [
        ("topic", "list"),
        ("topics", "did you mean `tessaridb topic`?"),
        ("topics list", "did you mean `tessaridb topic`?"),
        ("--at 127.0.0.1:1 topic list", "write the command first"),
        ("cluster health", "tessaridb status"),
        ("topic produce t", "write tessaridb produce TOPIC"),
        ("topic add-partitions t -n 1", "--partitions TOTAL"),
        ("topic create t -c cleanup.policy=compact", "--compact"),
        ("topic list --brokers a:9092", "--at"),
        ("consume t -f %k", "--print"),
        ("group --create -e ;", "write ./group"),
    ] {
        let (status, _, error) = run(&line.split(' ').collect::<Vec<_>>(), directory.path());
        assert!(status == Some(2) && error.contains(advice), "{line}: {error}");
    }
}

#[test]
fn a_store_that_is_named_like_a_later_command_still_opens() {
    let directory = tempfile::tempdir().unwrap();
    run(
        &["./topic", "--create", "-e", "DEFINE NAMESPACE shop"],
        directory.path(),
    );
    let (_, output, error) = run(&["topic", "-e", "INFO FOR STORE"], directory.path());
    assert!(output.contains("'shop'"), "{error}");
    let (_, _, error) = run(&["topic", "list", "--at", "127.0.0.1:1"], directory.path());
    assert!(error.contains("nothing is listening"), "{error}");
}

#[test]
#[ignore = "needs Node.js, Chromium"]
fn the_console_deletes_messages_offsets_and_groups() {
    let node = node_with_group();
    install::run(
        Command::new("node")
            .env("NODE_PATH", install::npm_package(PLAYWRIGHT).join("node_modules"))
            .arg(paths::root().join("tests/console/deletions.mjs"))
            .arg(format!("http://127.0.0.1:{}/", node.http)),
    );
    let topics = result(&node, "topic list");
    assert_eq!(json!([topics[0]["messages"], topics[1]["messages"]]), json!([0, 3]));
    assert_eq!(result(&node, "group list"), json!([]));
}

#[test]
#[ignore = "needs Node.js, Chromium"]
fn the_charts_of_the_overview_begin_with_the_past() {
    let node = node_with_group();
    let samples = || node.script("INFO FOR HISTORY").matches("age: ").count();
    let before = samples();
    until("the writes are in the history", || samples() > before + 1);
    install::run(
        Command::new("node")
            .env("NODE_PATH", install::npm_package(PLAYWRIGHT).join("node_modules"))
            .arg(paths::root().join("tests/console/history.mjs"))
            .arg(format!("http://127.0.0.1:{}/", node.http)),
    );
}
