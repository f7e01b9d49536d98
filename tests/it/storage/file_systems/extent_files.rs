//! A node with very many files of extents. The files are sparse, and no segment refers to them. But their lists are
//! valid, and name an offset that a partition still has. docs/internals/formats.md shows the layout.
//!
//! This prints the figures for 4 TB:
//!
//! ```text
//! TESSARIDB_EXTENT_FILES=250000 RUST_TEST_NOCAPTURE=1 tests/with-tools extent_files
//! ```

use super::volume::{FILE_SYSTEMS, FileSystem, Volume};
use super::{start_on, stop_after_checkpoint};
use crate::storage::damage::store::files;
use crate::support::requests::{batches, create, fetch_one, large, memory_kib, produce_one, records, until_led};
use crate::support::setting;
use bytes::BufMut;
use crc_fast::CrcAlgorithm;
use harness::wait::{TIMEOUT, eventually, poll};
use harness::wire::Wire;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Instant;

const EXTENT_BYTES: u32 = 1 << 20;
const EXTENTS_PER_FILE: u32 = 16;
const ROW_BYTES: usize = 32;
/// The node's own write-ahead log stays below this sequence number.
const FIRST_SEQ: u64 = 1000;

/// A topic's id and a partition's index, as a row of a list begins.
type Partition = [u8; 12];
const DROPPED: Partition = [0x7f; 12];

/// Creates a file whose first `extents` extents belong to offset 0 of a partition, and its list. Returns the file.
fn fabricate(dir: &Path, seq: u64, partition: Partition, extents: u32) -> PathBuf {
    let mut list = b"TSDB-EXT".to_vec();
    list.resize(ROW_BYTES, 0);
    let mut sum = 0_u32;
    for number in 0..extents {
        let mut row = partition.to_vec();
        row.put_i64_le(0);
        row.put_u32_le(number * EXTENT_BYTES);
        row.put_u32_le(EXTENT_BYTES);
        let covered = [&seq.to_le_bytes()[..], &number.to_le_bytes()[..], &row[..]].concat();
        let checksum = crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, &covered) as u32;
        list.extend_from_slice(&row);
        list.put_u32_le(checksum);
        sum = sum.wrapping_add(checksum);
    }
    fs::write(dir.join(format!("{seq:012}.list")), list).expect("a list");
    let path = dir.join(format!("{seq:012}-{extents}-{sum:08x}.data"));
    let file = File::create(&path).expect("a file");
    file.set_len(u64::from(EXTENTS_PER_FILE * EXTENT_BYTES))
        .expect("a sparse file");
    path
}

/// The partitions of the extents that the node has written, sorted. Topic ids rise with each new topic.
fn listed_partitions(dir: &Path) -> Vec<Partition> {
    let mut partitions = Vec::new();
    for path in files(dir, ".list") {
        let list = fs::read(path).expect("a list");
        for row in list.as_chunks::<ROW_BYTES>().0.iter().skip(1) {
            partitions.push(*row.first_chunk().expect("a row"));
        }
    }
    partitions.sort_unstable();
    partitions
}

#[track_caller]
fn until_deleted(path: &Path) {
    let deleted = poll(20 * TIMEOUT, || if path.exists() { Err(path) } else { Ok(()) });
    deleted.expect("the file is deleted");
}

fn start_with_files(file_system: FileSystem, count: u64) {
    let volume = Volume::new(file_system);
    let mut node = start_on(&volume, &["--checkpoint-seconds=1", "--retention-check-seconds=1"]);
    let mut wire = Wire::connect(node.kafka);
    let batch = large(900_000);
    for topic in ["kept", "relocated"] {
        create(&mut wire, topic, 1, &[]);
        assert_eq!(produce_one(&mut wire, topic, batch.clone()), (0, 0));
    }
    let dir = node.data().join("wal/extents");
    let [kept, relocated]: [Partition; 2] =
        eventually("both extents are listed", || listed_partitions(&dir).try_into());
    let memory_before = memory_kib(&node);
    stop_after_checkpoint(&mut node, "relocated");

    let end = FIRST_SEQ + count;
    let needed = Vec::from_iter((FIRST_SEQ..end).map(|seq| fabricate(&dir, seq, kept, EXTENTS_PER_FILE)));
    // The sweeper visits these two files last. Their deletions show that a sweep and a relocation have finished.
    let unneeded = fabricate(&dir, end, DROPPED, EXTENTS_PER_FILE);
    let nearly_empty = fabricate(&dir, end + 1, relocated, 1);
    volume.remount();

    let reads_before = volume.counters().reads;
    let start = Instant::now();
    node.restart();
    let mut wire = Wire::connect(node.kafka);
    until_led(&mut wire, "kept");
    assert_eq!(batches(records(&fetch_one(&mut wire, "kept", 0))), [(0, 0)]);
    assert_eq!(produce_one(&mut wire, "kept", batch), (0, 1));
    let report = |event: &str| {
        println!(
            "{file_system:?}, {count} files: {event} {:.1?} after the start, {} reads, {} MiB resident \
             (peak {}, without the files {})",
            start.elapsed(),
            volume.counters().reads - reads_before,
            memory_kib(&node) >> 10,
            node.peak_memory_kib() >> 10,
            memory_before >> 10,
        );
    };
    report("serves");
    until_deleted(&unneeded);
    report("has swept");

    until_deleted(&nearly_empty);
    let deleted = needed.iter().filter(|path| !path.exists()).count();
    assert_eq!(deleted, 0, "full files were relocated or deleted");
    assert!(!node.log().contains("damaged"), "a list is not valid");
}

#[test]
#[ignore = "needs loop devices"]
fn full_files_stay_in_place_however_many_there_are() {
    // Release 0.1.0 relocated the oldest extents beyond 32,768 files.
    let count = setting("TESSARIDB_EXTENT_FILES", 33_000);
    for file_system in FILE_SYSTEMS {
        start_with_files(file_system, count);
    }
}
