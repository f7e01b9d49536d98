//! Faults while a partition's file is written back to the disk.

use super::descriptors::set_limit;
use crate::support::requests::{batch, create, produce};
use harness::install::preload_library;
use harness::process::Process;
use harness::wire::Wire;

/// A node with the topic `t`, whose first write-back meets the fault that `write_back.c` derives from `error`.
fn node_with_fault(error: i32, checkpoint_seconds: &str) -> (Process, Wire) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let library = preload_library("tests/it/storage/write_back.c", dir.path());
    let script = format!(
        r#"WRITE_BACK_ERROR={error} LD_PRELOAD={} exec "$0" "$@""#,
        library.display()
    );
    let arguments = [
        "--kafka-database=shop.orders",
        "--extent-bytes=1048576",
        "--checkpoint-seconds",
        checkpoint_seconds,
    ];
    let node = Process::start_by(&script, &arguments);
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders;");
    let mut wire = Wire::connect(node.kafka);
    create(&mut wire, "t", 1, &[]);
    (node, wire)
}

#[test]
fn a_failed_write_back_stops_the_node_without_waiting_for_a_checkpoint() {
    let (mut node, mut wire) = node_with_fault(libc::EIO, "3600");
    produce(&mut wire, "t", &[(0, batch(40_000))]);
    assert!(!node.ended().success());
    node.until_logged("this node no longer writes");
}

#[test]
fn a_checkpoint_outlasts_a_shortage_of_descriptors() {
    let (mut node, mut wire) = node_with_fault(0, "1");
    produce(&mut wire, "t", &[(0, batch(1))]);
    node.until_logged("a checkpoint waits for a free file descriptor");
    set_limit(&node, 512);
    assert_eq!(produce(&mut wire, "t", &[(0, batch(1))])[0].error_code, 0);
    assert!(node.terminate().success());
}
