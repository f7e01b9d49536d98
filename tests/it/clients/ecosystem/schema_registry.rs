//! Java's client uses `_schemas` as Confluent's Schema Registry does.
//!
//! The registry itself does not run here, because Maven Central does not have it.

use super::store::TestStore;
use super::worker::Worker;
use super::{run, until};
use harness::install;

#[test]
#[ignore = "needs Java"]
fn schemas_survive_compaction_and_a_kill_on_three_nodes() {
    run(scenario, 3);
}

fn scenario(members: usize) {
    let mut store = TestStore::start(members);
    write_and_expect(
        &store,
        "order=int refund=int order=long user=string refund",
        "{order=long, user=string}",
    );
    store.topic("_schemas").compact();
    store.kill_coordinator("schema-registry");
    write_and_expect(&store, "invoice=bytes", "{invoice=bytes, order=long, user=string}");
}

/// Starts the program, lets it write, and checks the schemas that it has read from the topic.
fn write_and_expect(store: &TestStore, writes: &str, schemas: &str) {
    let overrides = format!("kafkastore.bootstrap.servers={}\nwrites={writes}", store.bootstrap());
    let mut program = Worker::start(
        install::program("ecosystem/SchemaStore.java"),
        "Schema Registry",
        &overrides,
    );
    until("the program ends", || program.has_ended(), |ended| *ended);
    let log = program.log();
    assert_eq!(
        log.lines().find_map(|line| line.strip_prefix("schemas: ")),
        Some(schemas)
    );
}
