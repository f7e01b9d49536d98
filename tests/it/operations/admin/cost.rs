//! What the commands cost, counted in instructions.

use harness::paths;
use harness::process::Process;
use harness::wait::until;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::{ClientConfig, Offset};
use std::process::Command;
use std::time::Duration;

/// Runs the program under Valgrind. Returns its output and the number of its instructions.
fn counted(node: &Process, line: &str) -> (String, u64) {
    let counts = tempfile::NamedTempFile::new().unwrap();
    let output = Command::new("valgrind")
        .args(["--quiet", "--tool=cachegrind", "--cache-sim=no"])
        .arg(format!("--cachegrind-out-file={}", counts.path().display()))
        .arg(paths::broker())
        .args(format!("{line} --at 127.0.0.1:{}", node.http).split(' '))
        .output()
        .unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    let counts = std::fs::read_to_string(counts.path()).unwrap();
    let total = counts.lines().find_map(|line| line.strip_prefix("summary: ")).unwrap();
    (String::from_utf8(output.stdout).unwrap(), total.trim().parse().unwrap())
}

/// The instructions of `group describe` and `group list`, where each topic has a group of its own, and the one member
/// of the group `all` reads them all.
fn costs(topics: usize) -> [u64; 2] {
    let node = Process::start(&["--kafka-plain-names"]);
    let names = Vec::from_iter((0..topics).map(|number| format!("payments_of_the_region_{number:04}")));
    let declarations = String::from_iter(names.iter().map(|name| format!("DEFINE TOPIC {name}; ")));
    node.script(&format!("BEGIN; {declarations} COMMIT"));
    for name in &names {
        node.script(&format!("RESET NEW GROUP '{name}' ON {name} TO LATEST"));
    }
    let member: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", format!("127.0.0.1:{}", node.kafka))
        .set("group.id", "all")
        .create()
        .unwrap();
    member.subscribe(&["^payments.*"]).unwrap();
    until("the member has all topics", || {
        member.poll(Duration::from_millis(100));
        member.assignment().unwrap().count() == topics
    });
    let mut offsets = member.assignment().unwrap();
    offsets.set_all_offsets(Offset::Offset(0)).unwrap();
    member.commit(&offsets, CommitMode::Sync).unwrap();
    [("group describe all", "rdkafka at "), ("group list", " Empty ")].map(|(line, row)| {
        let (output, instructions) = counted(&node, line);
        assert_eq!(output.matches(row).count(), topics, "{line}: {output}");
        instructions
    })
}

#[test]
#[ignore = "needs Valgrind"]
fn the_cost_of_showing_groups_grows_no_faster_than_their_topics() {
    let [start, small, large] = [1, 101, 1001].map(costs);
    let growth = [0, 1].map(|command| (large[command] - start[command]) / (small[command] - start[command]));
    assert!(growth.iter().all(|times| *times < 13), "{start:?} {small:?} {large:?}");
}
