//! Clients live through `GIVE UP RANGE`: none stops, and none skips a record that is written afterwards.

use super::late::client::{self, TOPIC};
use super::lost_ranges::{advised_statement, define_scratch_topic, give_up_as_advised};
use crate::connect::{Broker, Connector, Reply, Run};
use crate::support::group_member::{Ledger, Member};
use crate::support::scripts::{assert_fails, assert_says};
use harness::cluster::Cluster;
use harness::process::Process;
use harness::wait::{TIMEOUT, until};
use harness::{install, paths};
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use rdkafka::{Message, Offset, TopicPartitionList};
use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::ops::Range;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Where a partition continues after its first gap.
pub(super) const FIRST: i64 = 100_000_000_000_000;

/// A store of three, the member that has the topic's only replica, and another member.
fn store() -> (Cluster, usize, usize) {
    let cluster = Cluster::form(3);
    let away = define_scratch_topic(&cluster, 3);
    cluster.anywhere(&[0], "ALTER STORE PAUSE MOVES");
    (cluster, away, (away + 1) % 3)
}

fn idempotent_producer(node: &Process) -> ThreadedProducer<DefaultProducerContext> {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", node.bootstrap());
    config.set("enable.idempotence", "true").create().unwrap()
}

fn send(producer: &ThreadedProducer<DefaultProducerContext>, numbers: Range<i64>) {
    for number in numbers.map(|number| number.to_string()) {
        let record = BaseRecord::to(TOPIC).key(&number).payload(&number);
        producer.send(record).unwrap();
    }
    producer.flush(2 * TIMEOUT).unwrap();
    assert_eq!(producer.client().fatal_error(), None);
}

/// A program that ends with the test.
struct Piped(Child);

impl Piped {
    fn start(command: &mut Command) -> Self {
        let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        Self(piped.stderr(Stdio::piped()).spawn().unwrap())
    }

    fn command(node: &Process, arguments: &[&str]) -> Self {
        let at = format!("127.0.0.1:{}", node.http);
        Self::start(
            Command::new(paths::broker())
                .args(arguments)
                .args(["--at", &at, "--timeout-seconds", "300"]),
        )
    }

    fn write(&mut self, line: &str) {
        writeln!(self.0.stdin.as_ref().unwrap(), "{line}").unwrap();
    }

    fn read(&mut self) -> String {
        let mut line = String::new();
        let mut output = BufReader::with_capacity(1, self.0.stdout.as_mut().unwrap());
        output.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    /// Ends its input. It must succeed.
    fn finish(mut self) -> String {
        drop(self.0.stdin.take());
        let errors = std::io::read_to_string(self.0.stderr.take().unwrap()).unwrap();
        assert!(self.0.wait().unwrap().success(), "{errors}");
        errors
    }
}

impl Drop for Piped {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn words(numbers: Range<i64>) -> String {
    Vec::from_iter(numbers.map(|number| number.to_string())).join(" ")
}

#[test]
#[ignore = "slow"]
fn kafka_clients_continue_and_skip_no_new_record() {
    let (mut cluster, away, other) = store();
    let node = &cluster.nodes[other];
    let producer = idempotent_producer(node);
    send(&producer, 0..100);

    let mut python = Command::new(install::python());
    python.arg(install::program("paused.py"));
    let mut paused = Piped::start(python.args([&node.bootstrap(), TOPIC, "100", "150"]));
    assert_eq!(paused.read(), words(0..100));
    let ledger = Ledger::new(&node.bootstrap(), TOPIC);
    let member = Member::start_batched(&ledger, 0, &[("group.id", "running")], 500);
    ledger.wait(100);
    client::commit(node, 40);

    // The connector waits at offset 0, and has finished all other records.
    let run = Run::judging(|event| Reply::Status(if event["data"]["value"] == 0 { 500 } else { 202 }));
    let broker = Broker::at(node);
    let file = format!("[source]\ntopics = ['{TOPIC}']\n[deliver]\nurl = '{}'", run.url);
    let mut connector = Connector::start(&broker, "stopped", &file);
    run.accepted(99);
    assert!(connector.terminate().success());

    cluster.nodes[away].kill();
    give_up_as_advised(&cluster, other);
    send(&producer, 100..250);

    paused.write("");
    assert_eq!(paused.read(), words(100..250));
    ledger.wait(250);
    member.stop();
    connector.restart();
    run.accepted(99 + 150);
    assert_eq!(connector.metric("tessari_connect_lost_records_total"), 0.0);

    let mut config = broker.client();
    config.set("group.id", client::GROUP).set("auto.offset.reset", "latest");
    let consumer: BaseConsumer = config.create().unwrap();
    let mut assigned = TopicPartitionList::new();
    assigned.add_partition_offset(TOPIC, 0, Offset::Stored).unwrap();
    consumer.assign(&assigned).unwrap();
    until("the stopped group gets the first new record", || {
        let message = consumer.poll(Duration::from_millis(100)).and_then(Result::ok);
        message.inspect(|first| assert_eq!(first.offset(), FIRST)).is_some()
    });
}

#[test]
#[ignore = "slow"]
fn commands_and_readers_continue_and_count_no_gap() {
    let (mut cluster, away, other) = store();
    let node = &cluster.nodes[other];
    let mut produce = Piped::command(node, &["produce", TOPIC]);
    let mut consume = Piped::command(node, &["consume", TOPIC, "--group", "export", "-n", "3"]);
    produce.write("old");
    assert_eq!(consume.read(), "old");
    node.script(&format!(
        "DEFINE GROUP 'workers' ON TOPIC {TOPIC} ACK DEADLINE 1h IN FLIGHT 9"
    ));
    let read = |reader: &str| format!("READ FROM {TOPIC} FOR CONSUMER '{reader}'");
    for reader in ["named", "workers"] {
        assert_says(node, &read(reader), "position: 1");
    }
    client::commit(node, 1);

    cluster.nodes[away].kill();
    give_up_as_advised(&cluster, other);
    let node = &cluster.nodes[other];
    let assert_counts = |count: i64| {
        let topic: Value = cluster.value(&[other], &format!("INFO FOR TOPIC {TOPIC}"));
        assert_eq!(topic["each"][0]["consumers"]["named"]["lag"], count, "{topic}");
        assert_eq!(topic["groups"][0]["waiting"], count, "{topic}");
        let groups: Value = cluster.value(&[other], "INFO FOR GROUPS");
        let mut listed = groups.as_array().unwrap().iter();
        let group = listed.find(|group| group["name"] == client::GROUP);
        assert_eq!(group.unwrap()["lag"], count, "{groups}");
    };
    let empty = cluster.anywhere(&[other], &format!("READ FROM {TOPIC} AFTER 1"));
    assert!(!empty.contains("lapsed") && !empty.contains("beyond"), "{empty}");
    assert_counts(0);

    for line in ["new", "newer"] {
        produce.write(line);
        assert_eq!(consume.read(), line);
    }
    produce.finish();
    assert!(!consume.finish().contains("deleted"));
    assert_counts(2);
    for script in [read("named"), read("workers"), format!("READ FROM {TOPIC} AFTER 1")] {
        let result = node.script(&script);
        assert_eq!(result.matches("position: ").count(), 2, "{result}");
        assert!(!result.contains("lapsed"), "{result}");
    }
    assert!(!node.script(&read("named")).contains("position: "));
    assert_says(node, &format!("TRIM TOPIC {TOPIC} TO LATEST"), "deleted: 2");
}

#[test]
#[ignore = "slow"]
fn nothing_moves_unless_a_range_is_given_up() {
    let (mut cluster, away, other) = store();
    send(&idempotent_producer(&cluster.nodes[other]), 0..100);
    client::commit(&cluster.nodes[other], 100);
    cluster.nodes[away].terminate();
    let give_up = advised_statement(&cluster, other);
    cluster.anywhere(&[other], &format!("BEGIN; {give_up}; CANCEL"));
    assert_eq!(client::committed(&cluster.nodes[other]), 100);

    let unknown = String::from_iter((1_000..301_000).map(|range| format!(", {range}")));
    assert_fails(&cluster.nodes[other], &(give_up + &unknown), "there is no range 1000");
    assert!(cluster.nodes[other].peak_memory_kib() < 500 << 10);

    cluster.nodes[away].restart();
    assert_eq!(client::committed(&cluster.nodes[other]), 100);
    let last = format!("READ FROM {TOPIC} AFTER 99");
    assert!(cluster.anywhere(&[other], &last).contains("position: 100"));
}
