//! Validates the files in deploy/, as far as possible without Kubernetes and a running systemd.
//!
//! * [`local_cluster`], [`package`]: real runs; [`ready`], [`probes`]: health checks;
//! * [`image`], [`compose`], [`kubernetes`], [`systemd`]: schemas, linters, and whether a node accepts the settings;
//! * [`life`]: the commands and probes of the files for containers, as processes;
//! * [`engine`]: the image, Compose and the recipes for an application's tests, in real containers;
//! * [`helm`]: the chart's page, with Kubernetes' API server and controllers;
//! * [`balance`]: haproxy's check of its configuration. [`crate::cluster::balancer`] tests it in use;
//! * [`alerts`]: Prometheus' tests of the alert rules.

mod alerts;
mod balance;
mod compose;
mod engine;
mod helm;
mod image;
mod kubernetes;
mod life;
mod local_cluster;
mod package;
mod probes;
mod ready;
mod systemd;

use clap::CommandFactory;
use harness::install;
use harness::paths;
use node::config::{Config, Form, Task};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

fn file(path: &str) -> PathBuf {
    paths::root().join(path)
}

fn text(path: &str) -> String {
    std::fs::read_to_string(file(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Python with the linters of tests/deploy/requirements.txt.
fn python() -> &'static Path {
    static PYTHON: OnceLock<PathBuf> = OnceLock::new();
    PYTHON.get_or_init(|| install::environment("deploy", &file("tests/deploy/requirements.txt")))
}

/// Parses YAML files and checks them against their schema.
fn checked(schema: &str, paths: &[&str]) -> Vec<Value> {
    let mut command = Command::new(python());
    command.arg(file("tests/deploy/check.py")).arg(schema);
    command.args(paths.iter().map(|path| file(path)));
    serde_json::from_str(&output(&mut command)).expect("JSON")
}

/// Standard output of a command. A failure fails the test.
fn output(command: &mut Command) -> String {
    let out = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(
        out.status.success(),
        "{command:?}: {}{}",
        String::from_utf8_lossy(&out.stdout),
        String::from_utf8_lossy(&out.stderr)
    );
    String::from_utf8(out.stdout).expect("UTF-8")
}

/// The configuration from these arguments and variables. Unknown variables fail the test.
fn parse_config(arguments: &[String], variables: &[(String, String)]) -> Config {
    let mut all = vec!["tessaridb".to_owned()];
    all.extend_from_slice(arguments);
    let known = Config::command();
    for (name, value) in variables {
        let argument = known
            .get_arguments()
            .find(|a| a.get_env().is_some_and(|env| env == name.as_str()));
        let argument = argument.unwrap_or_else(|| panic!("{name} is no variable of tessaridb's"));
        all.push(format!(
            "--{}",
            argument.get_long().unwrap_or_else(|| panic!("{name} has no flag"))
        ));
        if argument.get_action().takes_values() {
            all.push(value.clone());
        }
    }
    Config::read_from(&all).unwrap_or_else(|error| panic!("{all:?}: {error}"))
}

/// Every way to run a node has plain names, auto-creation and the console.
fn assert_works_like_kafka(config: &Config) {
    assert!(config.kafka.kafka_plain_names && config.kafka.kafka_auto_create);
    assert!(config.listen.serve.is_some() && config.kafka_address(None).is_some());
}

/// Checks that the arguments of `tessaridb form` name the members of `config`, and the HTTP port of the first one.
fn assert_forms(arguments: &Value, config: &Config) {
    let Some(Task::Form(Form { members, node, .. })) = parse_config(&strings(arguments), &[]).task else {
        panic!("{arguments}")
    };
    assert!(members.iter().map(|(_, at)| at).eq(&config.cluster.cluster_members));
    let (host, _) = members[0].1.split_once(':').expect("a port");
    assert_eq!(node.at, format!("{host}:{}", port(config.listen.serve.as_deref())));
}

fn strings(value: &Value) -> Vec<String> {
    let list = value.as_array().unwrap_or_else(|| panic!("{value} is a list"));
    let text = |v: &Value| v.as_str().unwrap_or_else(|| panic!("{v} is text")).to_owned();
    list.iter().map(text).collect()
}

fn port(address: Option<&str>) -> u16 {
    let port = address
        .and_then(|a| a.rsplit_once(':'))
        .and_then(|(_, port)| port.parse().ok());
    port.unwrap_or_else(|| panic!("{address:?} is an address"))
}

fn image_tag() -> String {
    format!("tessaridb:{}", env!("CARGO_PKG_VERSION"))
}
