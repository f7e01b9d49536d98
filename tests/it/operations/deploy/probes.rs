//! A full HTTP port still serves the probes of the shipped files, the metrics and the owner's scripts.

use super::{output, text};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use harness::http::http;
use harness::paths;
use harness::process::Process;
use harness::wait::{TIMEOUT, until};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

/// The default of `--max-http-connections`.
const CONNECTIONS: usize = 1_200;
/// The READs of one user of the whole store that may wait.
const WAITS: usize = CONNECTIONS / 2 * 15 / 16;
const PASSWORD: &str = "a long enough password";

/// A node with the topic `a.b.t`, the owner `root` and the editor `app`.
fn node(arguments: &[&str]) -> Process {
    node::descriptors::raise().expect("more descriptors");
    let node = Process::start(arguments);
    node.script("DEFINE NAMESPACE a; USE NAMESPACE a; DEFINE DATABASE b; USE DATABASE b; DEFINE TOPIC t");
    node.script(&format!("DEFINE USER root ROLE OWNER PASSWORD '{PASSWORD}'"));
    let editor = format!("DEFINE USER app ROLE EDITOR PASSWORD '{PASSWORD}'");
    node.script_as("root", PASSWORD, &editor);
    node.script_as("app", PASSWORD, "READ FROM a.b.t");
    node
}

fn request(line: &str, body: &str) -> String {
    let basic = BASE64_STANDARD.encode(format!("app:{PASSWORD}"));
    let length = body.len();
    format!(
        "{line} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Basic {basic}\r\nConnection: close\r\n\
         Content-Length: {length}\r\n\r\n{body}"
    )
}

fn open(node: &Process, count: usize, sent: &str) -> Vec<TcpStream> {
    let connect = |_| {
        let mut stream = TcpStream::connect(("127.0.0.1", node.http)).expect("a connection");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        // The node may have closed the connection.
        let _ = stream.write_all(sent.as_bytes());
        stream
    };
    (0..count).map(connect).collect()
}

fn running_scripts(node: &Process) -> usize {
    let (status, metrics) = http(node.http, &request("GET /metrics", "")).expect("a response");
    assert_eq!(status, 200, "{metrics}");
    let (_, rest) = metrics
        .split_once("\ntessaridb_http_scripts_running ")
        .expect("a gauge");
    rest.lines().next().and_then(|n| n.parse().ok()).expect("a number")
}

fn assert_serves_operators(node: &Process) {
    for (file, before) in [
        ("deploy/helm/templates/members.yaml", "httpGet: { path: "),
        ("deploy/haproxy/haproxy.cfg", "meth GET uri "),
    ] {
        let text = text(file);
        assert!(text.contains(before), "{file} has no probe");
        for rest in text.split(before).skip(1) {
            let path = rest.split([',', '\n']).next().expect("a path").trim_matches('"');
            assert_eq!(node.get(path).map(|(status, _)| status), Some(200), "{file}: {path}");
        }
    }
    // The health check of the image sends the same request.
    let address = format!("127.0.0.1:{}", node.http);
    output(Command::new(paths::broker()).args(["ready", "--in-sync", &address]));
    running_scripts(node);
    node.script_as("root", PASSWORD, "INFO FOR HEALTH");
}

#[test]
#[ignore = "slow"]
fn silent_connections_take_no_probe_away() {
    let node = node(&[]);
    let script = request("POST /script", "INFO FOR STORE");
    let kept_alive = "GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n";
    for sent in ["", "GET /hea", kept_alive, &script[..script.len() - 1]] {
        let _held = open(&node, CONNECTIONS, sent);
        assert_serves_operators(&node);
    }
}

#[test]
#[ignore = "slow"]
fn waiting_reads_take_no_probe_away() {
    let node = node(&[]);
    let read = request("POST /script", "READ FROM a.b.t WAIT 30s");
    let waiting = open(&node, WAITS, &read);
    until("they wait", || running_scripts(&node) == waiting.len());
    let _others = open(&node, CONNECTIONS / 2, &read);
    assert_serves_operators(&node);
    until("the others are refused", || running_scripts(&node) <= waiting.len());
    let _silent = open(&node, CONNECTIONS, "");
    node.script_as("app", PASSWORD, "CREATE a.b.t = {n: 1}");
    for mut stream in waiting {
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a script is not evicted");
        // A later read may have taken the place of one that had not begun to wait.
        let is_refused = response.contains("too many READs are waiting");
        assert!(response.starts_with("HTTP/1.1 200") || is_refused, "{response}");
    }
}

#[test]
fn only_an_owner_may_exceed_the_limit_on_scripts() {
    let node = node(&["--max-http-connections", "2"]);
    let read = request("POST /script", "READ FROM a.b.t WAIT 30s");
    let mut waiting = Vec::new();
    // One script may run. The request for the metrics may evict it before it has started.
    until("it waits", || {
        waiting.extend(open(&node, 1, &read));
        running_scripts(&node) == 1
    });
    let (status, refusal) = node.try_script_as(Some(("app", PASSWORD)), "READ FROM a.b.t");
    assert!(status == 503 && refusal.contains("too many scripts"), "{refusal}");
    assert_serves_operators(&node);
}
