//! More clients are in their handshake than `--max-unauthenticated` allows.

use super::sasl::{authenticate, handshake, token};
use crate::resp::wire::Wire as RespWire;
use harness::process::Process;
use harness::wait::{TIMEOUT, until};
use harness::wire::Wire;
use std::io::{Read, Write};
use std::net::TcpStream;

const CLIENTS: usize = 30;
const PASSWORD: &str = "correct horse";
/// With this timeout, no client counts as stalled, however busy the host is.
const PATIENT: [&str; 4] = ["--max-unauthenticated", "10", "--authentication-seconds", "600"];

fn connect_all(port: u16) -> [TcpStream; CLIENTS] {
    std::array::from_fn(|_| {
        let stream = TcpStream::connect(("127.0.0.1", port)).expect("the node listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        stream
    })
}

fn evicted(node: &Process, port: &str) -> u64 {
    let series = format!("tessaridb_{port}_connections_closed_total{{reason=\"unauthenticated\"}}");
    node.try_metric(&series).unwrap_or(0)
}

#[test]
fn clients_that_authenticate_at_once_do_not_evict_each_other() {
    let node = Process::start(&PATIENT);
    node.script(&format!("DEFINE USER owner ROLE owner PASSWORD '{PASSWORD}'"));
    let mut clients = Vec::from_iter((0..CLIENTS).map(|_| (Wire::connect(node.kafka), RespWire::connect(node.resp))));
    for (kafka, resp) in &mut clients {
        assert_eq!(handshake(kafka, 1, "PLAIN").0, 0);
        resp.ask(&["PING"]);
    }
    for (kafka, resp) in &mut clients {
        assert_eq!(authenticate(kafka, 1, token("", "owner", PASSWORD)).error_code, 0);
        assert!(resp.ask(&["AUTH", "owner", PASSWORD]).ends_with("OK"));
    }
}

#[test]
fn tls_handshakes_do_not_evict_each_other() {
    let node = Process::start_tls(&PATIENT);
    for (name, port) in [("kafka", node.kafka), ("resp", node.resp), ("http", node.http)] {
        let _earlier = connect_all(port);
        assert!(node.certificates().connect(port).is_some());
        assert_eq!(evicted(&node, name), 0, "{name}");
    }
}

#[test]
#[ignore = "slow"]
fn handshakes_that_trickle_are_evicted_and_keep_no_client_out() {
    let node = Process::start_tls(&["--max-unauthenticated", "10", "--authentication-seconds", "20"]);
    let ports = [node.kafka, node.resp, node.http];
    let mut attackers = ports.map(connect_all);
    for attacker in attackers.iter_mut().flatten() {
        // The header of a TLS record with 16 KiB.
        let _ = attacker.write_all(&[22, 3, 1, 0x40, 0]);
    }
    assert!(ports.iter().all(|port| node.certificates().connect(*port).is_some()));
    for name in ["kafka", "resp", "http"] {
        until("the attackers above the limit are evicted", || {
            for attacker in attackers.iter_mut().flatten() {
                let _ = attacker.write_all(&[0]);
            }
            evicted(&node, name) >= CLIENTS as u64 - 10
        });
    }
    for [oldest, ..] in &mut attackers {
        let end = oldest.read(&mut [0]).map_err(|error| error.kind());
        assert!(
            matches!(end, Ok(0) | Err(std::io::ErrorKind::ConnectionReset)),
            "{end:?}"
        );
    }
}
