//! The HTTP port over real sockets, with scripts that are parsed but not run.

use super::*;
use auth::{AuthConfig, Caller, Subject};
use broker::testing::member::until;
use bytes::Bytes;
use connections::{MemoryBudget, PortLimits};
use prometheus_client::metrics::gauge::ConstGauge;
use ql::exec::{Execution, Outcome, ResultRecord};
use ql::{ErrorKind, Object, Parameters, Value, parse_bytes};
use std::assert_matches;
use std::net::SocketAddr;
use std::time::Duration;
use tls::{Acceptor, NodeCertificate, issue};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Semaphore, watch};

/// A fake script engine. It returns a value for CREATE, and errors for certain names.
struct Fake {
    gate: Semaphore,
    caller: parking_lot::Mutex<Option<Caller>>,
}

impl Scripts for Fake {
    fn execute(&self, caller: Caller, script: Bytes, parameters: Parameters) -> Execution<'_> {
        Box::pin(async move {
            // Record the caller without its memory reservation, which must be freed with the response.
            *self.caller.lock() = Some(Caller {
                reservation: Arc::default(),
                ..caller
            });
            let mut outcomes = Vec::new();
            for one in parse_bytes(&script, &parameters)? {
                let source = one.statement.to_string();
                outcomes.push(match source.as_str() {
                    "DROP TOPIC taken" => {
                        return Err(ErrorKind::AlreadyExists {
                            kind: cluster::catalog::ObjectKind::Topic,
                            name: "taken".to_owned(),
                        }
                        .at(one.span)
                        .into());
                    }
                    "DROP TOPIC panics" => panic!("as requested"),
                    "DROP TOPIC waits" => {
                        self.gate.acquire().await.expect("open").forget();
                        Outcome::Done
                    }
                    "READ FROM t" => Outcome::Records {
                        records: vec![ResultRecord {
                            table: "t".to_owned(),
                            key: "1".to_owned(),
                            fields: Object::from([("value".to_owned(), Value::Bytes(b"\x01\xff".to_vec().into()))]),
                            is_kafka: false,
                        }],
                        next: Vec::new(),
                        topic_id: None,
                        notes: Vec::new(),
                    },
                    _ => Outcome::Value(source.into()),
                });
            }
            Ok(outcomes)
        })
    }
}

struct Running {
    address: SocketAddr,
    _host: cluster::raft::RangeHost,
    catalog: cluster::catalog::Catalog,
    auth: Arc<Auth>,
    fake: Arc<Fake>,
    ready: watch::Sender<bool>,
    server: Server,
}

async fn start() -> Running {
    start_within(&MemoryBudget::new(256 << 20)).await
}

async fn start_within(budget: &MemoryBudget) -> Running {
    start_with(PortLimits {
        budget: budget.clone(),
        ..PortLimits::default()
    })
    .await
}

async fn start_with(limits: PortLimits) -> Running {
    let fake = Arc::new(Fake {
        gate: Semaphore::new(0),
        caller: parking_lot::Mutex::default(),
    });
    let store = broker::testing::store::Store::new().await;
    let host = store.host;
    let catalog = store.broker.catalog().clone();
    let auth = Arc::new(Auth::new(catalog.clone(), AuthConfig::default()));
    let (ready, watched) = watch::channel(true);
    let is_ready: ReadinessCheck = Arc::new(move |_| {
        if *watched.borrow() {
            Ok(None)
        } else {
            Err("two of three are away".to_owned())
        }
    });
    let collector: Collector = Box::new(|to| to.register("more", "More", ConstGauge::new(1)));
    let named: Collector = Box::new(|to| to.register("named", "Named", ConstGauge::new(1)));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = Server::start(listener, Acceptor::plain(), limits, NotReadyReason::default());
    server.set_ready(
        fake.clone(),
        auth.clone(),
        Default::default(),
        is_ready,
        vec![collector],
        vec![named],
    );
    Running {
        address: server.port.local_addr(),
        _host: host,
        catalog,
        auth,
        fake,
        ready,
        server,
    }
}

/// Sends raw text and reads until the connection closes.
async fn exchange(address: SocketAddr, request: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request).await.unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await.unwrap();
    String::from_utf8(response).unwrap()
}

fn post(body: &str, accept: &str) -> Vec<u8> {
    format!(
        "POST /script HTTP/1.1\r\nHost: h\r\nConnection: close\r\nAccept: {accept}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}

/// Sends a request with an `Authorization` header. Returns status, head and body.
async fn signed(address: SocketAddr, what: &str, authorization: &str) -> (u16, String, String) {
    let body = "READ FROM t";
    let request = format!(
        "{what} HTTP/1.1\r\nHost: h\r\nConnection: close\r\n{authorization}Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let text = exchange(address, request.as_bytes()).await;
    let (head, body) = text.split_once("\r\n\r\n").expect("a head");
    (head[9..12].parse().unwrap(), head.to_ascii_lowercase(), body.to_owned())
}

fn basic(pair: &str) -> String {
    use base64::Engine;
    let pair = base64::engine::general_purpose::STANDARD.encode(pair);
    format!("Authorization: Basic {pair}\r\n")
}

async fn status_and_body(address: SocketAddr, request: &[u8]) -> (u16, String) {
    let text = exchange(address, request).await;
    let (head, body) = text.split_once("\r\n\r\n").expect("a head");
    (head[9..12].parse().unwrap(), body.to_owned())
}

async fn get(address: SocketAddr, path: &str) -> (u16, String) {
    let request = format!("GET {path} HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n");
    status_and_body(address, request.as_bytes()).await
}

#[tokio::test]
async fn a_script_keeps_its_slot_after_a_disconnect() {
    // Two connections allow one script.
    let node = start_with(PortLimits {
        connections: 2,
        ..PortLimits::default()
    })
    .await;
    let disconnected = || Some(node.fake.caller.lock().as_ref()?.disconnected.is_cancelled());
    let mut stream = TcpStream::connect(node.address).await.unwrap();
    stream.write_all(&post("DROP TOPIC waits", "*/*")).await.unwrap();
    until("the script runs", || disconnected().is_some()).await;
    drop(stream);
    until("the disconnect is noticed", || disconnected() == Some(true)).await;
    let response = exchange(node.address, &post("READ FROM t", "*/*")).await;
    assert!(response.contains("too many scripts"), "{response}");
}

#[tokio::test]
async fn a_script_gets_a_response_in_json_or_in_text() {
    let node = start().await;
    for (body, accept, expected) in [
        (
            "READ FROM t",
            "*/*",
            r#"{"results":[{"kind":"records","records":[{"id":"t:1","value":{"value":"01ff"}}]}]}"#,
        ),
        ("READ FROM t", "text/plain", "1: { value: 0x01ff }\n"),
        (
            "READ FROM t",
            "application/json, text/plain",
            r#"{"results":[{"kind":"records","records":[{"id":"t:1","value":{"value":"01ff"}}]}]}"#,
        ),
        (
            r#" {"script": "INFO FOR GROUP $g", "parameters": {"g": "'a'"}}"#,
            "",
            r#"{"results":[{"kind":"value","value":"INFO FOR GROUP 'a'"}]}"#,
        ),
        ("", "", r#"{"results":[]}"#),
    ] {
        assert_eq!(
            status_and_body(node.address, &post(body, accept)).await,
            (200, expected.to_owned()),
            "{body}"
        );
    }
}

#[tokio::test]
async fn failures_have_one_shape() {
    let node = start().await;
    for (body, status, expected) in [
        (
            "READ",
            400,
            r#"{"error":"expected FROM, found the end (at 4..4)","code":"invalid"}"#,
        ),
        (
            "DROP TOPIC taken",
            409,
            r#"{"error":"the topic taken already exists (at 0..16)","code":"conflict"}"#,
        ),
        (
            "DROP TOPIC panics",
            500,
            r#"{"error":"the script ended early","code":"internal"}"#,
        ),
        (
            r#"{"script": "READ FROM t", "parameters": {"n": "1 2"}}"#,
            400,
            r#"{"error":"the parameter $n: expected the end of the literal, found `2` (at 2..3)","code":"invalid"}"#,
        ),
        (
            r#"{"script": "READ FROM t", "parameters": {"1": "1"}}"#,
            400,
            r#"{"error":"\"1\" is not a parameter name","code":"invalid"}"#,
        ),
    ] {
        let (found, text) = status_and_body(node.address, &post(body, "text/plain")).await;
        let (start, details) = text.split_once(r#","reason":"#).expect("a reason");
        assert_eq!((found, format!("{start}}}")), (status, expected.to_owned()), "{body}");
        assert!(details.contains(r#""message":"#), "{text}");
    }
    let (status, body) = status_and_body(node.address, &post("{nonsense", "")).await;
    assert_eq!((status, body.contains("not a script in JSON")), (400, true), "{body}");
    assert_eq!(get(node.address, "/nowhere").await.0, 404);
    assert_eq!(get(node.address, "/script").await.0, 405);
}

#[tokio::test]
async fn a_body_beyond_the_limit_is_refused_and_the_sender_hears_it() {
    let node = start().await;
    let large = " ".repeat(MAX_BODY + 1);
    let (status, body) = status_and_body(node.address, &post(&large, "")).await;
    assert_eq!((status, body.contains("may have at most")), (413, true), "{body}");
    let chunked = format!(
        "POST /script HTTP/1.1\r\nHost: h\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n{:x}\r\n\
         {large}\r\n0\r\n\r\n",
        large.len()
    );
    assert_eq!(status_and_body(node.address, chunked.as_bytes()).await.0, 413);
    let (status, _) = status_and_body(node.address, &post(&large[1..], "")).await;
    assert_eq!(status, 200);
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_readers_are_closed_under_memory_pressure() {
    let budget = MemoryBudget::new(16 << 20);
    let node = start_within(&budget).await;
    let script = format!("CREATE t = {{ a: '{}' }}", "x".repeat(8_000_000));
    let mut greedy = Vec::new();
    for _ in 0..4 {
        // A small receive buffer, so that the client's socket can't take the whole response.
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4096).unwrap();
        let mut stream = socket.connect(node.address).await.unwrap();
        stream.write_all(&post(&script, "")).await.unwrap();
        greedy.push(stream);
    }
    // The slow readers compete for response memory. They are closed one by one until no response waits.
    let closed = async {
        let name = "tessaridb_http_connections_closed_total{reason=\"slow_reader\"} ";
        let count = |metrics: &str| {
            metrics
                .lines()
                .find_map(|line| line.strip_prefix(name)?.parse::<u32>().ok())
        };
        while count(&get(node.address, "/metrics").await.1).expect("counted") < 2 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(90), closed)
        .await
        .expect("two are closed");
    let (status, body) = status_and_body(node.address, &post(&script, "")).await;
    assert_eq!((status, body.len() > 8_000_000), (200, true));
    drop(greedy);
    // All memory is returned, whether the response was written or not.
    let freed = async {
        while budget.responses.try_take(15 << 20).is_none() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(90), freed)
        .await
        .expect("all is free");
}

#[tokio::test]
async fn announced_bodies_take_no_memory() {
    let node = start().await;
    let mut silent = Vec::new();
    for _ in 0..12 {
        let mut stream = TcpStream::connect(node.address).await.unwrap();
        let head = format!("POST /script HTTP/1.1\r\nHost: h\r\nContent-Length: {MAX_BODY}\r\n\r\n ");
        stream.write_all(head.as_bytes()).await.unwrap();
        silent.push(stream);
    }
    let large = post(&" ".repeat(MAX_BODY), "");
    let responded = tokio::time::timeout(Duration::from_secs(30), status_and_body(node.address, &large));
    assert_eq!(responded.await.expect("in time").0, 200);
}

#[tokio::test]
async fn stalled_bodies_are_closed_while_others_wait_for_memory() {
    // A quarter of the budget is for incomplete requests.
    let budget = MemoryBudget::new(16 << 20);
    let node = start_within(&budget).await;
    let mut stalled = tokio::task::JoinSet::new();
    for _ in 0..3 {
        let mut stream = TcpStream::connect(node.address).await.unwrap();
        let head = format!("POST /script HTTP/1.1\r\nHost: h\r\nContent-Length: {MAX_BODY}\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        stalled.spawn(async move {
            // The node may close the connection before it has read everything.
            let _ = stream.write_all(&vec![b' '; 3 << 20]).await;
            stream
        });
    }
    // Otherwise the large body could take the memory first, and no connection would have to be closed.
    let contended = async {
        while !budget.arriving.is_contended() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), contended)
        .await
        .expect("in time");
    let large = post(&" ".repeat(MAX_BODY), "");
    // A request that waits for memory beside the stalled ones may be closed with them, so the client repeats it.
    let served = async {
        loop {
            let mut stream = TcpStream::connect(node.address).await.unwrap();
            let mut response = String::new();
            if stream.write_all(&large).await.is_ok() && matches!(stream.read_to_string(&mut response).await, Ok(1..)) {
                return response;
            }
        }
    };
    let response = tokio::time::timeout(Duration::from_secs(30), served).await;
    assert!(response.expect("in time").starts_with("HTTP/1.1 200"));
    let (_, metrics) = get(node.address, "/metrics").await;
    assert!(
        !metrics.contains("http_connections_closed_total{reason=\"half_frame\"} 0"),
        "{metrics}"
    );
}

#[tokio::test]
async fn clients_that_never_end_their_handshake_are_closed() {
    let dir = tempfile::tempdir().unwrap();
    issue::issue(dir.path(), &["n".to_owned()], &[], false).unwrap();
    let tls = NodeCertificate::open(&dir.path().join("n.pem"), &dir.path().join("n.key")).unwrap();
    let limits = PortLimits {
        authentication: Duration::from_millis(500),
        ..PortLimits::default()
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = Server::start(
        listener,
        tls.acceptor(tls::PortTls::default()).unwrap(),
        limits,
        NotReadyReason::default(),
    );
    for begun in ["", "\u{16}\u{3}\u{1}"] {
        let mut stream = TcpStream::connect(server.port.local_addr()).await.unwrap();
        stream.write_all(begun.as_bytes()).await.unwrap();
        let mut alert = [0; 9];
        let closed = tokio::time::timeout(Duration::from_secs(30), stream.read(&mut alert));
        assert_matches!(closed.await.expect("in time"), Ok(0) | Err(_));
    }
}

#[tokio::test]
async fn a_script_learns_that_its_client_has_disconnected() {
    let node = start().await;
    let mut stream = TcpStream::connect(node.address).await.unwrap();
    stream.write_all(&post("DROP TOPIC waits", "")).await.unwrap();
    let caller = loop {
        let caller = node.fake.caller.lock().clone();
        match caller {
            Some(caller) => break caller,
            None => tokio::task::yield_now().await,
        }
    };
    assert!(!caller.disconnected.is_cancelled());
    drop(stream);
    let noticed = tokio::time::timeout(Duration::from_secs(30), caller.disconnected.cancelled());
    noticed.await.expect("in time");
}

#[tokio::test]
async fn a_truncated_body_affects_no_other_request() {
    let node = start().await;
    let mut stream = TcpStream::connect(node.address).await.unwrap();
    stream
        .write_all(b"POST /script HTTP/1.1\r\nHost: h\r\nContent-Length: 16000000\r\n\r\nREAD")
        .await
        .unwrap();
    drop(stream);
    assert_eq!(status_and_body(node.address, &post("READ FROM t", "")).await.0, 200);
}

#[tokio::test(start_paused = true)]
async fn a_starting_node_says_why_it_is_not_ready() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let reason = NotReadyReason::default();
    reason.set("two of three are away".to_owned());
    let server = Server::start(listener, Acceptor::plain(), PortLimits::default(), reason);
    let address = server.port.local_addr();
    assert_eq!(get(address, "/health").await.0, 200);
    for (status, body) in [
        get(address, "/ready").await,
        status_and_body(address, &post("READ", "")).await,
    ] {
        assert_eq!((status, body.contains("two of three are away")), (503, true), "{body}");
    }
}

#[tokio::test]
async fn readiness_fails_before_the_node_stops() {
    let node = start().await;
    assert_eq!(get(node.address, "/ready").await.0, 200);
    node.ready.send(false).unwrap();
    assert_eq!(get(node.address, "/ready").await.0, 503);
    assert_eq!(get(node.address, "/health").await.0, 200);

    let waiting = tokio::spawn({
        let address = node.address;
        async move { status_and_body(address, &post("DROP TOPIC waits", "")).await }
    });
    // The script is running once a later request has its response, while the script's request is still in flight.
    while node.fake.gate.available_permits() == 0 && !waiting.is_finished() {
        let (status, metrics) = get(node.address, "/metrics").await;
        assert_eq!(status, 200);
        if metrics.contains("tessaridb_http_scripts_running 1") {
            break;
        }
    }
    let stopped = tokio::spawn(node.server.port.stop());
    node.fake.gate.add_permits(1);
    assert_eq!(waiting.await.unwrap().0, 200);
    stopped.await.unwrap();
    assert!(TcpStream::connect(node.address).await.is_err());
}

#[tokio::test]
async fn the_status_503_ends_a_kept_alive_connection() {
    let node = start().await;
    node.ready.send(false).unwrap();
    let mut stream = TcpStream::connect(node.address).await.unwrap();
    stream
        .write_all(b"GET /ready HTTP/1.1\r\nHost: h\r\n\r\n")
        .await
        .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.contains("connection: close"), "{response}");
}

#[tokio::test]
async fn metrics_and_console_are_there() {
    let node = start().await;
    status_and_body(node.address, &post("READ", "")).await;
    let (status, metrics) = get(node.address, "/metrics").await;
    assert_eq!(status, 200);
    assert!(
        metrics.contains("tessaridb_http_scripts_total{status=\"400\"} 1\n"),
        "{metrics}"
    );
    assert!(metrics.contains("tessaridb_http_script_seconds_count 1\n"), "{metrics}");
    assert!(metrics.contains("tessaridb_more 1\n"), "{metrics}");
    assert!(metrics.contains("tessaridb_named 1\n"), "{metrics}");
    let (status, page) = get(node.address, "/").await;
    assert_eq!((status, page.contains("console/app.js")), (200, true));
}

/// Sends a GET request with further headers. Returns the head in lower case, and the body.
async fn fetch(address: SocketAddr, path: &str, headers: &str) -> (String, Vec<u8>) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: h\r\nConnection: close\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await.unwrap();
    let end = response.windows(4).position(|end| end == b"\r\n\r\n").expect("a head");
    let body = response.split_off(end + 4);
    (String::from_utf8(response).unwrap().to_ascii_lowercase(), body)
}

#[tokio::test]
async fn console_files_are_embedded_and_sent_under_a_strict_policy() {
    let node = start().await;
    let directory = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("console");
    let mut count = 0;
    for entry in std::fs::read_dir(directory).unwrap() {
        let entry = entry.unwrap();
        let name = entry.file_name().into_string().unwrap();
        let content = std::fs::read(entry.path()).unwrap();
        let path = format!("/console/{name}");
        let (head, body) = fetch(node.address, &path, "").await;
        assert!(head.starts_with("http/1.1 200"), "{name} is missing in FILES: {head}");
        assert!(
            head.contains("content-security-policy: default-src 'none'; script-src 'self' 'sha256-"),
            "{head}"
        );
        assert!(!head.contains("unsafe"), "{head}");
        assert_eq!(body, content, "{name}");
        let (head, body) = fetch(node.address, &path, "Accept-Encoding: gzip, br\r\n").await;
        assert!(head.contains("content-encoding: gzip"), "{head}");
        let mut plain = Vec::new();
        std::io::copy(&mut flate2::read::GzDecoder::new(&body[..]), &mut plain).unwrap();
        assert_eq!(plain, content, "{name}");
        count += 1;
    }
    assert_eq!(count, console::FILES.len(), "all files are in the directory");
    assert_eq!(get(node.address, "/console/nothing.js").await.0, 404);
}

#[tokio::test]
async fn unchanged_console_files_are_not_sent_again() {
    let node = start().await;
    let (head, _) = fetch(node.address, "/", "").await;
    let tag = head
        .lines()
        .find_map(|line| line.strip_prefix("etag: "))
        .expect("a tag");
    // `fetch` has lowercased the head, but a weak ETag begins with an uppercase W.
    let known = format!("If-None-Match: {}\r\n", tag.replace("w/", "W/"));
    let (head, body) = fetch(node.address, "/", &known).await;
    assert_eq!((head.starts_with("http/1.1 304"), body.len()), (true, 0), "{head}");
    let (head, _) = fetch(node.address, "/", "If-None-Match: W/\"other\"\r\n").await;
    assert!(head.starts_with("http/1.1 200"), "{head}");
}

/// Names and messages in the store may contain markup, so the console must use no API that interprets text.
#[test]
fn the_console_never_turns_text_into_markup_or_code() {
    let forbidden = [
        "innerHTML",
        "outerHTML",
        "insertAdjacentHTML",
        "createContextualFragment",
        "document.write",
        "DOMParser",
        "srcdoc",
        "eval(",
        "Function(",
    ];
    for (name, content) in console::FILES {
        let text = std::str::from_utf8(content).unwrap();
        for word in forbidden {
            assert!(!text.contains(word), "{name} uses {word}");
        }
    }
}

#[tokio::test]
async fn pages_of_other_sites_cannot_run_scripts() {
    let node = start().await;
    for (headers, expected) in [
        ("Origin: http://evil.example\r\n", 403),
        ("Origin: http://h:8080\r\n", 403),
        ("Origin: null\r\n", 403),
        ("Sec-Fetch-Site: cross-site\r\n", 403),
        ("Sec-Fetch-Site: same-site\r\nOrigin: http://h\r\n", 403),
        ("Origin: http://h\r\n", 200),
        // Behind a proxy that ends TLS and replaces the host.
        (
            "Sec-Fetch-Site: same-origin\r\nOrigin: https://console.example\r\n",
            200,
        ),
        ("", 200),
    ] {
        let (status, _, body) = signed(node.address, "POST /script", headers).await;
        assert_eq!(status, expected, "{headers}{body}");
        assert_eq!(node.fake.caller.lock().take().is_some(), expected == 200, "{headers}");
    }
    // A link from another site to the metrics works, because GET is a safe method.
    let (status, ..) = signed(node.address, "GET /metrics", "Sec-Fetch-Site: cross-site\r\n").await;
    assert_eq!(status, 200);
}

mod authentication;
