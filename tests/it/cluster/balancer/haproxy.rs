//! Debian's haproxy, unpacked in target/. Nothing is installed on the machine.

use harness::daemon::{Daemon, free_port};
use harness::http::http_get;
use harness::install::unpacked;
use harness::paths;
use std::env::consts::ARCH;
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;

/// haproxy and its dependencies that a minimal system lacks.
const PACKAGES: [&str; 4] = ["haproxy", "liblua5.3-0", "libopentracing-c-wrapper0", "libopentracing1"];

/// The address from which haproxy connects. Members must list it in `--proxy-protocol-from`.
pub const SOURCE: &str = "127.0.0.2";

/// The configuration in deploy/.
pub fn configuration() -> PathBuf {
    paths::root().join("deploy/haproxy/haproxy.cfg")
}

/// The command that runs haproxy.
pub fn command() -> Command {
    let root = unpacked(&PACKAGES);
    let mut command = Command::new(root.join("usr/sbin/haproxy"));
    command.env("LD_LIBRARY_PATH", root.join(format!("usr/lib/{ARCH}-linux-gnu")));
    command
}

/// The ports of a member behind the balancer.
#[derive(Clone, Copy)]
pub struct MemberPorts {
    pub kafka: u16,
    pub http: u16,
}

/// haproxy with the configuration from deploy/, in front of three members.
pub struct Balancer {
    process: Daemon,
    dir: TempDir,
    /// Port for TessariQL.
    pub http: u16,
}

impl Balancer {
    /// The environment variables with which the configuration finds its members.
    pub fn environment(members: [MemberPorts; 3], kafka: u16, http: u16) -> Vec<(String, String)> {
        let mut all = vec![
            ("BALANCE_SOURCE".to_owned(), SOURCE.to_owned()),
            ("BALANCE_KAFKA".to_owned(), format!("127.0.0.1:{kafka}")),
            ("BALANCE_HTTP".to_owned(), format!("127.0.0.1:{http}")),
        ];
        for (name, member) in ["ONE", "TWO", "THREE"].into_iter().zip(members) {
            all.push((format!("{name}_KAFKA"), format!("127.0.0.1:{}", member.kafka)));
            all.push((format!("{name}_HTTP"), format!("127.0.0.1:{}", member.http)));
            all.push((format!("{name}_HTTP_PORT"), member.http.to_string()));
        }
        all
    }

    /// Starts haproxy on port `kafka` and waits until a member is available.
    pub fn start(mut command: Command, members: [MemberPorts; 3], kafka: u16) -> Self {
        let http = free_port();
        let dir = tempfile::tempdir().expect("a temporary directory");
        command
            // Run in the foreground, as one process.
            .arg("-db")
            .arg("-f")
            .arg(configuration())
            .envs(Self::environment(members, kafka, http));
        let mut process = Daemon::spawn(&mut command, &dir.path().join("log")).expect("haproxy starts");
        let is_ready = || http_get(http, "/ready").is_some_and(|(status, _)| status == 200);
        process.until_ready(is_ready).expect("a member is reached");
        Self { process, dir, http }
    }

    /// haproxy's log, which shows when members become available or unavailable.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }
}

impl Drop for Balancer {
    fn drop(&mut self) {
        self.process.kill();
        if std::thread::panicking() {
            eprintln!("--- log of haproxy ---\n{}", self.log());
        }
    }
}
