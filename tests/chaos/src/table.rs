//! A compacted topic under load, beside the other clients of a test with faults.
//!
//! One idempotent producer writes to one partition, so each record follows from its offset. Large and small values
//! alternate: the write-ahead log's files get extents and holes, and compaction frees the extents.

use anyhow::{Context, anyhow, ensure};
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{ClientConfig, Message, Offset, TopicPartitionList};
use std::collections::BTreeMap;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const TOPIC: &str = "shop.orders.table";
/// Interval between records.
const INTERVAL: Duration = Duration::from_millis(10);
/// Outlasts every fault.
const TIMEOUT: Duration = Duration::from_secs(300);
/// So many records repeat some keys.
const MIN_RECORDS: i64 = 100;

/// The running producer.
pub struct Table {
    config: ClientConfig,
    stop: mpsc::Sender<()>,
    producer: JoinHandle<anyhow::Result<i64>>,
}

/// Key and value of the record at an offset. Keys go out of use, so old records must survive.
fn record(offset: i64) -> (String, Option<Vec<u8>>) {
    let size = if offset % 7 == 0 { 5_000 } else { 20 };
    let value = (offset % 5 != 0).then(|| offset.to_be_bytes().repeat(size));
    ((offset / 211 + offset * offset % 23).to_string(), value)
}

impl Table {
    /// Flags with which a node compacts soon, and stores the large values as extents.
    pub const FLAGS: [&str; 6] = [
        "--extent-bytes",
        "32768",
        "--checkpoint-seconds",
        "2",
        "--retention-check-seconds",
        "1",
    ];

    /// Creates the topic in the database `shop.orders`, and starts the producer.
    ///
    /// # Errors
    /// The topic can't be created.
    pub fn start(bootstrap: &str) -> anyhow::Result<Self> {
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", bootstrap)
            .set("socket.connection.setup.timeout.ms", "2000")
            .set("reconnect.backoff.ms", "20")
            .set("reconnect.backoff.max.ms", "100");
        let topic = NewTopic::new(TOPIC, 1, TopicReplication::Fixed(-1))
            .set("cleanup.policy", "compact")
            .set("segment.ms", "500")
            .set("min.cleanable.dirty.ratio", "0.01")
            .set("delete.retention.ms", "1000");
        let admin: AdminClient<DefaultClientContext> = config.create()?;
        for created in futures::executor::block_on(admin.create_topics([&topic], &AdminOptions::new()))? {
            created.map_err(|(name, code)| anyhow!("{name}: {code}"))?;
        }
        let producer: BaseProducer = config
            .clone()
            .set("enable.idempotence", "true")
            .set("socket.timeout.ms", "10000")
            .set("message.timeout.ms", "0")
            .set("batch.size", "100000")
            .create()?;
        let (stop, stopped) = mpsc::channel();
        let producer = std::thread::spawn(move || {
            let mut sent = 0;
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) || sent < MIN_RECORDS {
                if producer.in_flight_count() < 200 {
                    let (key, value) = record(sent);
                    let mut record = BaseRecord::to(TOPIC).key(&key);
                    record.payload = value.as_ref();
                    producer.send(record).map_err(|(error, _)| error)?;
                    sent += 1;
                }
                producer.poll(Duration::ZERO);
            }
            producer.flush(TIMEOUT)?;
            Ok(sent)
        });
        Ok(Self { config, stop, producer })
    }

    /// Stops the producer and checks the topic.
    ///
    /// # Errors
    /// A record is wrong, a key is lost, a deleted key is back, or the topic is not compacted.
    pub fn finish(self) -> anyhow::Result<()> {
        drop(self.stop);
        let sent = crate::work::join(self.producer)??;
        let expected = newest(0..sent);
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let offsets = read(&self.config, sent, deadline + TIMEOUT)?;
            let left = offsets.len() as i64;
            let found = newest(offsets);
            // A slow read may see a record and miss its tombstone, so one difference proves nothing.
            if found == expected && left < sent / 2 {
                eprintln!("compaction left {left} of {sent} records");
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "{left} of {sent} records are left, with the keys {found:?} instead of {expected:?}"
            );
        }
    }
}

/// The offset of each key's value after these records.
fn newest(offsets: impl IntoIterator<Item = i64>) -> BTreeMap<String, i64> {
    let mut table: BTreeMap<String, i64> = offsets.into_iter().map(|offset| (record(offset).0, offset)).collect();
    table.retain(|_, offset| record(*offset).1.is_some());
    table
}

/// Reads and verifies all records. Returns their offsets.
fn read(config: &ClientConfig, end: i64, deadline: Instant) -> anyhow::Result<Vec<i64>> {
    let consumer: BaseConsumer = config
        .clone()
        .set("group.id", "unused")
        .set("enable.auto.commit", "false")
        .create()?;
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(TOPIC, 0, Offset::Offset(0))?;
    consumer.assign(&list)?;
    let mut offsets = Vec::new();
    while offsets.last() != Some(&(end - 1)) {
        let wait = deadline.checked_duration_since(Instant::now());
        let wait = wait.with_context(|| format!("the last offset read is {:?} of {end}", offsets.last()))?;
        if let Some(Ok(message)) = consumer.poll(wait) {
            let offset = message.offset();
            let (key, value) = record(message.offset());
            let is_right = message.key() == Some(key.as_bytes()) && message.payload() == value.as_deref();
            ensure!(is_right, "the record at offset {offset} is not the one that was sent");
            offsets.push(offset);
        }
    }
    Ok(offsets)
}
