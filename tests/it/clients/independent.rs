//! Smaller clients that implement the protocol themselves. Each produces records, reads them back and prints them.

use harness::install;
use harness::process::Process;
use harness::program::piped;
use std::process::Command;

const RECORDS: usize = 20;

/// Runs a program that takes a bootstrap address, a topic and a number of records.
fn reads_what_it_wrote(program: &mut Command) {
    let node = Process::with_database();
    node.script("USE NAMESPACE shop DATABASE orders; DEFINE TOPIC t");
    program.args([&node.bootstrap(), "shop.orders.t", &RECORDS.to_string()]);
    let printed = String::from_utf8(piped(program, b"")).expect("UTF-8");
    // The other lines are the client's log.
    let read: Vec<_> = printed
        .lines()
        .filter(|line| line.starts_with(char::is_numeric))
        .collect();
    let expected = (0..RECORDS).map(|n| format!("{n} k{n} {}", format!("v{n}").repeat(20)));
    assert_eq!(read, expected.collect::<Vec<_>>(), "{printed}");
}

fn javascript(client: &str, package: &str) -> Command {
    let mut command = Command::new("node");
    command
        .current_dir(install::npm_package(package))
        .arg(install::program("node.mjs"))
        .arg(client);
    command
}

#[test]
#[ignore = "needs Node.js"]
fn platformatic_reads_in_a_group_what_it_wrote() {
    reads_what_it_wrote(&mut javascript("platformatic", "@platformatic/kafka@2.20.0"));
}

#[test]
#[ignore = "needs Node.js"]
fn kafka_ts_reads_in_a_group_what_it_wrote() {
    reads_what_it_wrote(&mut javascript("kafka-ts", "kafka-ts@1.5.0"));
}

#[test]
#[ignore = "slow"]
fn rskafka_reads_what_it_wrote() {
    let mut command = Command::new(env!("CARGO"));
    command
        .args(["run", "--quiet", "--locked", "--manifest-path"])
        .arg(install::program("rskafka/Cargo.toml"))
        .arg("--target-dir")
        .arg(harness::paths::cache().join("rskafka"))
        .arg("--");
    reads_what_it_wrote(&mut command);
}
