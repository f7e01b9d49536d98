//! `tessaridb connect move` from Apache Kafka. The cases are in tests/move, and those of one test share a Kafka.

use crate::clients::ecosystem::worker::java;
use harness::cluster::alone;
use harness::{install, paths};
use std::path::Path;
use std::process::Command;

/// Runs a module or a class of tests/move. `MOVE_CASE` selects the cases that have this text in their names.
fn run(cases: &str) {
    run_with(cases, &[]);
}

/// Like [`run`], with more environment variables.
fn run_with(cases: &str, variables: &[(&str, &Path)]) {
    let kafka = differential::kafka::jars().expect("Kafka's jars");
    let mut command = Command::new(install::python());
    command
        .args(["-B", "-m", "unittest", "--verbose", cases])
        .current_dir(paths::root().join("tests/move"))
        .envs(variables.iter().copied())
        .env("TESSARIDB", paths::broker())
        .env("KAFKA_JARS", kafka.join("*"))
        .env("TOOL_JARS", java().get_args().last().expect("a class path"));
    for version in ["2_8", "3_9"] {
        let pom = format!("../move/kafka-{}/pom.xml", version.replace('_', "."));
        let java = install::java_with("kafka", &pom);
        let jars = java.get_args().last().expect("a class path");
        command.env(format!("KAFKA_{version}_JARS"), jars);
    }
    if let Ok(name) = std::env::var("MOVE_CASE") {
        command.args(["-k", &name]);
    }
    let _alone = alone();
    install::run(&mut command);
}

#[test]
#[ignore = "needs Python, Java"]
fn topics_migrate_as_the_page_says() {
    run("test_page");
}

#[test]
#[ignore = "needs Python, Java"]
fn records_offsets_and_settings_arrive_unchanged() {
    run("test_records");
}

#[test]
#[ignore = "needs Python, Java"]
fn round_trips_do_not_grow_with_topics_or_groups() {
    run("test_distance");
}

#[test]
#[ignore = "needs Python, Java"]
fn the_copy_follows_what_changes_in_kafka() {
    run("test_rounds");
}

#[test]
#[ignore = "needs Python, Java"]
fn finish_and_verify_find_clients_and_differences() {
    run("test_cut_over");
}

#[test]
#[ignore = "needs Python, Java"]
fn users_get_only_the_permissions_that_kafka_gave() {
    run("test_rights");
}

#[test]
#[ignore = "needs Python, Java, user namespaces"]
fn operator_errors_and_a_full_disk_do_no_harm() {
    run("test_operator");
}

#[test]
#[ignore = "needs Python, Java"]
fn a_dead_broker_of_kafka_costs_no_record_and_no_group() {
    run("test_brokers");
}

#[test]
#[ignore = "needs Python, Java, Go, Node.js, kcat"]
fn every_client_reads_the_copy_as_it_read_kafka() {
    let readers = paths::root().join("tests/move/readers");
    let python = install::environment("readers", &readers.join("requirements.txt"));
    let modules = install::npm_package("kafkajs@2.2.4").join("node_modules");
    let go_readers = paths::cache().join("go-readers");
    let build = ["build", "-buildvcs=false", "-gcflags=all=-N -l", "-o"];
    install::run(Command::new("go").args(build).arg(&go_readers).current_dir(&readers));
    let variables = [
        ("READER_PYTHON", &*python),
        ("NODE_PATH", &*modules),
        ("GO_READERS", &*go_readers),
    ];
    // One process for each class, so that only one Kafka runs at a time.
    for major in [2, 3, 4] {
        run_with(&format!("test_clients.FromKafka{major}"), &variables);
    }
}

#[test]
#[ignore = "needs Python, Java"]
fn live_applications_migrate_in_two_waves() {
    run("test_waves.Waves");
}

#[test]
#[ignore = "needs Python, Java"]
fn a_migration_survives_kills_of_the_migrator_and_of_members() {
    run("test_waves.WavesWithKills");
}

#[test]
#[ignore = "needs Python, Java"]
fn a_whole_cluster_migrates_from_kafka_2_8() {
    run("test_versions.Kafka28.test_a_whole_cluster_migrates");
}

#[test]
#[ignore = "needs Python, Java"]
fn settings_of_each_version_of_kafka_are_translated() {
    run("test_versions");
}

#[test]
#[ignore = "needs Python, Java"]
fn the_connector_works_on_older_versions_of_kafka() {
    run("test_connector");
}
