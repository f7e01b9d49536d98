//! Snapshots whose senders have lost an index.

use super::*;
use partition_log::{Offset, UNKNOWN_TIME};
use storage::fs::FileSystem;

/// Regression: one damaged index made every replica that fetched from that member lose the append times.
#[test]
fn a_new_replica_gets_the_append_times_if_any_sender_has_them() {
    let id = partition(1, 0);
    let [damaged, mut intact] = [node(), node()].map(|mut node| {
        node.append(1, vec![(id, batch(None, 1)); 100]);
        node.checkpoint(b"marker").unwrap();
        node.crash()
    });
    let index = format!("/data/partitions/{id}-{:020}.index", 0);
    damaged.files.remove(Path::new(&index)).unwrap();
    let snapshot = intact.machine.snapshot().unwrap();
    let first_time = |senders: &[&Node]| {
        let fetcher = LocalFetcher::new(senders);
        let mut replica = node();
        replica
            .machine
            .install(snapshot.clone(), b"marker".to_vec(), fetcher)
            .unwrap()()
        .unwrap();
        replica.logs.partition(id).append_ms(Offset(0))
    };
    assert_eq!(first_time(&[&damaged]), Some(UNKNOWN_TIME));
    assert_eq!(first_time(&[&damaged, &intact]), Some(5));
}
