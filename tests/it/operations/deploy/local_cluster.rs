//! Runs deploy/local-cluster like a user would.

use super::file;
use harness::paths;
use harness::program::Program;
use harness::wait::until;
use serde_json::json;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

struct LocalCluster {
    script: Program,
}

impl LocalCluster {
    /// Starts the script and waits until it prints the next steps.
    fn start(directory: &Path) -> Self {
        let mut command = Command::new(file("deploy/local-cluster"));
        command
            .arg(directory)
            .arg("--free-ports")
            .arg("--binary")
            .envs(harness::launch::NO_DISK_WARNINGS)
            .arg(paths::broker());
        let mut script = Program::start(&mut command);
        script.until("Ctrl-C stops all");
        Self { script }
    }

    /// Process id of a member, from the last line that reports it.
    fn pid(&self, member: &str) -> i32 {
        let printed = self.script.printed.iter().rev().find_map(|line| {
            let rest = line.strip_prefix(&format!("{member}: process "))?;
            rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
        });
        printed.unwrap_or_else(|| panic!("the process of {member}: {:#?}", self.script.printed))
    }

    /// Runs the lines that the script suggests to paste, in another shell.
    fn paste(&self, before: &str) -> String {
        let printed = &self.script.printed;
        let at = printed
            .iter()
            .position(|line| line.contains(before))
            .expect("an example");
        let indented = |line: &&String| line.is_empty() || line.starts_with("    ");
        let pasted: Vec<&str> = printed[at + 1..]
            .iter()
            .take_while(indented)
            .map(|line| line.trim())
            .collect();
        let out = Command::new("bash")
            .args(["-ec", &pasted.join("\n")])
            .current_dir(std::env::temp_dir())
            .output()
            .expect("bash runs");
        let text = String::from_utf8_lossy(&out.stdout);
        let error = String::from_utf8_lossy(&out.stderr);
        assert!(out.status.success(), "{pasted:#?}: {text}{error}");
        text.into_owned()
    }
}

impl Drop for LocalCluster {
    /// Lets the script stop its members.
    fn drop(&mut self) {
        if self.script.child.try_wait().is_ok_and(|ended| ended.is_none()) {
            signal(self.script.child.id() as i32, libc::SIGTERM);
            let _ = self.script.child.wait();
        }
    }
}

#[allow(unsafe_code)]
fn signal(pid: i32, signal: i32) -> bool {
    // SAFETY: a signal to a process that this test started.
    unsafe { libc::kill(pid, signal) == 0 }
}

fn stop(directory: &Path) -> (bool, String) {
    let mut command = Command::new(file("deploy/local-cluster"));
    let out = command.arg("stop").arg(directory).output().expect("it runs");
    (out.status.success(), String::from_utf8_lossy(&out.stderr).into_owned())
}

#[test]
#[ignore = "needs Python"]
fn a_local_cluster_serves_clients_outlives_a_kill_and_goes_on_where_it_was_stopped() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let directory: PathBuf = root.path().join("cluster");
    let mut cluster = LocalCluster::start(&directory);
    let records = cluster.paste("paste:");
    assert_eq!(records.lines().count(), 3, "{records}");
    let printed = cluster.paste("To see the members");
    assert_eq!(printed.matches("state: 'voting'").count(), 3, "{printed}");
    assert!(printed.contains("'kafka:billing'"), "{printed}");

    assert!(signal(cluster.pid("two"), libc::SIGKILL), "two runs");
    cluster.script.until("two ended with -9");
    cluster.script.until("two: process ");
    until("two is back", || {
        cluster.paste("To see the members").matches("state: 'voting'").count() == 3
    });
    // Read through the member that was killed.
    let records = cluster.paste("paste:");
    assert_eq!(records.lines().count(), 3, "{records}");

    let (stopped, error) = stop(&directory);
    assert!(stopped, "{error}");
    assert!(cluster.script.ended().success(), "{:#?}", cluster.script.printed);
    for member in ["one", "two", "three"] {
        assert!(!signal(cluster.pid(member), 0), "{member} still runs");
    }
    let (stopped, error) = stop(&directory);
    assert!(!stopped && error.contains("nothing is running"), "{error}");

    let mut again = LocalCluster::start(&directory);
    let printed = again.paste("To see the members");
    let lasts: u32 = printed
        .match_indices("last: ")
        .map(|(at, _)| {
            printed[at + 6..]
                .split(|c: char| !c.is_ascii_digit())
                .next()
                .expect("a number")
        })
        .map(|n| n.parse::<u32>().expect("a number"))
        .sum();
    assert_eq!(lasts, 6, "what both examples produced: {printed}");
    assert!(signal(again.script.child.id() as i32, libc::SIGINT), "Ctrl-C");
    assert!(again.script.ended().success(), "{:#?}", again.script.printed);
}

#[test]
#[ignore = "needs Python"]
fn a_local_cluster_names_a_port_that_is_in_use() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = taken.local_addr().expect("an address").port();
    let member = json!({"http": port, "kafka": port, "peers": port});
    let ports = json!({"one": member, "two": member, "three": member});
    std::fs::write(root.path().join("ports.json"), ports.to_string()).expect("written");
    let out = Command::new(file("deploy/local-cluster"))
        .arg(root.path())
        .output()
        .expect("it runs");
    assert!(!out.status.success());
    let error = String::from_utf8_lossy(&out.stderr).into_owned();
    assert!(error.contains(&format!("127.0.0.1:{port} is in use")), "{error}");
    assert!(error.contains("--free-ports"), "{error}");
}

#[test]
#[ignore = "needs Python"]
fn a_directory_whose_members_run_is_left_alone() {
    let root = tempfile::tempdir().expect("a temporary directory");
    std::fs::create_dir(root.path().join("cluster")).expect("a directory");
    let held = std::fs::File::create(root.path().join("cluster/lock")).expect("a lock");
    held.lock().expect("the lock");
    let out = Command::new(file("deploy/local-cluster"))
        .arg(root.path().join("cluster"))
        .output()
        .expect("it runs");
    assert!(!out.status.success());
    let error = String::from_utf8_lossy(&out.stderr).into_owned();
    assert!(error.contains("are already running"), "{error}");
}
