//! Validates the systemd unit, and checks that the node accepts its settings.

use super::{file, output, parse_config, text};
use harness::cluster::Cluster;
use harness::paths;
use harness::process::Process;
use harness::wait::until;
use std::net::TcpStream;
use std::process::Command;

/// Lines of the form `NAME=VALUE` in a file.
fn settings(path: &str) -> Vec<(String, String)> {
    let pair = |line: &str| {
        line.split_once('=')
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
    };
    text(path)
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(pair)
        .collect()
}

fn setting(path: &str, name: &str) -> String {
    let found = settings(path).into_iter().find(|(n, _)| n == name);
    found.unwrap_or_else(|| panic!("{name} in {path}")).1
}

const UNIT: &str = "deploy/systemd/tessaridb.service";

#[test]
#[ignore = "needs systemd"]
fn systemd_takes_the_unit_and_finds_it_little_exposed() {
    // The binary is not installed on this machine.
    let directory = tempfile::tempdir().expect("a temporary directory");
    let unit = directory.path().join("tessaridb.service");
    let here = text(UNIT).replace("/usr/bin/tessaridb", &paths::broker().to_string_lossy());
    std::fs::write(&unit, here).expect("a unit");
    let said = output(Command::new("systemd-analyze").args(["verify", "--man=no"]).arg(&unit));
    assert_eq!(said, "");
    let mut security = Command::new("systemd-analyze");
    // The threshold is an exposure score out of 100. The unit's remaining exposure comes from listening on public
    // addresses.
    output(
        security
            .args(["security", "--no-pager", "--offline=yes", "--threshold=20"])
            .arg(file(UNIT)),
    );
}

#[test]
fn a_reload_ends_no_node_that_starts_runs_or_stops() {
    let reload = |node: &Process| {
        let command = setting(UNIT, "ExecReload");
        assert!(command.starts_with("sh "), "a minimal system has no program kill");
        let mut shell = Command::new("sh");
        shell.args(["-c", &command]);
        output(shell.env("MAINPID", node.pid().to_string()));
    };
    let variables = file("deploy/systemd/tessaridb.env");
    let script = format!(r#"set -a; . '{}'; exec "$0" "$@""#, variables.display());
    let mut node = Process::start_unready(Some(&script), &[]);
    // The node binds this port before it opens its data directory.
    until("it starts", || TcpStream::connect(("127.0.0.1", node.http)).is_ok());
    reload(&node);
    node.until_ready();
    until("it logs the reload", || node.log().contains("SIGHUP"));
    reload(&node);
    until("it logs both", || node.log().matches("SIGHUP").count() == 2);
    node.script("DEFINE NAMESPACE shop");
    node.signal(libc::SIGTERM);
    until("it stops", || {
        reload(&node);
        !node.is_running()
    });
    assert!(node.ended().success());
}

#[test]
fn a_node_accepts_the_settings_of_the_unit() {
    let command = setting(UNIT, "ExecStart");
    let arguments: Vec<String> = command.split(' ').skip(1).map(str::to_owned).collect();
    let variables = settings("deploy/systemd/tessaridb.env");
    let config = parse_config(&arguments, &variables);
    super::assert_works_like_kafka(&config);
    assert_eq!(
        config.path.as_deref().and_then(|p| p.to_str()),
        Some("/var/lib/tessaridb"),
        "the StateDirectory, all else is read-only"
    );
    assert_eq!(setting(UNIT, "StateDirectory"), "tessaridb");

    // Commented-out settings must be valid, too.
    let all = text("deploy/systemd/tessaridb.env");
    let more: Vec<(String, String)> = all
        .lines()
        .filter_map(|line| line.strip_prefix("#TESSARIDB_")?.split_once('='))
        .filter(|(name, _)| !name.starts_with("INITIAL_"))
        .map(|(name, value)| (format!("TESSARIDB_{name}"), value.to_owned()))
        .collect();
    assert_eq!(more.len(), 10, "{more:?}");
    let both: Vec<_> = variables.into_iter().chain(more).collect();
    assert!(parse_config(&arguments, &both).cluster.cluster_address.is_some());
}

#[test]
#[ignore = "slow"]
fn the_unit_does_not_restart_a_dropped_member() {
    let mut cluster = Cluster::form(3);
    cluster.force_drop(0, 2);
    let final_status = setting(UNIT, "RestartPreventExitStatus").parse().ok();
    assert_eq!(cluster.nodes[2].ended().code(), final_status);
    // A port that is in use may become free.
    let second = cluster.nodes[0].command().output().expect("tessaridb runs");
    assert_ne!(second.status.code(), final_status);
}

#[test]
fn the_unit_does_not_hide_the_stolen_cpu_time_in_proc() {
    assert!(!text(UNIT).contains("\nProcSubset="));
}

#[test]
fn the_user_of_the_unit_is_made_by_its_sysusers_line() {
    let line = text("deploy/systemd/tessaridb.sysusers");
    let words: Vec<&str> = line.split_whitespace().collect();
    assert_eq!(words[..2], ["u", &setting(UNIT, "User")]);
}
