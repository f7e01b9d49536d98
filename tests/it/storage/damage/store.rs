//! A store with known records, whose files the tests damage.

use crate::support::requests::{fetch_from, large, produce, produce_one};
use harness::cluster::Cluster;
use harness::process::{Process, run};
use harness::wait::{TIMEOUT, until, until_some};
use harness::wire::Wire;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::records::RecordBatchDecoder;
use record::{BatchBuilder, NewRecord};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub const TOPIC: &str = "shop.orders.events";

/// A read as a named reader, whose committed offset the store must keep.
const READ: &str = "READ FROM shop.orders.events FOR CONSUMER 'reader' LIMIT 1";

const FLAGS: [&str; 14] = [
    "--extent-bytes",
    "131072",
    "--scrub-pause-seconds",
    "2",
    "--scrub-bytes-per-second",
    "200000000",
    "--checkpoint-seconds",
    "1",
    "--checkpoint-bytes",
    "33554432",
    "--retention-check-seconds",
    "1",
    "--segment-bytes",
    "1048576",
];

pub struct Store {
    cluster: Cluster,
    killed: Vec<usize>,
    /// The number of each acknowledged record, by offset.
    acknowledged: BTreeMap<i64, usize>,
}

/// Every third record is large, and stays in the write-ahead log.
fn value(number: usize) -> Vec<u8> {
    let len = if number % 3 == 2 { 200_000 } else { 1000 };
    number.to_be_bytes().repeat(len / 8)
}

impl Store {
    /// A store of this many members with records in several segments, and with a reader's committed offset.
    pub fn with_records(members: usize) -> Self {
        let cluster = match members {
            1 => Cluster::start_with_arguments(1, &FLAGS),
            _ => Cluster::form_with_arguments(members, &FLAGS),
        };
        cluster.anywhere(
            &[0],
            "DEFINE NAMESPACE IF NOT EXISTS shop; USE NAMESPACE shop; DEFINE DATABASE IF NOT EXISTS orders; \
             DEFINE TOPIC IF NOT EXISTS shop.orders.events",
        );
        let mut store = Self {
            cluster,
            killed: Vec::new(),
            acknowledged: BTreeMap::new(),
        };
        store.append(40);
        store.script(READ);
        (0..members).for_each(|member| store.until_checkpoint(member));
        store
    }

    pub fn nodes(&self) -> &[Process] {
        &self.cluster.nodes
    }

    pub fn nodes_mut(&mut self) -> &mut [Process] {
        &mut self.cluster.nodes
    }

    fn running(&self) -> Vec<usize> {
        (0..self.nodes().len())
            .filter(|member| !self.killed.contains(member))
            .collect()
    }

    pub fn script(&self, script: &str) -> String {
        self.cluster.anywhere(&self.running()[..1], script)
    }

    /// The member that leads the topic.
    pub fn leader(&self) -> usize {
        let mut wire = Wire::connect(self.nodes()[self.running()[0]].kafka);
        until_some("the partition has a leader", || {
            // Members get their broker ids in the order of their declaration.
            let leader = harness::cluster::metadata(&mut wire, TOPIC).partitions[0].leader_id.0;
            (leader > 0).then(|| leader as usize - 1)
        })
    }

    /// Appends records. One whose outcome is unknown is sent again, so it may be stored twice.
    pub fn append(&mut self, count: usize) {
        let mut wire = Wire::connect(self.nodes()[self.running()[0]].kafka);
        let end = self.acknowledged.len() + count;
        let start = Instant::now();
        while self.acknowledged.len() < end {
            let number = self.acknowledged.len();
            let mut builder = BatchBuilder::new();
            let record = NewRecord {
                value: Some(&value(number)),
                ..NewRecord::default()
            };
            builder.push(record).expect("a record");
            let response = produce(&mut wire, TOPIC, &[(0, builder.build().expect("a batch"))]).remove(0);
            if response.error_code == 0 {
                assert_eq!(
                    self.acknowledged.insert(response.base_offset, number),
                    None,
                    "an offset is used twice"
                );
            } else {
                assert!(start.elapsed() < TIMEOUT, "{response:?}");
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    }

    /// Waits until a member has written checkpoints after this call. They cover what it had applied by then.
    pub fn until_checkpoint(&self, member: usize) {
        let anchor = || fs::read(self.nodes()[member].data().join("meta.anchor")).ok();
        for _ in 0..2 {
            let before = anchor();
            self.script("CREATE shop.orders.events = { checkpoint: true }");
            until("a checkpoint", || anchor() != before);
        }
    }

    /// Writes until a member's log has released a file with large records. With [`FLAGS`], a log may span 384 MiB, so
    /// the writes go to a topic that is dropped afterwards.
    pub fn release_log_files(&mut self, member: usize) {
        self.append(30);
        self.script("DEFINE TOPIC IF NOT EXISTS shop.orders.filler");
        let mut wire = Wire::connect(self.nodes()[member].kafka);
        let filler = large(1_000_000);
        for _ in 0..600 {
            until("a write", || {
                produce_one(&mut wire, "shop.orders.filler", filler.clone()).0 == 0
            });
        }
        self.script("DROP TOPIC shop.orders.filler");
        let data_dir = self.nodes()[member].data();
        until("only the topic's large records are left", || {
            self.until_checkpoint(member);
            (1..=8).contains(&files(&data_dir, ".data").len())
        });
        // The scrubbers would pause for minutes after a round with so many bytes.
        for member in self.running() {
            self.cluster.nodes[member].terminate();
            self.restart(member);
            self.until_in_sync();
        }
    }

    /// No longer expects the record at an offset.
    pub fn forget(&mut self, offset: i64) {
        self.acknowledged.remove(&offset);
    }

    pub fn kill(&mut self, member: usize) {
        self.cluster.nodes[member].kill();
        self.killed.push(member);
    }

    pub fn stopped(mut self, member: usize) -> Self {
        self.cluster.nodes[member].terminate();
        self.killed.push(member);
        self
    }

    pub fn restart(&mut self, member: usize) {
        self.cluster.nodes[member].restart();
        self.killed.retain(|killed| *killed != member);
    }

    /// Starts a node that must refuse its data directory, and returns its log.
    pub fn refusal(&mut self, member: usize) -> String {
        let node = &mut self.cluster.nodes[member];
        node.begin();
        assert_eq!(node.ended().code(), Some(2), "{}", node.log());
        node.log()
    }

    /// Starts a member on an empty data directory, and does not wait for it.
    pub fn replace_disk(&mut self, member: usize) {
        self.kill(member);
        let node = &mut self.cluster.nodes[member];
        node.wipe();
        node.remove_flags("--node-id");
        node.begin();
    }

    /// Waits until the response to a script contains a text.
    pub fn until_says(&self, script: &str, text: &str) {
        self.cluster
            .wait_for(text, &self.running()[..1], script, |response| response.contains(text));
    }

    /// The first segment file of a member.
    pub fn segment(&self, member: usize) -> PathBuf {
        files(&self.nodes()[member].data().join("topics"), ".log").remove(0)
    }

    /// Reads through a member, without checking any checksum, until it has all acknowledged records.
    pub fn assert_records(&self, member: usize) {
        let mut wire = Wire::connect(self.nodes()[member].kafka);
        let start = Instant::now();
        let mut unread = self.acknowledged.clone();
        while let Some((&offset, _)) = unread.first_key_value() {
            let fetched = fetch_from(&mut wire, TOPIC, 0, offset);
            assert!(
                start.elapsed() < TIMEOUT,
                "offset {offset}: error {}",
                fetched.error_code
            );
            compare(&mut unread, fetched);
            if unread.contains_key(&offset) {
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    }

    /// Reads each acknowledged record once. Each response must have the correct record, or the error
    /// KAFKA_STORAGE_ERROR.
    pub fn assert_nothing_wrong(&self, member: usize) {
        let mut wire = Wire::connect(self.nodes()[member].kafka);
        let mut unread = self.acknowledged.clone();
        while let Some((&offset, _)) = unread.first_key_value() {
            let fetched = fetch_from(&mut wire, TOPIC, 0, offset);
            if fetched.error_code == 56 {
                unread.remove(&offset);
            } else {
                compare(&mut unread, fetched);
                assert!(!unread.contains_key(&offset), "offset {offset} is left out");
            }
        }
    }

    /// Waits until the store is healthy. Then checks the records, the reader's committed offset, and the member's own
    /// files.
    pub fn assert_whole(&mut self, member: usize) {
        self.cluster.nodes.iter_mut().for_each(Process::until_ready);
        self.killed.clear();
        self.append(3);
        self.assert_records(member);
        let topic = self.script("INFO FOR TOPIC shop.orders.events");
        assert!(
            topic.contains("reader: { lag: ") && !topic.contains("position: 0"),
            "{topic}"
        );
        self.until_in_sync();
        self.cluster.nodes[member].terminate();
        let (status, report) = check(&self.nodes()[member].data());
        assert_eq!(status, Some(0), "{report}");
        self.restart(member);
    }

    /// Waits until all members report that they have a complete replica of each range.
    pub fn until_in_sync(&self) {
        self.cluster.until_healthy(&self.running());
    }

    /// Waits until a member's scrubber has looked at all its files after this call.
    pub fn until_scrubbed(&self, member: usize) {
        let series = ["tessaridb_scrub_rounds_total", "tessaridb_data_dir_scrub_rounds_total"];
        let rounds = || series.map(|series| self.nodes()[member].try_metric(series).unwrap_or(0));
        let mut first = rounds();
        until("the scrubber completes a round", || {
            // The node may restart, which resets them.
            let now = rounds();
            first = [0, 1].map(|n| first[n].min(now[n]));
            now[0] > first[0] + 1 && now[1] > first[1] + 1
        });
    }
}

/// Checks the records of a response, and removes them from `unread`.
fn compare(unread: &mut BTreeMap<i64, usize>, fetched: PartitionData) {
    let batches = RecordBatchDecoder::decode_all(&mut fetched.records.unwrap_or_default());
    for record in batches
        .expect("only intact batches are served")
        .into_iter()
        .flat_map(|batch| batch.records)
        .filter(|record| !record.control)
    {
        if let Some(number) = unread.remove(&record.offset) {
            assert!(
                record.value.as_deref() == Some(&value(number)[..]),
                "offset {}",
                record.offset
            );
        }
    }
}

/// The files below a data directory whose names end with `suffix`, sorted.
pub fn files(data_dir: &Path, suffix: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in data_dir.read_dir().expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path, suffix));
        } else if path.to_string_lossy().ends_with(suffix) {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Flips a bit of a byte, in place.
pub fn flip(path: &Path, at: u64) {
    let file = File::options().read(true).write(true).open(path).expect("a file");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("a byte");
    file.write_all_at(&[byte[0] ^ 1], at).expect("written");
}

/// Status and output of `tessaridb check`.
pub fn check(data_dir: &Path) -> (Option<i32>, String) {
    let (status, report, log) = run(&["check", data_dir.to_str().expect("UTF-8")], data_dir);
    (status, if status == Some(2) { log } else { report })
}
