//! Standard error is a pipe whose reader pauses.

use crate::resp::wire::Wire;
use crate::support::full_pipe::FullPipe;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use harness::process::{Process, http};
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
