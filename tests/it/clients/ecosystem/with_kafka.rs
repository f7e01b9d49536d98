//! MirrorMaker 2 between Apache Kafka and a store.

use super::store::TestStore;
use super::worker::{Worker, documented, java};
use super::{mirror_maker, run, until};
use harness::install;
use harness::program::try_piped;
use std::process::Command;

/// The settings of Kafka's sample file, without the addresses.
const SAMPLE: &str = "\
clusters=A,B
A->B.enabled=true
A->B.topics=.*
B->A.enabled=true
B->A.topics=.*
replication.factor=1
checkpoints.topic.replication.factor=1
heartbeats.topic.replication.factor=1
offset-syncs.topic.replication.factor=1
offset.storage.replication.factor=1
status.storage.replication.factor=1
config.storage.replication.factor=1
";

#[test]
#[ignore = "needs Java"]
fn kafkas_sample_file_mirrors_in_both_directions_on_three_nodes() {
    run(scenario, 3);
}

fn scenario(members: usize) {
    let (kafka, store) = (TestStore::apache_kafka(), TestStore::start(members));
    kafka.topic("orders.v1").produce([record("from Kafka")]);
    store.topic("orders.v1").produce([record("from the store")]);
    let (a, b) = (kafka.bootstrap(), store.bootstrap());
    let properties = format!("{SAMPLE}A.bootstrap.servers={a}\nB.bootstrap.servers={b}\nplugin.discovery=service_load");
    let _mirror = Worker::with_files("org.apache.kafka.connect.mirror.MirrorMaker", &[&properties]);
    store.topic("A.orders.v1").until_values(&["from Kafka"]);
    kafka.topic("B.orders.v1").until_values(&["from the store"]);
}

#[test]
#[ignore = "needs Java, kcat"]
fn a_move_from_kafka_keeps_committed_records_settings_and_group_offsets() {
    run(move_from_kafka, 1);
}

fn move_from_kafka(members: usize) {
    let (kafka, store) = (TestStore::apache_kafka(), TestStore::start(members));
    let (original, copy) = (kafka.topic("orders.v1"), store.topic("orders.v1"));
    original.create(1);
    original.set("max.message.bytes", "3000000");
    original.until_setting("max.message.bytes", "3000000");
    original.produce(["first", "second"].map(record));
    original.produce_aborted(&["aborted"; 5]);
    original.produce([record(&"large".repeat(400_000)), record("last")]);
    original.set("compression.type", "lz4");
    original.commit("billing", 1);
    let mirror = mirror_maker::start(&kafka, &store);
    copy.until_values(&["first", "second", "large", "last"]);
    copy.until_setting("compression.type", "lz4");
    until(
        "the group's offset is copied",
        || copy.committed("billing"),
        |offset| *offset == Some(1),
    );

    let commands = documented(mirror_maker::SECTION, "sh")
        .replace("kafka.example:9092", &kafka.bootstrap())
        .replace("store.example:9092", &store.bootstrap());
    let (comparison, reset) = commands.split_once("kafka-consumer-groups.sh").expect("two steps");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let compare = || try_piped(Command::new("sh").args(["-c", comparison]).current_dir(&folder), b"");
    assert_eq!(compare(), Ok(b"complete\n".to_vec()));

    drop(mirror);
    let tool = "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand";
    for group in ["billing", "never-copied"] {
        install::run(
            java()
                .arg(tool)
                .args(reset.replace("billing", group).split_whitespace()),
        );
        assert_eq!(copy.committed(group), Some(4), "{group}");
    }

    // The copy has ended early, although no group on the store has a lag.
    original.produce([record("left behind")]);
    assert!(compare().is_err());
    let missing = std::fs::read_to_string(folder.path().join("missing.txt")).expect("a file");
    assert_eq!(missing, "0 key left behind\n");
}

fn record(value: &str) -> (String, Option<String>) {
    ("key".to_owned(), Some(value.to_owned()))
}
