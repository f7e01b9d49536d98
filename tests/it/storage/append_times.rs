//! Append times that an index has lost are repaired or stay unknown. Retention deletes by them.

use bytes::Buf;
use harness::cluster::Cluster;
use harness::process::Process;
use harness::wait::until;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The scrubber never begins, so compaction meets the damage first.
const ARGUMENTS: [&str; 3] = [
    "--checkpoint-seconds=1",
    "--retention-check-seconds=1",
    "--scrub-pause-seconds=100000",
];

/// The sizes and the value of docs/internals/formats.md.
const HEADER_LEN: usize = 64;
const ENTRY_LEN: usize = 40;
const UNKNOWN: i64 = i64::MAX;

/// The index of a complete segment whose name contains `part`.
fn index(node: &Process, part: &str) -> Option<PathBuf> {
    let files = std::fs::read_dir(node.data().join("topics")).expect("a directory");
    let mut paths = files.flatten().map(|file| file.path());
    let segment = paths.find(|path| {
        path.to_str()
            .is_some_and(|path| path.contains(part) && path.ends_with(".log"))
    })?;
    Some(segment.with_extension("index"))
}

/// The append times in that index, by offset. Empty if there is none.
fn times(node: &Process, part: &str) -> BTreeMap<i64, i64> {
    let bytes = index(node, part).and_then(|path| std::fs::read(path).ok());
    let bytes = bytes.unwrap_or_default();
    let (entries, _) = bytes.get(HEADER_LEN..).unwrap_or_default().as_chunks::<ENTRY_LEN>();
    let times = entries
        .iter()
        .map(|entry| ((&entry[..]).get_i64(), (&entry[16..]).get_i64()));
    times.collect()
}

/// Cuts a closed segment's index after its first entry on the last member, and compacts the segment. Returns the append
/// time of its last record before and after.
fn compact_with_a_cut_index(mut cluster: Cluster) -> (i64, i64) {
    const APPENDED: &str = "-00000000000000000000.";
    const REWRITTEN: &str = "-00000000000000000000-";
    let member = cluster.nodes.len() - 1;
    let define = "DEFINE NAMESPACE IF NOT EXISTS shop; USE NAMESPACE shop; DEFINE DATABASE IF NOT EXISTS orders; \
                  USE DATABASE orders; DEFINE TOPIC IF NOT EXISTS t PARTITIONS 1 BY id COMPACT DIRTY RATIO 0 \
                  MIN LAG 1h";
    cluster.anywhere(&[0], define);
    let mut id = 0;
    let mut write = |cluster: &Cluster| {
        id += 1;
        cluster.anywhere(&[0], &format!("CREATE shop.orders.t = {{ id: {id} }}"));
    };
    until("the index has several append times", || {
        write(&cluster);
        times(&cluster.nodes[member], APPENDED).len() > 2
    });
    cluster.anywhere(&[0], "ALTER TOPIC shop.orders.t SEGMENT 100ms");
    until("a second segment follows", || {
        write(&cluster);
        let node = &cluster.nodes[member];
        let closing = times(node, APPENDED).pop_last();
        closing.is_some_and(|(end, _)| !times(node, &format!("-{end:020}.")).is_empty())
    });
    // A replay of the Raft log would bring the lost times back.
    cluster.nodes[member].until_checkpoint(|| write(&cluster));

    let node = &mut cluster.nodes[member];
    assert!(node.terminate().success());
    let (end, before) = times(node, APPENDED).pop_last().expect("a closing entry");
    let path = index(node, APPENDED).expect("an index");
    let file = std::fs::File::options().write(true).open(path).expect("an index");
    file.set_len((HEADER_LEN + ENTRY_LEN) as u64).expect("a cut");
    node.restart();

    cluster.anywhere(&[0], "ALTER TOPIC shop.orders.t MIN LAG NONE");
    let mut after = BTreeMap::new();
    until("the segment is rewritten", || {
        after = times(&cluster.nodes[member], REWRITTEN);
        !after.is_empty()
    });
    (before, *after.range(..end).next_back().expect("an entry").1)
}

#[test]
#[ignore = "slow"]
fn compaction_keeps_the_lost_append_times_of_a_sole_replica_unknown() {
    let (_, after) = compact_with_a_cut_index(Cluster::start_with_arguments(1, &ARGUMENTS));
    assert_eq!(after, UNKNOWN);
}

#[test]
#[ignore = "slow"]
fn a_cut_index_is_repaired_before_it_is_compacted() {
    let (before, after) = compact_with_a_cut_index(Cluster::form_with_arguments(3, &ARGUMENTS));
    assert_eq!(after, before);
}
