//! Clients that write until their member dies, and the check of what was acknowledged to them. They never repeat a
//! write, so that no retry can hide a loss.

use crate::support::requests::fetch_from;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use harness::connection::Connection;
use harness::process::Process;
use harness::requests::{produce_request, text, topic_name};
use harness::wait::{TIMEOUT, eventually, until_some};
use harness::wire::Wire;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::*;
use parking_lot::Mutex;
use record::{BatchBuilder, BatchHeader, NewRecord};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

pub const TOPIC: &str = "shop.orders.events";
const GROUP: &str = "billing";
pub const PARTITIONS: i32 = 24;
const BACKOFF: Duration = Duration::from_millis(20);
/// The broker sets the base offset and the leader epoch, which lie before this position of a batch.
const UNCHANGED_FROM: usize = 16;

/// What a client sends in each request.
#[derive(Clone, Copy)]
pub enum Client {
    /// A batch of about this many bytes, to a random partition.
    OneBatch(usize),
    /// Such a batch to each partition.
    AllPartitions(usize),
    /// A higher offset than before. A load has at most one such client.
    Commit,
}

/// The content of a batch with one record.
#[derive(Clone, Copy, Debug)]
struct Content {
    number: i64,
    bytes: usize,
}

impl Content {
    fn batch(self) -> Bytes {
        let mut builder = BatchBuilder::new();
        let record = NewRecord {
            value: Some(&self.number.to_be_bytes().repeat(self.bytes / 8)),
            ..NewRecord::default()
        };
        builder.push(record).expect("a record");
        builder.build().expect("a batch")
    }
}

/// All acknowledged writes to `shop.orders.events`.
#[derive(Default)]
pub struct History {
    next_number: AtomicI64,
    /// By partition and offset.
    batches: Mutex<BTreeMap<(i32, i64), Content>>,
    committed: AtomicI64,
}

impl History {
    fn new_number(&self) -> i64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    /// Sends a client's next request. Fails unless all of it is acknowledged.
    fn write(&self, connection: &mut Connection, client: Client) -> Result<()> {
        match client {
            Client::OneBatch(bytes) => self.produce(connection, &[rand::random_range(0..PARTITIONS)], bytes),
            Client::AllPartitions(bytes) => self.produce(connection, &Vec::from_iter(0..PARTITIONS), bytes),
            Client::Commit => self.commit(connection),
        }
    }

    fn produce(&self, connection: &mut Connection, partitions: &[i32], bytes: usize) -> Result<()> {
        let mut unacknowledged = BTreeMap::new();
        for partition in partitions {
            let number = self.new_number();
            unacknowledged.insert(*partition, Content { number, bytes });
        }
        let batches = Vec::from_iter(unacknowledged.iter().map(|(index, content)| (*index, content.batch())));
        let id = connection.send(ApiKey::Produce, 9, &produce_request(-1, TOPIC, &batches))?;
        let response: ProduceResponse = connection.receive(ApiKey::Produce, 9, id, TIMEOUT)?.context("closed")?;
        let results = &response.responses[0].partition_responses;
        for result in results.iter().filter(|result| result.error_code == 0) {
            let content = unacknowledged.remove(&result.index).expect("a requested partition");
            let earlier = self.batches.lock().insert((result.index, result.base_offset), content);
            assert!(earlier.is_none(), "an offset is acknowledged twice: {result:?}");
        }
        ensure!(unacknowledged.is_empty());
        Ok(())
    }

    fn commit(&self, connection: &mut Connection) -> Result<()> {
        let offset = self.new_number();
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic_name(TOPIC))
            .with_partitions(vec![
                OffsetCommitRequestPartition::default().with_committed_offset(offset),
            ]);
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(GROUP)))
            .with_topics(vec![topic]);
        let id = connection.send(ApiKey::OffsetCommit, 5, &request)?;
        let response: Option<OffsetCommitResponse> = connection.receive(ApiKey::OffsetCommit, 5, id, TIMEOUT)?;
        ensure!(response.context("closed")?.topics[0].partitions[0].error_code == 0);
        self.committed.store(offset, Ordering::Relaxed);
        Ok(())
    }

    /// Reads everything through a member. An error means that a write is lost or changed. Other failures panic.
    pub fn verify(&self, node: &Process) -> Result<()> {
        let mut unread = self.batches.lock().clone();
        while let Some((&(partition, offset), _)) = unread.first_key_value() {
            let mut fetched = fetch(node, partition, offset);
            while !fetched.is_empty() {
                let header = BatchHeader::parse(&fetched).expect("a whole header");
                let batch = fetched.split_to(header.batch_len() as usize);
                let base = header.base_offset.0;
                if let Some(content) = unread.remove(&(partition, base)) {
                    let is_intact = batch[UNCHANGED_FROM..] == content.batch()[UNCHANGED_FROM..];
                    ensure!(is_intact, "offset {base} of partition {partition} is not {content:?}");
                }
            }
            ensure!(
                !unread.contains_key(&(partition, offset)),
                "offset {offset} of partition {partition} is lost"
            );
        }
        let acknowledged = self.committed.load(Ordering::Relaxed);
        let found = committed_offset(node);
        // A later commit may be stored without an acknowledgement.
        let possible = acknowledged..self.new_number();
        ensure!(
            possible.contains(&found),
            "the committed offset is {found} instead of {acknowledged}"
        );
        Ok(())
    }
}

/// The batches from an offset on. Empty if the member reports that it does not have them.
fn fetch(node: &Process, partition: i32, offset: i64) -> Bytes {
    eventually("the partition is served", || {
        let fetched = fetch_from(&mut Wire::connect(node.kafka), TOPIC, partition, offset);
        let batches = fetched.records.unwrap_or_default();
        match ResponseError::try_from_code(fetched.error_code) {
            None if !batches.is_empty() || fetched.high_watermark <= offset => Ok(batches),
            Some(ResponseError::OffsetOutOfRange | ResponseError::KafkaStorageError) => Ok(Bytes::new()),
            other => Err(other),
        }
    })
}

fn committed_offset(node: &Process) -> i64 {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partition_indexes(vec![0]);
    let request = OffsetFetchRequest::default()
        .with_group_id(GroupId(text(GROUP)))
        .with_topics(Some(vec![topic]));
    until_some("the group is served", || {
        let response: OffsetFetchResponse = Wire::connect(node.kafka).ask(ApiKey::OffsetFetch, 5, &request)?;
        (response.error_code == 0).then(|| response.topics[0].partitions[0].committed_offset)
    })
}

/// A client's thread. It ends when its member refuses connections.
pub struct RunningClient {
    acknowledged: Arc<AtomicU64>,
    thread: JoinHandle<()>,
}

impl RunningClient {
    pub fn start(client: Client, node: &Process, history: Arc<History>) -> Self {
        let address = (Ipv4Addr::LOCALHOST, node.kafka).into();
        let acknowledged = Arc::new(AtomicU64::new(0));
        let counter = acknowledged.clone();
        let thread = std::thread::spawn(move || {
            while let Ok(mut connection) = Connection::open(address, TIMEOUT) {
                while history.write(&mut connection, client).is_ok() {
                    counter.fetch_add(1, Ordering::Relaxed);
                }
                std::thread::sleep(BACKOFF);
            }
        });
        Self { acknowledged, thread }
    }

    /// The number of acknowledged requests. The client must still run.
    pub fn acknowledged(&self) -> u64 {
        assert!(!self.thread.is_finished(), "a client has ended early");
        self.acknowledged.load(Ordering::Relaxed)
    }

    pub fn join(self) {
        self.thread.join().expect("the client");
    }
}
