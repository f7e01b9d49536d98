//! A connector process.

use super::Broker;
use crate::support::full_pipe::FullPipe;
use harness::daemon::free_port;
use harness::http::http_get;
use harness::paths;
use harness::process::peak_memory_kib;
use harness::wait::{TIMEOUT, eventually, until_some};
use serde_json::Value;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// A connector for one test. Dropping it kills the process.
pub struct Connector {
    dir: TempDir,
    child: Option<Child>,
    password: String,
    observe: u16,
}

impl Connector {
    /// Starts a connector for `group`. `rest` is the connector file from `[source]` on. It may end with `[observe]`.
    pub fn start(broker: &Broker, group: &str, rest: &str) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let observe = free_port();
        let observe_section = if rest.contains("[observe]") { "" } else { "[observe]" };
        // With KIP-848, the broker sets the session timeout.
        let session = if rest.contains("group.protocol") {
            ""
        } else {
            "session.timeout.ms = 6000"
        };
        let file = format!(
            "{}group.id = \"{group}\"\n{session}\n{rest}\n{observe_section}\nlisten = \"127.0.0.1:{observe}\"\n",
            broker.section()
        );
        std::fs::write(dir.path().join("connector.toml"), file).expect("a file");
        let mut connector = Self {
            dir,
            child: None,
            password: broker.password().to_owned(),
            observe,
        };
        connector.restart();
        connector
    }

    pub fn restart(&mut self) {
        assert!(self.child.is_none(), "still running");
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.dir.path().join("log"));
        let child = Command::new(paths::broker())
            .args(["connect", "run", "connector.toml"])
            .current_dir(self.dir.path())
            .envs(harness::launch::NO_INSTANCE_ROLE)
            .env("CONNECT_PASSWORD", &self.password)
            .env_remove("TESSARIDB_LOG")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log.expect("a log file"))
            .spawn();
        self.child = Some(child.expect("the connector starts"));
    }

    /// Restarts the connector with a full pipe as its standard error.
    pub(crate) fn restart_with_paused_log(&mut self) -> FullPipe {
        self.kill();
        let path = self.dir.path().join("log");
        std::fs::remove_file(&path).expect("a log file");
        let pipe = FullPipe::create(&path);
        self.restart();
        // Otherwise `log` would block on the pipe.
        std::fs::remove_file(&path).expect("a pipe");
        pipe
    }

    /// Runs `connect redrive` with the same file. Returns its exit status and all that it printed.
    pub fn redrive(&self, arguments: &[&str]) -> (Option<i32>, String) {
        let output = Command::new(paths::broker())
            .args(["connect", "redrive", "connector.toml"])
            .args(arguments)
            .current_dir(self.dir.path())
            .envs(harness::launch::NO_INSTANCE_ROLE)
            .env("CONNECT_PASSWORD", &self.password)
            .output()
            .expect("the command starts");
        let printed = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&printed).into_owned())
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    /// The first `count` lines of the trace, if the connector file says `trace = "trace"`.
    pub fn trace(&self, count: usize) -> Vec<Value> {
        until_some("the trace has its lines", || {
            let text = std::fs::read_to_string(self.dir.path().join("trace")).ok()?;
            let lines: Vec<Value> = text.lines().take(count).flat_map(serde_json::from_str).collect();
            (lines.len() == count).then_some(lines)
        })
    }

    pub fn state(&self) -> Option<Value> {
        serde_json::from_str(&http_get(self.observe, "/state")?.1).ok()
    }

    /// The response of `/ready`: the status, and the reasons.
    pub fn ready(&self) -> Option<(u16, String)> {
        http_get(self.observe, "/ready")
    }

    /// The value of a counter or gauge, by its name and labels as `/metrics` prints them. Absent counters are 0.
    pub fn metric(&self, name: &str) -> f64 {
        let text = http_get(self.observe, "/metrics").expect("metrics").1;
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.map_or(0.0, |value| value.parse().expect("a number"))
    }

    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("running").id()
    }

    pub fn peak_memory_kib(&self) -> u64 {
        peak_memory_kib(self.pid())
    }

    /// Waits until `/state` meets the condition.
    pub fn wait(&self, what: &str, as_it_should: impl Fn(&Value) -> bool) {
        eventually(what, || match self.state() {
            Some(state) if as_it_should(&state) => Ok(()),
            other => Err(other),
        });
    }

    #[allow(unsafe_code)]
    pub fn signal(&self, signal: i32) {
        // SAFETY: a signal to a child that has not been waited for.
        unsafe { libc::kill(self.pid() as i32, signal) };
    }

    /// Sends SIGTERM and returns the exit status.
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal(libc::SIGTERM);
        self.ended()
    }

    /// Waits until the process ends by itself.
    pub fn ended(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("running");
        let start = Instant::now();
        loop {
            if let Some(status) = child.try_wait().expect("wait") {
                return status;
            }
            if start.elapsed() > TIMEOUT {
                child.kill().expect("kill");
                panic!("did not end: {}", self.log());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("kill");
            child.wait().expect("wait");
        }
    }
}

impl Drop for Connector {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("--- log of the connector ---\n{}", self.log());
        }
    }
}
