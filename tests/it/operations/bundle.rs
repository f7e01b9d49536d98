//! `tessaridb bundle`.

use harness::cluster::Cluster;
use harness::paths;
use harness::process::Process;
use harness::wait::{eventually, until};
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};

/// Every secret and every record of these tests contains this text.
const SECRET: &str = "hunter2-secret";

fn bundle(node: &Process, user: &str, output: &str) -> Output {
    let at = format!("127.0.0.1:{}", node.http);
    let mut command = Command::new(paths::broker());
    command.args(["bundle", "--at", &at, "--user", user, "--output", output]);
    command
        .env("TESSARIDB_PASSWORD", SECRET)
        .output()
        .expect("tessaridb runs")
}

fn collected(node: &Process) -> Value {
    let output = bundle(node, "root", "-");
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).expect("UTF-8");
    for secret in [SECRET, "argon2", "PRIVATE KEY"] {
        assert_eq!(text.lines().find(|line| line.contains(secret)), None);
    }
    serde_json::from_str(&text).expect("JSON")
}

#[test]
fn only_an_owner_of_the_store_gets_a_bundle_and_no_file_is_replaced() {
    let node = Process::with_database();
    node.script(&format!("DEFINE USER root ROLE owner PASSWORD '{SECRET}'"));
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("bundle.json");
    let status = |user: &str| bundle(&node, user, path.to_str().expect("UTF-8")).status.code();
    for (user, role) in [("team", "ON shop.orders ROLE owner"), ("watcher", "ROLE viewer")] {
        node.script_as(
            "root",
            SECRET,
            &format!("DEFINE USER {user} {role} PASSWORD '{SECRET}'"),
        );
        assert_eq!((status(user), path.exists()), (Some(1), false));
        assert_eq!(node.try_script_as(Some((user, SECRET)), "INFO FOR DIAGNOSTICS").0, 403);
    }
    let load = node.script_as("team", SECRET, "INFO FOR LOAD");
    assert!(load.contains("members: []") && !load.contains("root"), "{load}");
    assert_eq!(status("root"), Some(0));
    assert_eq!(
        fs::metadata(&path).expect("the bundle").permissions().mode() & 0o777,
        0o600
    );
    assert_eq!(status("root"), Some(2));
}

#[test]
#[ignore = "slow"]
fn a_bundle_has_no_secrets_and_no_records_even_in_error_messages() {
    let url = format!("http://ada:{SECRET}@127.0.0.1:1");
    let environment: [(&str, &str); _] = [
        ("TESSARIDB_INITIAL_USER", "root"),
        ("TESSARIDB_INITIAL_PASSWORD", SECRET),
        ("TESSARIDB_REGISTRY", &format!("http://127.0.0.1:1/?token={SECRET}")),
        ("TESSARIDB_KAFKA_PARTITIONS", "7"),
        ("AWS_ENDPOINT", &url),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_ACCESS_KEY_ID", &format!("id-{SECRET}")),
        ("AWS_SECRET_ACCESS_KEY", &format!("key-{SECRET}")),
    ];
    let node = Process::start_in(&["--bucket", "s3://saved/store"], &environment);
    let script = format!(
        "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; DEFINE TOPIC t;
         PRODUCE INTO t {{ key: '{SECRET}', value: '{SECRET}' }}"
    );
    node.script_as("root", SECRET, &script);
    node.try_script_as(Some(("root", SECRET)), &format!("READ '{SECRET}'"));
    let (_, response) = node.try_script_as(Some(("root", SECRET)), "ALTER STORE BACKUP EVERY 1s KEEP 1d");
    assert!(!response.contains(SECRET), "{response}");
    let bundle = eventually("the bucket's error", || {
        let bundle = collected(&node);
        let errors = format!("{response} {} {}", bundle["backup"], bundle["left_out"]);
        errors.contains("127.0.0.1:1/saved").then_some(bundle).ok_or(errors)
    });
    let settings = &bundle["members"][0]["settings"];
    assert_eq!(settings["registry"], "http://127.0.0.1:1/REDACTED");
    assert_eq!(settings["bucket"], "s3://saved/store");
    assert_eq!(settings["kafka-partitions"], "7");
}

#[test]
#[ignore = "slow"]
fn a_bundle_has_all_members_that_respond_even_without_a_majority() {
    let mut cluster = Cluster::form(5);
    cluster.define_topic("t", 2);
    cluster.nodes[0].script(&format!("DEFINE USER root ROLE owner PASSWORD '{SECRET}'"));
    let names =
        |list: &Value| Value::from_iter(list.as_array().expect("a list").iter().map(|one| one["member"].clone()));
    until("all members respond", || {
        collected(&cluster.nodes[0])["missing"] == json!([])
    });
    cluster.nodes[2].kill();
    cluster.nodes[3].kill();
    cluster.nodes[4].freeze();
    cluster.nodes[1].until_logged("its lease has expired");
    let bundle = eventually("the store is down", || {
        let bundle = collected(&cluster.nodes[1]);
        let health = bundle["health"].clone();
        (health["state"] == "down").then_some(bundle).ok_or(health)
    });
    assert_eq!(names(&bundle["members"]), json!(["m0", "m1"]));
    assert_eq!(names(&bundle["missing"]), json!(["m2", "m3", "m4"]));
    assert!(bundle["placement"]["topics"]["shop.orders.t"][1].is_number());
    let other = &bundle["members"][0];
    assert_eq!(other["settings"]["kafka"], cluster.nodes[0].bootstrap());
    assert!(other["version"].to_string().contains(env!("CARGO_PKG_VERSION")));
    for metric in [
        "process_open_fds",
        "tessaridb_http_connections",
        "tessaridb_no_majority",
    ] {
        assert!(other["metrics"].to_string().contains(metric), "{metric}");
    }
}
