//! Members that are busy, or starved of CPU time.

use super::{repeat, start_producer, until_status};
use harness::cluster::Cluster;
use harness::http::http_get;
use harness::process::Process;
use harness::program::Program;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::Sender;
use std::time::Duration;

/// A core on which this test may run.
fn core() -> String {
    let status = fs::read_to_string("/proc/self/status").expect("the status");
    let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
    list.expect("cores")
        .trim()
        .chars()
        .take_while(char::is_ascii_digit)
        .collect()
}

/// Keeps the node at work, with requests that do not wait for the disk.
fn flood(node: &Process) -> [Sender<()>; 8] {
    let port = node.http;
    [(); 8].map(|()| repeat(Duration::ZERO, move || drop(http_get(port, "/metrics"))))
}

#[test]
#[ignore = "slow"]
fn a_member_that_keeps_being_stopped_is_starved_and_its_disk_and_links_are_not_blamed() {
    let cluster = Cluster::form(3);
    cluster.define_topic("t", 1);
    let _producer = start_producer(&cluster.nodes[0], 100);
    let script = "while kill -STOP $0; do sleep 0.4; kill -CONT $0; sleep 0.1; done";
    let pid = cluster.nodes[1].pid().to_string();
    let _pauses = Program::start(Command::new("sh").args(["-c", script, &pid]));
    for _ in 0..5 {
        let out = until_status(&cluster.nodes[0], "table", |out| {
            out.contains("slow: m1 is starved of CPU: its process does not run") && !out.contains("the disk of")
        });
        assert!(!out.contains("m1 has a slow link"), "{out}");
    }
}

#[test]
#[ignore = "slow"]
fn a_member_beside_a_busy_process_is_starved() {
    let core = core();
    let node = Process::start_by(&format!(r#"exec taskset -c {core} nice -n 5 "$0" "$@""#), &[]);
    let _neighbour = Program::start(Command::new("taskset").args(["-c", &core, "sh", "-c", "while :; do :; done"]));
    let _flood = flood(&node);
    until_status(&node, "table", |out| {
        out.contains("this node is starved of CPU: in each second")
    });
}

#[test]
#[ignore = "needs root; alone"]
fn a_member_that_fills_its_cores_is_busy() {
    let node = Process::start_by(&format!(r#"exec taskset -c {} nice -n -20 "$0" "$@""#, core()), &[]);
    let _flood = flood(&node);
    let out = until_status(&node, "table", |out| out.contains("slow: this node is busy"));
    assert!(out.contains("of the 100 %") && !out.contains("starved"), "{out}");
}

/// A cgroup with a tenth of a core. It must be empty when it is dropped.
struct CpuLimit(PathBuf);

impl CpuLimit {
    fn new() -> Self {
        let (parent, limit) = if Path::new("/sys/fs/cgroup/cpu/cpu.cfs_quota_us").exists() {
            ("/sys/fs/cgroup/cpu", "cpu.cfs_quota_us")
        } else {
            ("/sys/fs/cgroup", "cpu.max")
        };
        let group = Self(Path::new(parent).join(format!("tessaridb-test-{}", std::process::id())));
        fs::create_dir(&group.0).expect("a cgroup");
        fs::write(group.0.join(limit), "10000").expect("a limit");
        group
    }
}

impl Drop for CpuLimit {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

#[test]
#[ignore = "needs root"]
fn a_member_at_the_limit_of_its_cgroup_is_starved() {
    let limit = CpuLimit::new();
    let node = Process::start(&[]);
    fs::write(limit.0.join("cgroup.procs"), node.pid().to_string()).expect("the node enters the cgroup");
    let _flood = flood(&node);
    until_status(&node, "table", |out| {
        out.contains("starved of CPU: its cgroup throttles it")
    });
}
