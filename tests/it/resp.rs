//! The RESP port: unmodified redis-py with both versions of the protocol, users, TLS, kill -9, and interaction with the
//! other ports.
//!
//! * [`streams`]: appends and reads; [`users`]: permissions; [`tls`]: the port with TLS;
//! * [`fields`]: the fields of entries and replies; [`ids`]: ids as times; [`libraries`]: FastStream and Watermill;
//! * [`greedy`]: clients that request too much, or read too little; [`ending`]: shutdown and kill -9;
//! * [`python`] and [`wire`]: the clients.

mod ending;
mod fields;
mod greedy;
mod ids;
mod libraries;
pub(crate) mod python;
mod streams;
mod tls;
mod users;
pub(crate) mod wire;

use harness::process::Process;

/// Declares the database `shop.orders` with the topics `t` (one partition) and `wide` (three partitions, by
/// `customer`).
fn declare(process: &Process, user: Option<(&str, &str)>) {
    let script = "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders;
                  DEFINE TOPIC t; DEFINE TOPIC wide PARTITIONS 3 BY customer;";
    let (status, body) = process.try_script_as(user, script);
    assert_eq!(status, 200, "{body}");
}

fn node() -> Process {
    let process = Process::start(&["--kafka-database", "shop.orders"]);
    declare(&process, None);
    process
}

/// A node on which XADD creates its stream.
fn creating_node() -> Process {
    Process::start(&["--kafka-plain-names", "--kafka-auto-create"])
}
