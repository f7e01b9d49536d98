//! The port with TLS, and clients that connect without it.

use super::python::Python;
use super::wire::Wire;
use super::{declare, node};
use harness::certificates::{Certificates, Encrypted};
use harness::process::Process;
use harness::wait::until;
use serde_json::json;
use std::io::Write;

#[test]
#[ignore = "needs Python"]
fn tls_port_serves_redis_py_and_refuses_plain_clients() {
    let node = Process::start_tls(&["--kafka-database", "shop.orders", "--require-client-tls"]);
    declare(&node, None);
    let ca = node.certificates().path("ca.pem");
    let mut python = Python::start(&node, Some(&ca));
    assert_eq!(python.connect("a", json!({"protocol": 3})), json!({"ok": true}));
    // More than one TLS record in each direction.
    let large = "x".repeat(100_000);
    let id = python.ok("a", "xadd", json!(["t", {"a": large}]));
    assert_eq!(python.ok("a", "xrange", json!(["t"])), json!([[id, {"a": large}]]));
    let mut wire: Wire<Encrypted> = Wire {
        stream: node.certificates().connect(node.resp).expect("a handshake"),
    };
    assert_eq!(wire.ask(&["PING"]), "+PONG");
    let mut plain = Wire::connect(node.resp);
    plain.send(&["PING"]).expect("taken");
    assert!(plain.is_closed());
    until("a line in the log", || {
        node.log()
            .contains("RESP connection closed: a client without TLS on a port with TLS")
    });
    let metrics = node.get("/metrics").expect("metrics").1;
    assert!(
        metrics.contains("tessaridb_resp_connections_closed_total{reason=\"no_tls\"} 1"),
        "{metrics}"
    );
}

#[test]
fn tls_and_http_clients_on_a_plain_port_are_recognised_and_closed() {
    let node = node();
    assert!(Certificates::make().connect(node.resp).is_none());
    until("a line in the log", || {
        node.log().contains("a TLS client on a port without TLS")
    });
    let mut http = Wire::connect(node.resp);
    http.stream
        .write_all(b"POST / HTTP/1.1\r\nHost: h\r\n\r\nXADD t * a 1\r\n")
        .expect("taken");
    let response = http.next().expect("a response");
    assert_eq!(response, "-ERR Protocol error: an HTTP client on the RESP port");
    assert!(http.is_closed());
    assert_eq!(Wire::connect(node.resp).ask(&["XLEN", "t"]), ":0");
    until("both are counted", || {
        let metrics = node.get("/metrics").expect("metrics").1;
        metrics.contains("tessaridb_resp_connections_closed_total{reason=\"frame\"} 2")
    });
}
