//! The sessions of the HTTP port on a cluster.

use harness::cluster::Cluster;
use harness::http::http;
use harness::process::Process;
use harness::wait::until;
use serde_json::Value;

/// `root:password` in base64.
const BASIC: &str = "Basic cm9vdDpwYXNzd29yZA==";

fn send(node: &Process, request: &str, authorization: &str) -> (u16, String) {
    let head = "HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: 0";
    let request = format!("{request} {head}\r\nAuthorization: {authorization}\r\n\r\n");
    http(node.http, &request).expect("a response")
}

fn open_session(node: &Process) -> String {
    let opened: Value = serde_json::from_str(&send(node, "POST /session", BASIC).1).expect("JSON");
    format!("Bearer {}", opened["token"].as_str().expect("a token"))
}

#[test]
fn a_session_is_valid_at_every_member_until_it_ends() {
    let mut cluster = Cluster::form(3);
    cluster.nodes[0].script("DEFINE USER root ROLE owner PASSWORD 'password'");
    let status = |node: &Process, token: &str| send(node, "POST /script", token).0;
    let statuses = |token: &str| Vec::from_iter(cluster.nodes.iter().map(|node| status(node, token)));
    until("all members know the user", || statuses("Bearer unknown") == [401; 3]);

    let token = open_session(&cluster.nodes[0]);
    assert_eq!(statuses(&token), [200; 3]);
    let (_, issuer) = token.split_once('.').expect("a broker id");
    assert_eq!(statuses(&format!("Bearer {}.{issuer}", "A".repeat(43))), [401; 3]);
    assert_eq!(send(&cluster.nodes[1], "DELETE /session", &token).0, 200);
    assert_eq!(statuses(&token), [401; 3]);

    let token = open_session(&cluster.nodes[2]);
    cluster.nodes[2].kill();
    until("the client must authenticate again", || {
        status(&cluster.nodes[0], &token) == 401
    });
    assert_eq!(send(&cluster.nodes[0], "DELETE /session", &token).0, 503);
}
