//! Health warns before a disk is full: by its used percentage, and by the time that is left.

use super::full_disk::on_a_disk;
use harness::process::Process;
use harness::wait::until;
use std::fs::File;
use std::io::Write;
use std::time::Instant;

/// Creates an empty file on the node's disk.
fn ballast(node: &Process) -> File {
    File::create(format!("/proc/{}/root{}/ballast", node.pid(), node.data().display())).expect("the node's disk")
}

fn grow_to(mut file: &File, bytes: u64) {
    let missing = bytes.saturating_sub(file.metadata().expect("a size").len());
    file.write_all(&vec![0; missing as usize]).expect("space");
}

fn warns(node: &Process, text: &str) -> bool {
    node.script("INFO FOR HEALTH").contains(text)
}

#[test]
#[ignore = "needs user namespaces"]
fn health_warns_from_a_percentage_of_the_disk() {
    let node = Process::start_by(&on_a_disk(600), &["--disk-warning-percent", "30"]);
    assert!(!warns(&node, "% of its disk"));
    let file = ballast(&node);
    grow_to(&file, node.metric("tessaridb_disk_free_bytes") - (400 << 20));
    until("health warns", || warns(&node, "% of its disk"));
    assert_eq!(node.metric("tessaridb_disk_almost_full"), 1);
    file.set_len(0).expect("a truncation");
    until("the warning ends", || !warns(&node, "% of its disk"));
}

#[test]
#[ignore = "needs user namespaces"]
fn health_warns_while_the_disk_keeps_filling() {
    const BYTES_PER_MS: u64 = 15_000;
    let node = Process::start_by(&on_a_disk(700), &["--disk-warning-seconds", "30"]);
    let file = ballast(&node);
    let begun = Instant::now();
    until("health and the metric warn", || {
        grow_to(&file, begun.elapsed().as_millis() as u64 * BYTES_PER_MS);
        warns(&node, "will be full in about 1m") && node.metric("tessaridb_disk_fills_soon") == 1
    });
    until("the warning ends with the growth", || !warns(&node, "will be full"));
}
