//! MirrorMaker 2 between Apache Kafka and a store.

use super::run;
use super::store::TestStore;
use super::worker::Worker;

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
    let kafka = TestStore::apache_kafka();
    let store = TestStore::start(members);
    kafka.topic("orders.v1").produce([record("from Kafka")]);
    store.topic("orders.v1").produce([record("from the store")]);
    let a = kafka.bootstrap();
    let b = store.bootstrap();
    let properties = format!("{SAMPLE}A.bootstrap.servers={a}\nB.bootstrap.servers={b}\nplugin.discovery=service_load");
    let _mirror = Worker::with_files("org.apache.kafka.connect.mirror.MirrorMaker", &[&properties]);
    store.topic("A.orders.v1").until_values(&["from Kafka"]);
    kafka.topic("B.orders.v1").until_values(&["from the store"]);
}

fn record(value: &str) -> (String, Option<String>) {
    ("key".to_owned(), Some(value.to_owned()))
}
