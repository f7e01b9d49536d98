//! A connector file, the commands that use it, and the resulting records.

use harness::paths;
use harness::process::Process;
use harness::wait::TIMEOUT;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::{Headers, Message};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// A connector file in a directory. Commands run in that directory.
pub struct ConnectorFile {
    pub dir: TempDir,
    /// A shell script that runs the commands, and ends with `exec "$0" "$@"`.
    pub by: String,
}

pub struct Output {
    pub status: Option<i32>,
    pub out: String,
    pub errors: String,
}

impl ConnectorFile {
    /// A connector file for `node`, with `settings` after the brokers' address.
    pub fn new(node: &Process, settings: &str) -> Self {
        Self::with_text(&format!(
            "[kafka]\nbootstrap.servers = \"{}\"\n{settings}",
            node.bootstrap()
        ))
    }

    pub fn with_text(text: &str) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(dir.path().join("connector.toml"), text).expect("the connector file");
        let by = r#"exec "$0" "$@""#.to_owned();
        Self { dir, by }
    }

    /// Lets the commands see a system whose only certificate authority is in this file. Needs user namespaces.
    pub fn with_system_ca(mut self, ca: &str) -> Self {
        let store = self.dir.path().join("certs");
        std::fs::create_dir(&store).expect("a directory");
        std::fs::copy(ca, store.join("ca-certificates.crt")).expect("the authority");
        self.by = r#"unset SSL_CERT_FILE SSL_CERT_DIR
            exec unshare --map-root-user --mount sh -c 'mount --bind certs /etc/ssl/certs && exec "$0" "$@"' "$0" "$@""#
            .to_owned();
        self
    }

    /// Starts `tessaridb connect COMMAND FILE ARGUMENTS`. Its log goes to a file.
    pub fn start(&self, command: &str, arguments: &[&str]) -> Running {
        let log = File::create(self.dir.path().join("log")).expect("log file");
        let child = Command::new("sh")
            .args(["-c", &self.by])
            .arg(paths::broker())
            .args(["connect", command, "connector.toml"])
            .args(arguments)
            .current_dir(self.dir.path())
            .envs(harness::launch::NO_INSTANCE_ROLE)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn();
        Running {
            child: child.expect("tessaridb starts"),
            log: self.dir.path().join("log"),
        }
    }

    /// Runs a command to its end, with `input` as its standard input.
    pub fn run(&self, command: &str, arguments: &[&str], input: &str) -> Output {
        let mut running = self.start(command, arguments);
        let mut stdin = running.child.stdin.take().expect("a pipe");
        let input = input.to_owned();
        let writer = std::thread::spawn(move || stdin.write_all(input.as_bytes()));
        let output = running.end();
        writer.join().expect("no panic").expect("the input is read");
        output
    }
}

pub struct Running {
    pub child: Child,
    log: PathBuf,
}

impl Running {
    pub fn end(mut self) -> Output {
        let mut out = String::new();
        let mut stdout = self.child.stdout.take().expect("a pipe");
        std::io::Read::read_to_string(&mut stdout, &mut out).expect("UTF-8");
        let status = self.child.wait().expect("an end");
        Output {
            status: status.code(),
            out,
            errors: std::fs::read_to_string(&self.log).unwrap_or_default(),
        }
    }

    #[allow(unsafe_code)]
    pub fn interrupt(&self) {
        // SAFETY: a signal to a child that has not been waited for.
        unsafe { libc::kill(self.child.id() as i32, libc::SIGINT) };
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(&self.log).unwrap_or_default();
            eprintln!("--- log of the connector ---\n{log}");
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Read {
    pub partition: i32,
    pub key: Option<String>,
    pub value: Option<String>,
    pub headers: Vec<(String, Option<String>)>,
    pub time: Option<i64>,
}

/// All current records of a topic, by partition and offset.
pub fn read(node: &Process, topic: &str) -> Vec<Read> {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", node.bootstrap())
        .set("group.id", "reads-everything")
        .create()
        .expect("a consumer");
    let metadata = consumer.fetch_metadata(Some(topic), TIMEOUT).expect("metadata");
    let mut all = TopicPartitionList::new();
    let mut left = 0;
    for partition in metadata.topics()[0].partitions() {
        let (low, high) = consumer
            .fetch_watermarks(topic, partition.id(), TIMEOUT)
            .expect("watermarks");
        left += high - low;
        all.add_partition_offset(topic, partition.id(), Offset::Beginning)
            .expect("an offset");
    }
    consumer.assign(&all).expect("an assignment");
    let mut records = Vec::new();
    while left > 0 {
        let message = consumer.poll(TIMEOUT).expect("a record").expect("no error");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let headers = message.headers().map_or_else(Vec::new, |headers| {
            headers.iter().map(|h| (h.key.to_owned(), h.value.map(text))).collect()
        });
        let record = Read {
            partition: message.partition(),
            key: message.key().map(text),
            value: message.payload().map(text),
            headers,
            time: message.timestamp().to_millis(),
        };
        records.push(((message.partition(), message.offset()), record));
        left -= 1;
    }
    records.sort_by_key(|(place, _)| *place);
    records.into_iter().map(|(_, record)| record).collect()
}
