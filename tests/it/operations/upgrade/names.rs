//! The names that operators' scripts, dashboards and settings rely on still exist: flags, environment variables,
//! metrics, and the fields of `INFO`. Only the changelog can announce an exception.

use super::{PASSWORD, bucket_url, define_root};
use clap::CommandFactory;
use harness::cluster::Cluster;
use harness::paths;
use harness::process::Process;
use node::config::Config;
use serde_json::Value;
use std::collections::BTreeSet;
use std::process::Command;

/// Gives every `INFO` statement and most metrics something to report.
const SCRIPT: &str = "USE shop.orders; CREATE orders = { id: 1 }; READ FROM orders FOR CONSUMER 'kafka:billing'; \
    DEFINE GROUP 'mailers' ON TOPIC orders ACK DEADLINE 1h; ALTER STORE BACKUP EVERY 1h; BACKUP STORE";

const SUBJECTS: [&str; 15] = [
    "STORE",
    "NAMESPACE",
    "DATABASE",
    "TOPICS",
    "TOPIC orders",
    "NODE",
    "HEALTH",
    "QUOTAS",
    "BACKUP",
    "USERS",
    "USER root",
    "GROUPS",
    "GROUP 'billing'",
    "QUEUES",
    "CLIENTS",
];

/// The names of the last release that the changelog lists as removed, in the order of the baseline.
const REMOVED: [&str; 0] = [];

fn flags() -> BTreeSet<String> {
    let program = Config::command();
    let mut names = BTreeSet::new();
    for command in program.get_subcommands().chain([&program]) {
        for flag in command.get_arguments() {
            let spellings = flag
                .get_long()
                .into_iter()
                .chain(flag.get_all_aliases().unwrap_or_default());
            names.extend(spellings.map(|name| format!("flag {} --{name}", command.get_name())));
            names.extend(flag.get_env().map(|name| format!("variable {}", name.display())));
        }
    }
    names
}

fn metrics(node: &Process) -> BTreeSet<String> {
    let (_, text) = node.get("/metrics").expect("a response");
    let families = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    families.map(|family| format!("metric {family}")).collect()
}

fn info_fields(node: &Process) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for subject in SUBJECTS {
        let script = format!("USE shop.orders; INFO FOR {subject}");
        let (status, body) = node.ask_for_json(("root", PASSWORD), &script).expect("a response");
        assert_eq!(status, 200, "{script}: {body}");
        let response: Value = serde_json::from_str(&body).expect("JSON");
        add_fields(
            &format!("INFO FOR {subject}:"),
            &response["results"][1]["value"],
            &mut names,
        );
    }
    names
}

fn add_fields(path: &str, value: &Value, names: &mut BTreeSet<String>) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| add_fields(path, item, names)),
        // A healthy store has no problems to list, unless a busy machine gives it one for a moment.
        Value::Object(fields) if !path.ends_with(" problems") => {
            for (name, field) in fields {
                let path = format!("{path} {name}");
                add_fields(&path, field, names);
                names.insert(path);
            }
        }
        _ => {}
    }
}

#[test]
fn the_flags_metrics_and_info_fields_of_the_last_release_still_exist() {
    let bucket = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::form_with_arguments(2, &["--bucket", &bucket_url(bucket.path())]);
    cluster.define_topic("orders", 2);
    cluster.anywhere(&[0], SCRIPT);
    let node = &cluster.nodes[0];
    let mut current = flags();
    current.extend(metrics(node));
    define_root(node);
    current.extend(info_fields(node));

    let baseline = paths::root().join("tests/data/formats/names.txt");
    if std::env::var_os("RECORD_FORMATS").is_some() {
        let lines: String = current.iter().map(|name| format!("{name}\n")).collect();
        return std::fs::write(&baseline, lines).expect("a file");
    }
    let released = std::fs::read_to_string(baseline).expect("a baseline");
    let removed = Vec::from_iter(released.lines().filter(|name| !current.contains(*name)));
    assert_eq!(removed, REMOVED);
}

#[test]
fn a_node_refuses_a_renamed_variable_and_names_the_new_one() {
    let data = tempfile::tempdir().expect("a directory");
    let mut command = Command::new(paths::broker());
    command.arg(data.path()).args(["--serve", "127.0.0.1:0"]);
    let output = command
        .env("TESSARIDB_SIGN_IN_SECONDS", "0")
        .output()
        .expect("a program");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("set TESSARIDB_AUTHENTICATION_SECONDS"), "{error}");
}
