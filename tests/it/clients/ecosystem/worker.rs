//! Runs a Java tool with its settings from docs/use/ecosystem.md.

use crate::support::docs::{code, page, sections};
use harness::daemon::free_port;
use harness::install;
use std::ffi::OsStr;
use std::fs::File;
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// Settings that make a worker of Kafka Connect start, commit and fail over sooner.
pub const FAST_CONNECT: &str = "\
plugin.discovery=service_load
session.timeout.ms=6000
heartbeat.interval.ms=1000
scheduled.rebalance.max.delay.ms=0
offset.flush.interval.ms=500
consumer.session.timeout.ms=6000
consumer.heartbeat.interval.ms=1000
";

/// How many lines of a worker's log a failed test shows.
const SHOWN_LINES: usize = 150;

/// Java with the tools on its class path.
pub fn java() -> Command {
    install::java_with("java-ecosystem", "ecosystem/pom.xml")
}

/// The code of one language in a section of the page.
pub fn documented(title: &str, language: &str) -> String {
    let page = page("use/ecosystem.md");
    let (_, section) = sections(&page).find(|(found, _)| *found == title).expect("the section");
    code(section, language)
}

/// A tool's process. Dropping it sends SIGKILL and deletes the tool's local state.
pub struct Worker {
    child: Child,
    dir: TempDir,
}

impl Worker {
    /// Starts a class or a source file. Its properties are those of the page's section, then `overrides`.
    pub fn start(main: impl AsRef<OsStr>, section: &str, overrides: &str) -> Self {
        Self::with_files(main, &[&(documented(section, "properties") + overrides)])
    }

    /// Starts a standalone worker of Kafka Connect with the settings of Kafka's sample file, and these connectors.
    pub fn standalone(bootstrap: &str, connectors: &[&str]) -> Self {
        let worker = format!(
            "bootstrap.servers={bootstrap}
             key.converter=org.apache.kafka.connect.json.JsonConverter
             value.converter=org.apache.kafka.connect.json.JsonConverter
             offset.storage.file.filename=connect.offsets
             plugin.discovery=service_load
             listeners=http://127.0.0.1:{}",
            free_port()
        );
        let files = [&[worker.as_str()], connectors].concat();
        Self::with_files("org.apache.kafka.connect.cli.ConnectStandalone", &files)
    }

    /// Starts a class or a source file in a new directory. Its arguments are files with these properties.
    pub fn with_files(main: impl AsRef<OsStr>, properties: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let files = properties.iter().enumerate().map(|(number, text)| {
            let file = dir.path().join(format!("{number}.properties"));
            std::fs::write(&file, text).expect("a file");
            file
        });
        let log = File::create(dir.path().join("worker.log")).expect("a file");
        let child = java()
            // Holds the state of Kafka Streams and unpacked native libraries.
            .arg(format!("-Djava.io.tmpdir={}", dir.path().display()))
            .arg("-Dorg.slf4j.simpleLogger.showDateTime=true")
            .arg("-Dorg.slf4j.simpleLogger.log.org.apache.kafka.common.config=warn")
            .arg("-Dorg.slf4j.simpleLogger.log.org.apache.kafka.connect.runtime.rest=warn")
            .arg(main)
            .args(files)
            .current_dir(&dir)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a file"))
            .stderr(log)
            .spawn()
            .expect("Java starts");
        Self { child, dir }
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("worker.log")).unwrap_or_default()
    }

    pub fn has_ended(&mut self) -> bool {
        self.child.try_wait().expect("wait").is_some()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            let (earlier, last) = lines.split_at(lines.len().saturating_sub(SHOWN_LINES));
            let is_error = |line: &&&str| line.contains(" ERROR ") || line.contains("Exception");
            eprintln!("--- first errors and last lines of a worker's log ---");
            for line in earlier.iter().filter(is_error).take(SHOWN_LINES).chain(last) {
                eprintln!("{line}");
            }
        }
    }
}
