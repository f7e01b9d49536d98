//! Standard error is a pipe whose reader pauses.

use crate::resp::wire::Wire;
use crate::support::full_pipe::FullPipe;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use harness::http::http;
use harness::process::Process;
use harness::wait::until;

const PASSWORD: &str = "correct horse";

fn start(arguments: &[&str]) -> (Process, FullPipe) {
    let mut node = Process::stopped(arguments);
    let path = node.data().with_file_name("pipe");
    let pipe = FullPipe::create(&path);
    node.set_script(&format!(r#"exec "$0" "$@" 2>'{}'"#, path.display()));
    node.restart();
    (node, pipe)
}

fn post(node: &Process, script: &str) -> Option<(u16, String)> {
    let headers = format!(
        "Host: localhost\r\nContent-Length: {}\r\nConnection: close",
        script.len()
    );
    http(
        node.http,
        &format!("POST /script HTTP/1.1\r\n{headers}\r\n\r\n{script}"),
    )
}

fn dropped_lines(node: &Process) -> u64 {
    let basic = BASE64_STANDARD.encode(format!("owner:{PASSWORD}"));
    let headers = format!("Host: localhost\r\nAuthorization: Basic {basic}\r\nConnection: close");
    let (_, text) = http(node.http, &format!("GET /metrics HTTP/1.1\r\n{headers}\r\n\r\n")).expect("a response");
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix("tessaridb_log_dropped_lines_total "));
    value.expect("the metric").parse().expect("a number")
}

#[test]
#[ignore = "slow"]
fn no_request_waits_for_the_log_and_a_flood_hides_no_change() {
    let (node, mut pipe) = start(&["--log-format", "json"]);
    node.script(&format!("DEFINE USER owner ROLE owner PASSWORD '{PASSWORD}'"));
    let mut wire = Wire::connect(node.resp);
    until("lines are dropped", || {
        for _ in 0..500 {
            wire.send(&["AUTH", "owner", PASSWORD]).expect("an open connection");
        }
        assert!((0..500).all(|_| wire.line().as_deref() == Some("+OK")));
        dropped_lines(&node) > 0
    });
    assert_eq!(node.get("/health").expect("a response").0, 200);
    node.script_as("owner", PASSWORD, "DEFINE NAMESPACE hidden");
    pipe.read_until("DEFINE NAMESPACE hidden");
    pipe.read_until("log lines were dropped");
}

#[test]
#[ignore = "slow"]
fn a_node_stops_although_its_log_is_not_read() {
    let (mut node, _pipe) = start(&[]);
    assert!(node.terminate().success());
}

#[test]
#[ignore = "slow"]
fn a_change_is_refused_while_the_audit_log_is_full() {
    let (node, mut pipe) = start(&[]);
    node.script(
        "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; DEFINE TOPIC t",
    );
    let name = "n".repeat(60);
    let flood = format!(
        "BEGIN; {} COMMIT",
        format!("DEFINE NAMESPACE IF NOT EXISTS {name};").repeat(200)
    );
    until("changes are refused", || {
        (0..20).any(|_| {
            let (status, body) = post(&node, &flood).expect("a response");
            assert!(status == 200 || body.contains("the audit log is full"), "{body}");
            status != 200
        })
    });
    let mut wire = Wire::connect(node.resp);
    // The retry must not pass as a repeat of a logged trim.
    for _ in 0..2 {
        let reply = wire.run("XADD shop.orders.t MAXLEN 0 * n 1");
        assert!(reply.contains("TRYAGAIN"), "{reply}");
    }
    std::thread::scope(|scope| {
        scope.spawn(|| {
            pipe.read_until("DEFINE NAMESPACE later");
        });
        until("changes are accepted", || {
            let response = post(&node, "DEFINE NAMESPACE later");
            response.is_some_and(|(status, _)| status == 200)
        });
    });
}
