//! Runs a tessaridb process for a test, with a new directory and free ports. Dropping it ends the process.

use crate::certificates::Certificates;
use crate::daemon::{Daemon, first_panic, free_port};
use crate::http::{Api, JSON, TEXT};
use crate::info::NodeInfo;
use crate::launch::{NO_DISK_WARNINGS, NO_INSTANCE_ROLE, add_node_arguments};
use crate::paths;
use crate::wait::{until, until_some};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use tempfile::TempDir;

/// A node with its directory and ports. It can be stopped and started again. If the test fails, its log is printed.
/// A panic in that log fails the test when the node is dropped.
pub struct Process {
    dir: TempDir,
    /// `None`: [`paths::broker`].
    program: Option<PathBuf>,
    child: Option<Daemon>,
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
    /// A shell script that runs its arguments, if needed.
    by: Option<String>,
    certificates: Option<Certificates>,
    /// The name and the password for scripts that name no user.
    user: Option<(&'static str, &'static str)>,
    /// The port of `--serve`.
    pub http: u16,
    /// The port of `--kafka`.
    pub kafka: u16,
    /// The port of `--resp`.
    pub resp: u16,
}

impl Process {
    /// Starts a node with fresh ports and waits until it is ready.
    pub fn start(arguments: &[&str]) -> Self {
        Self::start_in(arguments, &[])
    }

    /// Like [`Self::start`], with environment variables.
    pub fn start_in(arguments: &[&str], environment: &[(&str, &str)]) -> Self {
        Self::new(arguments, environment, None, None)
    }

    /// `by`: as for [`Self::start_by`].
    pub fn start_unready(by: Option<&str>, arguments: &[&str]) -> Self {
        let mut process = Self::prepare(arguments, &[], by, None);
        process.begin();
        process
    }

    /// Starts a node with a shell script, which must end with `"$0" "$@"`.
    pub fn start_by(script: &str, arguments: &[&str]) -> Self {
        Self::new(arguments, &[], Some(script), None)
    }

    /// Like [`Self::start`], with another build.
    pub fn start_program(program: &Path, arguments: &[&str]) -> Self {
        let mut process = Self::stopped(arguments);
        process.set_program(program);
        process.restart();
        process
    }

    /// A node that has never run. Its data directory does not exist yet.
    pub fn stopped(arguments: &[&str]) -> Self {
        Self::prepare(arguments, &[], None, None)
    }

    /// Starts a node with TLS. Its certificate is from the test's own CA.
    pub fn start_tls(arguments: &[&str]) -> Self {
        let certificates = Certificates::make();
        let certificate = certificates.path("node.pem");
        let key = certificates.path("node.key");
        let mut all = vec!["--tls-cert", &certificate, "--tls-key", &key];
        all.extend(arguments);
        Self::new(&all, &[], None, Some(certificates.clone()))
    }

    fn new(
        arguments: &[&str],
        environment: &[(&str, &str)],
        by: Option<&str>,
        certificates: Option<Certificates>,
    ) -> Self {
        let mut process = Self::prepare(arguments, environment, by, certificates);
        process.restart();
        process
    }

    fn prepare(
        arguments: &[&str],
        environment: &[(&str, &str)],
        by: Option<&str>,
        certificates: Option<Certificates>,
    ) -> Self {
        let own = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        Self {
            dir: tempfile::tempdir().expect("a temporary directory"),
            program: None,
            child: None,
            arguments: arguments.iter().map(|a| (*a).to_owned()).collect(),
            environment: environment.iter().map(own).collect(),
            by: by.map(str::to_owned),
            certificates,
            user: None,
            http: free_port(),
            kafka: free_port(),
            resp: free_port(),
        }
    }

    /// Starts a node with the database `shop.orders`, which is also its default database.
    pub fn with_database() -> Self {
        let process = Self::start(&["--kafka-database", "shop.orders"]);
        process.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders;");
        process
    }

    /// Turns on TLS for the next start.
    pub fn add_tls(&mut self, certificates: &Certificates) {
        for (flag, file) in [("--tls-cert", "node.pem"), ("--tls-key", "node.key")] {
            self.arguments.extend([flag.to_owned(), certificates.path(file)]);
        }
        self.certificates = Some(certificates.clone());
    }

    /// From now on, HTTP requests that name no user run as this one.
    pub fn set_user(&mut self, name: &'static str, password: &'static str) {
        self.user = Some((name, password));
    }

    /// Adds a flag without a value to the next start.
    pub fn add_argument(&mut self, flag: &str) {
        self.arguments.push(flag.to_owned());
    }

    /// Leaves a flag without a value out of the next start.
    pub fn remove_argument(&mut self, flag: &str) {
        self.arguments.retain(|argument| argument != flag);
    }

    /// Changes the value of a flag for the next start.
    pub fn set_argument(&mut self, flag: &str, value: &str) {
        let at = self.arguments.iter().position(|argument| argument == flag);
        self.arguments[at.expect("the flag") + 1] = value.to_owned();
    }

    /// Adds an environment variable to the next start.
    pub fn add_variable(&mut self, name: &str, value: &str) {
        self.environment.push((name.to_owned(), value.to_owned()));
    }

    /// Sets the build of the next start.
    pub fn set_program(&mut self, program: &Path) {
        self.program = Some(program.to_owned());
    }

    /// Sets the script of the next start, as for [`Self::start_by`].
    pub fn set_script(&mut self, script: &str) {
        self.by = Some(script.to_owned());
    }

    /// Leaves all flags that begin so out of the next start, with their values.
    pub fn remove_flags(&mut self, prefix: &str) {
        while let Some(at) = self.arguments.iter().position(|argument| argument.starts_with(prefix)) {
            self.arguments.drain(at..at + 2);
        }
    }

    /// Returns a stopped node with the same flags, other ports, and a copy of this member's data directory.
    pub fn copy(&self) -> Self {
        let mut copy = Self::prepare(&[], &[], None, None);
        copy.arguments = self.arguments.clone();
        copy.set_argument("--cluster-address", &format!("127.0.0.1:{}", free_port()));
        let copied = Command::new("cp").arg("-a").args([self.data(), copy.data()]).status();
        assert!(copied.expect("cp").success());
        copy
    }

    /// Waits until `/ready` reports this reason. The node must not become ready.
    pub fn until_refuses(&self, why: &str) {
        until(why, || {
            self.get("/ready").is_some_and(|(status, text)| {
                assert_eq!(status, 503, "{text}");
                text.contains(why)
            })
        });
        for port in [self.kafka, self.resp] {
            assert!(TcpStream::connect(("127.0.0.1", port)).is_err(), "port {port} is open");
        }
    }

    /// The node's data directory.
    pub fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// The address for Kafka clients.
    pub fn bootstrap(&self) -> String {
        format!("127.0.0.1:{}", self.kafka)
    }

    /// Those of a node from [`Self::start_tls`].
    pub fn certificates(&self) -> &Certificates {
        self.certificates.as_ref().expect("a node under TLS")
    }

    /// Its HTTP port, with TLS if the node has it.
    pub fn api(&self) -> Api<'_> {
        Api {
            certificates: self.certificates.as_ref(),
            user: self.user,
            ..Api::local(self.http)
        }
    }

    /// Sends a GET request. Returns status and body; `None` if there is no response.
    pub fn get(&self, path: &str) -> Option<(u16, String)> {
        self.api().get(path)
    }

    /// The value of a series, given by its name and labels.
    pub fn metric(&self, series: &str) -> u64 {
        self.try_metric(series)
            .unwrap_or_else(|| panic!("{series} in {:?}", self.get("/metrics")))
    }

    /// The same; `None` while the node starts.
    pub fn try_metric(&self, series: &str) -> Option<u64> {
        let text = self.get("/metrics")?.1;
        let value = text
            .lines()
            .find_map(|line| line.strip_prefix(series)?.strip_prefix(' '))?;
        Some(value.parse().expect("a number"))
    }

    /// Sends a signal to the running node.
    pub fn signal(&self, signal: i32) {
        self.child.as_ref().expect("running").signal(signal);
    }

    /// Stops the process, and waits until none of its threads runs.
    #[allow(unsafe_code)]
    pub fn freeze(&self) {
        self.signal(libc::SIGSTOP);
        // SAFETY: waits for a child, and asks for no status.
        let stopped = unsafe { libc::waitpid(self.pid() as i32, std::ptr::null_mut(), libc::WUNTRACED) };
        assert_eq!(stopped, self.pid() as i32);
    }

    /// The most memory that the process has had resident.
    pub fn peak_memory_kib(&self) -> u64 {
        peak_memory_kib(self.pid())
    }

    /// The process id of the running node.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("running").pid()
    }

    /// The output of all its starts.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    /// Waits until the log contains `text`, and returns the log. A line may be written after its request's response.
    #[track_caller]
    pub fn until_logged(&self, text: &str) -> String {
        until_some(text, || Some(self.log()).filter(|log| log.contains(text)))
    }

    /// The command of its next start.
    pub fn command(&self) -> Command {
        let program = self.program.as_deref().unwrap_or_else(|| paths::broker());
        let mut command = match &self.by {
            None => Command::new(program),
            Some(script) => {
                let mut shell = Command::new("sh");
                shell.args(["-c", script]).arg(program);
                shell
            }
        };
        add_node_arguments(&mut command, &self.data(), "127.0.0.1", self.http, self.kafka);
        command.args(["--resp", &format!("127.0.0.1:{}", self.resp)]);
        command.args(&self.arguments);
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Restarts the node with the same data directory and ports, and waits until it is ready.
    pub fn restart(&mut self) {
        self.begin();
        self.until_ready();
    }

    /// Starts the stopped node, and does not wait for it.
    pub fn begin(&mut self) {
        assert!(self.child.is_none(), "still running");
        self.child = Some(Daemon::spawn(&mut self.command(), &self.dir.path().join("log")).expect("tessaridb starts"));
    }

    /// Waits until `/ready` says so. The node must not end.
    pub fn until_ready(&mut self) {
        let mut child = self.child.take().expect("running");
        child.until_ready(|| self.api().is_ready()).expect("a ready node");
        self.child = Some(child);
    }

    /// Whether the node was started, and has not ended.
    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| child.exit_status().is_none())
    }

    /// Kills the node, and deletes its data directory.
    pub fn wipe(&mut self) {
        self.kill();
        std::fs::remove_dir_all(self.data()).expect("its data directory");
    }

    /// Kills the node, if it runs.
    pub fn kill(&mut self) {
        self.child = None;
    }

    /// Sends SIGTERM and returns the exit status.
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal(libc::SIGTERM);
        self.ended()
    }

    /// Waits until a checkpoint covers what the node has applied, so that its next start does not replay that. `write`
    /// must change the range in question, because an idle range takes no checkpoint.
    pub fn until_checkpoint(&self, mut write: impl FnMut()) {
        let anchor = || std::fs::read(self.data().join("meta.anchor")).ok();
        // The first checkpoints may have begun earlier, or be those of the catalog.
        for _ in 0..3 {
            let before = anchor();
            write();
            until("a checkpoint is durable", || anchor() != before);
        }
    }

    /// Waits until the node ends, and returns its exit status.
    pub fn ended(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("running");
        until_some("the node ends", || child.exit_status())
    }

    /// The response to `INFO FOR NODE`; `None` if the node gives none.
    pub fn node_info(&self) -> Option<NodeInfo> {
        self.api().value("INFO FOR NODE").ok()
    }

    /// Runs TessariQL over HTTP and returns the printed result. An error fails the test.
    pub fn script(&self, script: &str) -> String {
        let (status, body) = self.try_script(script);
        assert_eq!(status, 200, "{script}: {body}");
        body
    }

    /// Like [`Self::script`], as a user.
    pub fn script_as(&self, user: &str, password: &str, script: &str) -> String {
        let (status, body) = self.try_script_as(Some((user, password)), script);
        assert_eq!(status, 200, "{script}: {body}");
        body
    }

    /// Runs TessariQL over HTTP. Returns status and body.
    pub fn try_script(&self, script: &str) -> (u16, String) {
        self.try_script_as(None, script)
    }

    /// Like [`Self::try_script`], with a name and a password.
    pub fn try_script_as(&self, user: Option<(&str, &str)>, script: &str) -> (u16, String) {
        self.ask_as(user, TEXT, script).expect("the node responds")
    }

    /// Like [`Process::try_script`], but returns `None` if there is no response.
    pub fn ask(&self, script: &str) -> Option<(u16, String)> {
        self.ask_as(None, TEXT, script)
    }

    /// Like [`Self::ask`], with a name and a password. The response is JSON.
    pub fn ask_for_json(&self, user: (&str, &str), script: &str) -> Option<(u16, String)> {
        self.ask_as(Some(user), JSON, script)
    }

    fn ask_as(&self, user: Option<(&str, &str)>, accept: &str, script: &str) -> Option<(u16, String)> {
        let user = user.or(self.user);
        Api { user, ..self.api() }.ask(accept, script)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("--- log of the node ---\n{}", self.log());
        } else if let Some(panic) = first_panic(&self.dir.path().join("log")) {
            panic!("the node's log has a panic: {panic}\n{}", self.log());
        }
    }
}

/// The most memory that the process has had resident.
pub fn peak_memory_kib(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("a process");
    let line = status.lines().find(|l| l.starts_with("VmHWM:")).expect("a peak");
    line.split_whitespace()
        .nth(1)
        .and_then(|n| n.parse().ok())
        .expect("a number")
}

/// Runs the binary until it exits. Returns status, standard output and standard error.
pub fn run(arguments: &[&str], directory: &Path) -> (Option<i32>, String, String) {
    let out = Command::new(paths::broker())
        .args(arguments)
        .envs(NO_DISK_WARNINGS)
        .envs(NO_INSTANCE_ROLE)
        .current_dir(directory)
        .stdin(Stdio::null())
        .output()
        .expect("tessaridb runs");
    (
        out.status.code(),
        String::from_utf8_lossy(&out.stdout).into_owned(),
        String::from_utf8_lossy(&out.stderr).into_owned(),
    )
}
