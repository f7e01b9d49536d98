//! Nodes on real ext4 and XFS, each with a journal and a loop device of its own.

mod device_requests;
mod extent_files;
mod load;
mod nearly_full;
mod power_cuts;
mod volume;

use crate::support::requests::{batch, produce_one};
use harness::process::Process;
use harness::wire::Wire;
use volume::Volume;

/// Starts a new node on a volume. Its default database is `shop.orders`.
fn start_on(volume: &Volume, arguments: &[&str]) -> Process {
    let mut node = Process::stopped(&[&["--kafka-database=shop.orders"], arguments].concat());
    volume.assign_to(&node);
    node.restart();
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders;");
    node
}

/// Stops a node once a checkpoint covers its records, so that its next start does not replay them. Appends a few small
/// records to `topic`, because an idle node takes no checkpoint.
fn stop_after_checkpoint(node: &mut Process, topic: &str) {
    node.until_checkpoint(|| assert_eq!(produce_one(&mut Wire::connect(node.kafka), topic, batch(1)).0, 0));
    assert!(node.terminate().success());
}
