//! A load balancer is the only address of three members. The members are stopped and killed in turn while clients in
//! three languages produce and consume.
//!
//! It needs an otherwise idle machine: `tests/with-tools --alone cluster::balancer`. With
//! `TESSARIDB_BALANCED_SECONDS=300` it takes 5 minutes.
//!
//! * [`haproxy`]: Debian's haproxy, with deploy/haproxy/haproxy.cfg;
//! * [`client`]: the clients; [`watch`]: waits for their progress;
//! * [`history`]: their reports, and the check.

pub(crate) mod client;
pub(crate) mod haproxy;
mod history;
pub(crate) mod watch;

use crate::support::requests;
use haproxy::{Balancer, MemberPorts};
use harness::certificates::Certificates;
use harness::daemon::free_port;
use harness::http::http;
use harness::paths;
use harness::process::Process;
use harness::wait::eventually;
use harness::wire::Wire;
use rand::RngExt;
use record::BatchHeader;
use std::fmt::Write;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use watch::Watch;

pub(crate) const PARTITIONS: i32 = 6;
pub(crate) const TOPIC: &str = "shop.orders.balanced";
const CLIENTS: [&str; 3] = ["python", "java", "rust"];

/// For how long members are stopped and killed.
fn length() -> Duration {
    let seconds = std::env::var("TESSARIDB_BALANCED_SECONDS");
    Duration::from_secs(seconds.ok().and_then(|n| n.parse().ok()).unwrap_or(25))
}

/// Three members of a store that advertise only the balancer's address to clients.
pub(crate) struct Members {
    pub(crate) nodes: Vec<Process>,
    _certificates: Certificates,
}

impl Members {
    pub(crate) fn form(advertised: u16) -> Self {
        let certificates = Certificates::make();
        let [credential, key, ca] = ["node.pem", "node.key", "ca.pem"].map(|name| certificates.path(name));
        let peers: Vec<u16> = (0..3).map(|_| free_port()).collect();
        let nodes: Vec<Process> = peers
            .iter()
            .map(|peer| {
                let address = format!("127.0.0.1:{peer}");
                let advertised = format!("127.0.0.1:{advertised}");
                Process::start(&[
                    "--kafka-advertise",
                    &advertised,
                    "--proxy-protocol-from",
                    haproxy::SOURCE,
                    "--lease-ms=1200",
                    "--cluster-address",
                    &address,
                    "--cluster-members",
                    &address,
                    "--cluster-credential",
                    &credential,
                    "--cluster-key",
                    &key,
                    "--cluster-authority",
                    &ca,
                ])
            })
            .collect();
        let rows = peers
            .iter()
            .enumerate()
            .map(|(n, peer)| format!("m{n}=127.0.0.1:{peer}"));
        let out = Command::new(paths::broker())
            .args(["form", "--at"])
            .arg(format!("127.0.0.1:{}", nodes[0].http))
            .args(rows)
            .output()
            .expect("tessaridb runs");
        assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
        Self {
            nodes,
            _certificates: certificates,
        }
    }

    pub(crate) fn behind(&self) -> [MemberPorts; 3] {
        std::array::from_fn(|n| MemberPorts {
            kafka: self.nodes[n].kafka,
            http: self.nodes[n].http,
        })
    }
}

pub(crate) fn all_vote(nodes: &[Process]) -> bool {
    nodes
        .iter()
        .all(|node| node.node_info().is_some_and(|info| info.voting() == 3))
}

#[test]
#[ignore = "needs Python, Java, apt; alone"]
fn clients_of_three_languages_behind_one_address_lose_nothing_while_members_come_and_go() {
    let command = haproxy::command();
    let address = free_port();
    let mut members = Members::form(address);
    let balancer = Balancer::start(command, members.behind(), address);
    declare(balancer.http);

    let mut watch = Watch::start(&format!("127.0.0.1:{address}"), &CLIENTS, 0);

    let mut random = rand::rng();
    let start = Instant::now();
    let length = length();
    let mut rounds = 0;
    while start.elapsed() < length || rounds < 2 {
        let number = random.random_range(0..members.nodes.len());
        let node = &mut members.nodes[number];
        let how = ["SIGTERM", "kill -9"][rounds % 2];
        match rounds % 2 {
            0 => {
                let status = node.terminate();
                assert!(status.success(), "{status:?}: {}", node.log());
            }
            _ => node.kill(),
        }
        // Sometimes another member takes over before this one returns, sometimes not.
        std::thread::sleep(Duration::from_millis(random.random_range(0..3000)));
        node.restart();
        let what = format!("round {rounds}, {how} of member {number}");
        watch.until(&format!("{what}: all vote again"), |_| all_vote(&members.nodes));
        watch.goes_on(&what);
        println!("{what}: all goes on, {} s since the start", start.elapsed().as_secs());
        rounds += 1;
    }

    println!(
        "{rounds} rounds in {} s; {}",
        start.elapsed().as_secs(),
        watch.longest_waits()
    );
    let verdict = watch.finish();
    if verdict.is_err() {
        let batches = Path::new(env!("CARGO_TARGET_TMPDIR")).join("balanced-batches.txt");
        std::fs::write(&batches, batches_of(members.nodes[0].kafka)).expect("written");
        println!("the report of all batches is in {}", batches.display());
    }
    assert_eq!(verdict, Ok(()));
}

/// For each batch: partition, offset, count, and the producer's id, epoch and sequence.
fn batches_of(port: u16) -> String {
    let mut wire = Wire::connect(port);
    let mut out = String::new();
    for partition in 0..PARTITIONS {
        let mut next = 0;
        loop {
            let response = requests::fetch_from(&mut wire, TOPIC, partition, next);
            let mut records = &response.records.unwrap_or_default()[..];
            if response.error_code != 0 || records.is_empty() {
                break;
            }
            while let Ok(header) = BatchHeader::parse(records) {
                next = (header.base_offset + i64::from(header.last_offset_delta) + 1).0;
                let _ = writeln!(
                    out,
                    "{partition} {} +{} producer {} epoch {} sequence {}",
                    header.base_offset,
                    header.last_offset_delta + 1,
                    header.producer_id,
                    header.producer_epoch,
                    header.base_sequence
                );
                records = &records[header.batch_len() as usize..];
            }
        }
    }
    out
}

/// Declares the topic through the balancer. Retries while a leader changes.
pub(crate) fn declare(port: u16) {
    let script = format!(
        "DEFINE NAMESPACE IF NOT EXISTS shop; USE NAMESPACE shop; DEFINE DATABASE IF NOT EXISTS orders; \
         USE DATABASE orders; DEFINE TOPIC IF NOT EXISTS balanced PARTITIONS {PARTITIONS} BY id;"
    );
    let request = format!(
        "POST /script HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{script}",
        script.len()
    );
    eventually("the script succeeds", || {
        match http(port, &request).expect("a response") {
            (200, _) => Ok(()),
            (_, response) if response.contains("\"retry\"") || response.contains("\"unknown\"") => Err(response),
            (status, response) => panic!("{status} {response}"),
        }
    });
}
