//! Distributed Kafka Connect copies a file into a topic, and the topic into another file.

use super::store::TestStore;
use super::worker::{FAST_CONNECT, Worker};
use super::{run, until, until_ok};
use harness::daemon::free_port;
use harness::http::http;
use serde_json::{Value, json};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use tempfile::NamedTempFile;

const SECTION: &str = "Kafka Connect";
const INTERNAL_TOPICS: [&str; 3] = ["connect-configs", "connect-offsets", "connect-status"];
/// The length of each line of the input, such as `line-007\n`.
const LINE_BYTES: u64 = 9;

#[test]
#[ignore = "needs Java"]
fn connectors_resume_after_kills_on_three_nodes() {
    run(scenario, 3);
}

fn scenario(members: usize) {
    let mut store = TestStore::start(members);
    let [input, output] = [(); 2].map(|()| NamedTempFile::new().expect("a temporary file"));
    let mut workers = vec![ConnectWorker::start(&store), ConnectWorker::start(&store)];
    workers.iter().for_each(ConnectWorker::until_ready);
    for topic in INTERNAL_TOPICS {
        store.topic(topic).until_setting("cleanup.policy", "compact");
    }

    let source = json!({"connector.class": "FileStreamSource", "file": input.path(), "topic": "lines"});
    write(&input, "line", 0..100);
    workers[0].configure("source", &source);
    workers[0].until_committed(100);
    let mut sink = json!({"connector.class": "FileStreamSink", "file": output.path(), "topics": "lines"});
    workers[1].configure("sink", &sink);
    until_copied(&output, 0..100);

    // The other worker takes over while the store fails over.
    let owner = || {
        let status = workers[0]
            .request("GET", "/connectors/source/tasks/0/status", "")
            .ok()?;
        workers
            .iter()
            .position(|worker| status["worker_id"] == format!("127.0.0.1:{}", worker.port))
    };
    let owner = until("a worker runs the source", owner, Option::is_some).expect("a worker");
    write(&input, "line", 100..200);
    drop(workers.remove(owner));
    store.kill_coordinator("connect");
    write(&input, "line", 200..300);
    until_copied(&output, 0..300);
    workers[0].until_committed(300);
    store.restart_killed();

    // A second configuration makes the first one obsolete.
    let second_output = NamedTempFile::new().expect("a temporary file");
    sink["file"] = json!(second_output.path());
    workers[0].configure("sink", &sink);
    let tasks = || workers[0].request("GET", "/connectors/sink/tasks", "");
    until_ok("the task has the new file", tasks, |tasks| {
        tasks[0]["config"]["file"] == sink["file"]
    });

    // A new worker has only the state in the compacted topics. If the source's offset were lost, the worker would copy
    // the overwritten lines.
    drop(workers);
    for topic in INTERNAL_TOPICS {
        store.topic(topic).compact();
    }
    write(&input, "lost", 0..100);
    write(&input, "line", 300..400);
    let worker = ConnectWorker::start(&store);
    until_copied(&second_output, 300..400);
    worker.until_committed(400);
    for record in store.topic("lines").records() {
        assert!(
            record.value.as_ref().is_some_and(|line| line.starts_with("line-")),
            "{record:?}"
        );
    }
}

/// Writes numbered lines at their positions in the file. `word` has four letters.
fn write(file: &NamedTempFile, word: &str, lines: Range<u64>) {
    let position = lines.start * LINE_BYTES;
    let text: String = lines.map(|number| format!("{word}-{number:03}\n")).collect();
    file.as_file().write_all_at(text.as_bytes(), position).expect("a write");
}

fn until_copied(file: &NamedTempFile, lines: Range<u64>) {
    let missing = || -> Vec<u64> {
        let text = std::fs::read_to_string(file).expect("a file");
        lines
            .clone()
            .filter(|number| !text.contains(&format!("line-{number:03}")))
            .collect()
    };
    until("the sink's file lacks no line", missing, Vec::is_empty);
}

struct ConnectWorker {
    /// The port of the REST API.
    port: u16,
    _process: Worker,
}

impl ConnectWorker {
    fn start(store: &TestStore) -> Self {
        let port = free_port();
        let bootstrap = store.bootstrap();
        let overrides = format!("{FAST_CONNECT}bootstrap.servers={bootstrap}\nlisteners=http://127.0.0.1:{port}");
        Self {
            port,
            _process: Worker::start("org.apache.kafka.connect.cli.ConnectDistributed", SECTION, &overrides),
        }
    }

    fn request(&self, method: &str, path: &str, body: &str) -> Result<Value, String> {
        // Responses to HTTP 1.0 are never chunked.
        let length = body.len();
        let request = format!(
            "{method} {path} HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        match http(self.port, &request) {
            Some((200 | 201, body)) => Ok(serde_json::from_str(&body).expect("JSON")),
            other => Err(format!("{other:?}")),
        }
    }

    fn until_ready(&self) {
        until_ok("the worker is ready", || self.request("GET", "/health", ""), |_| true);
    }

    fn configure(&self, connector: &str, config: &Value) {
        let put = || self.request("PUT", &format!("/connectors/{connector}/config"), &config.to_string());
        until_ok("the connector is configured", put, |_| true);
    }

    /// Waits until the source's stored offset is behind this many lines.
    fn until_committed(&self, lines: u64) {
        let offsets = || self.request("GET", "/connectors/source/offsets", "");
        until_ok("the source's offset is stored", offsets, |response| {
            response["offsets"][0]["offset"]["position"] == lines * LINE_BYTES
        });
    }
}
