//! Counts the requests that reach the device. On a cloud's volume, each takes about a millisecond, and their rate is
//! limited.

use super::volume::{FILE_SYSTEMS, Volume};
use super::{start_on, stop_after_checkpoint};
use crate::support::requests::{batches, create, fetch_from, large, produce, produce_one, records, until_led};
use bytes::Bytes;
use harness::process::Process;
use harness::wire::Wire;
use std::time::Duration;

const SMALL_SIZES: [usize; 2] = [200, 16_000];

/// The device's write requests during each small write, for each of [`SMALL_SIZES`].
#[derive(Default)]
struct Samples([Vec<u64>; 2]);

impl Samples {
    /// Writes `count` batches of each size to the topic `quiet`, one at a time.
    fn collect(&mut self, volume: &Volume, wire: &mut Wire, count: usize) {
        for (samples, batch) in self.0.iter_mut().zip(SMALL_SIZES.map(large)) {
            for _ in 0..count {
                let before = volume.counters().writes;
                assert_eq!(produce_one(wire, "quiet", batch.clone()).0, 0);
                samples.push(volume.counters().writes - before);
            }
        }
    }

    /// Background work adds requests to some samples, but does not move the median.
    fn medians(self) -> [u64; 2] {
        self.0.map(|mut samples| {
            samples.sort_unstable();
            samples[samples.len() / 2]
        })
    }
}

fn median_requests(volume: &Volume, wire: &mut Wire) -> [u64; 2] {
    let mut samples = Samples::default();
    samples.collect(volume, wire, 200);
    samples.medians()
}

/// Runs `measure` on each file system, with a new node that has the topic `quiet`. All its medians must be one.
fn assert_one_request(measure: impl Fn(&Volume, &mut Process, &mut Wire) -> Vec<[u64; 2]>) {
    let results = FILE_SYSTEMS.map(|file_system| {
        let volume = Volume::new(file_system);
        let mut node = start_on(&volume, &[]);
        let mut wire = Wire::connect(node.kafka);
        create(&mut wire, "quiet", 1, &[]);
        measure(&volume, &mut node, &mut wire)
    });
    assert!(
        results.iter().flatten().all(|medians| *medians == [1, 1]),
        "median requests on {FILE_SYSTEMS:?} for writes of {SMALL_SIZES:?} bytes: {results:?}"
    );
}

#[test]
#[ignore = "needs loop devices"]
fn a_small_write_takes_one_request_on_a_new_node() {
    assert_one_request(|volume, _, wire| vec![median_requests(volume, wire)]);
}

#[test]
#[ignore = "needs loop devices"]
fn a_small_write_takes_one_request_after_a_restart() {
    assert_one_request(|volume, node, _| {
        assert!(node.terminate().success());
        volume.remount();
        node.restart();
        let mut wire = Wire::connect(node.kafka);
        until_led(&mut wire, "quiet");
        vec![median_requests(volume, &mut wire)]
    });
}

#[test]
#[ignore = "needs loop devices"]
fn a_small_write_takes_one_request_between_large_batches() {
    const SEGMENTS: usize = 4;
    const BATCHES_PER_SEGMENT: usize = 28;
    /// Keeps the large batches below 5 MB/s, so that they are no bulk load.
    const INTERVAL: Duration = Duration::from_millis(100);
    let batch = large(500_000);
    assert_one_request(|volume, _, wire| {
        create(wire, "busy", 1, &[]);
        let fill_segment = |_| {
            let mut samples = Samples::default();
            for _ in 0..BATCHES_PER_SEGMENT {
                assert_eq!(produce_one(wire, "busy", batch.clone()).0, 0);
                samples.collect(volume, wire, 5);
                std::thread::sleep(INTERVAL);
            }
            samples.medians()
        };
        (0..SEGMENTS).map(fill_segment).collect()
    });
}

/// Writes `batch` to all partitions in turn, and reads one partition after the other from the device.
fn cold_reads_per_megabyte(volume: &Volume, batch: &Bytes) -> f64 {
    const PARTITIONS: i32 = 12;
    const BATCHES: i64 = 400;
    // A faster scrubber would add reads, and fill the page cache.
    let mut node = start_on(volume, &["--scrub-bytes-per-second=1000", "--checkpoint-seconds=3"]);
    let mut wire = Wire::connect(node.kafka);
    create(&mut wire, "backlog", PARTITIONS, &[]);
    let round = Vec::from_iter((0..PARTITIONS).map(|partition| (partition, batch.clone())));
    for _ in 0..BATCHES {
        assert!(
            produce(&mut wire, "backlog", &round)
                .iter()
                .all(|result| result.error_code == 0)
        );
    }
    stop_after_checkpoint(&mut node, "backlog");
    node.restart();
    let mut wire = Wire::connect(node.kafka);
    until_led(&mut wire, "backlog");
    volume.evict_files();

    let before = volume.counters();
    let mut bytes = 0;
    for partition in 0..PARTITIONS {
        let mut offset = 0;
        while offset < BATCHES {
            let fetched = fetch_from(&mut wire, "backlog", partition, offset);
            assert_eq!(fetched.error_code, 0);
            offset = batches(records(&fetched)).last().expect("a batch").1 + 1;
            bytes += records(&fetched).len() as u64;
        }
    }
    let after = volume.counters();
    let cold = after.read_bytes - before.read_bytes;
    assert!(
        cold > bytes * 9 / 10,
        "only {cold} of {bytes} bytes came from the device"
    );
    (after.reads - before.reads) as f64 * 1e6 / bytes as f64
}

#[test]
#[ignore = "needs loop devices"]
fn a_cold_backlog_of_small_batches_is_read_in_large_requests() {
    let batch = large(16 << 10);
    let reads = FILE_SYSTEMS.map(|file_system| cold_reads_per_megabyte(&Volume::new(file_system), &batch));
    println!("reads for each MB on {FILE_SYSTEMS:?}: {reads:.1?}");
    // Requests of 128 KiB, the kernel's usual read-ahead, make 7.6. A request for each batch makes 61.
    assert!(reads.iter().all(|reads| *reads <= 9.0), "{reads:.1?} reads for each MB");
}
