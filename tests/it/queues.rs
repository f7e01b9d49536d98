//! Queues. The differential suite covers the single requests of share groups, and the simulation covers faults.
//!
//! * [`messages`]: TessariQL's statements; [`permissions`]: which users may run them;
//! * [`workers`]: the rules that hold on all [`ports`];
//! * [`redis`]: the comparison with Redis, and a worker library;
//! * [`share`]: the share consumers of Java and librdkafka, and Kafka's tools.

mod messages;
mod permissions;
pub(crate) mod ports;
pub(crate) mod redis;
pub mod share;
mod workers;

use harness::process::Process;

/// A node with five messages in the topic `jobs`, and the empty topic `dead`.
fn node() -> Process {
    let node = Process::start(&["--kafka-plain-names", "--retention-check-seconds", "1"]);
    node.script("DEFINE TOPIC jobs; DEFINE TOPIC dead; INSERT INTO jobs (n) VALUES (1), (2), (3), (4), (5)");
    node
}

/// Reads `jobs` for the group `g`. Returns the position and the deliveries of each message.
fn take(node: &Process, clauses: &str) -> Vec<(u64, u64)> {
    let response = node.script(&format!("READ FROM jobs FOR CONSUMER 'g' {clauses}"));
    let field = |line: &str, name| line.split(name).nth(1)?.split(',').next()?.parse().ok();
    response
        .lines()
        .map(|line| field(line, "position: ").zip(field(line, "deliveries: ")).expect(line))
        .collect()
}
