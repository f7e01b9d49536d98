//! A topic of a row. Its producer works outside of the measurements.

use super::input::{Input, KEYS};
use super::trial::check_count;
use crate::admin::{create_topic, delete_topic};
use crate::compare::machine::settle;
use crate::peer::{Brokers, TIMEOUT};
use anyhow::Result;
use harness::wait::poll;
use rdkafka::ClientConfig;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use std::rc::Rc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

/// The records' timestamps begin so long ago, which is within the default retention.
const AGE: Duration = Duration::from_hours(5 * 24);
/// The milliseconds between the timestamps of two records.
pub const TIME_STEP: u64 = 10;
const PAUSE: Duration = Duration::from_millis(2);

/// Dropping it deletes the topic, if other owners keep its brokers running.
pub struct Topic {
    pub name: String,
    pub bootstrap: String,
    pub partitions: i32,
    /// The timestamp of the first record.
    pub first_ms: u64,
    /// The bytes of the values that it has appended.
    pub bytes: u64,
    appended: u64,
    producer: BaseProducer,
    pids: Vec<u32>,
    brokers: Option<Rc<Brokers>>,
}

impl Topic {
    /// Creates a topic with a new name, and keeps the brokers running.
    pub fn new(brokers: Rc<Brokers>, partitions: i32) -> Result<Self> {
        let mut topic = Self::on(&brokers, partitions)?;
        topic.brokers = Some(brokers);
        Ok(topic)
    }

    /// Like [`Self::new`], for brokers that outlive the topic.
    pub fn on(brokers: &Brokers, partitions: i32) -> Result<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("t{}", NEXT.fetch_add(1, Relaxed));
        let bootstrap = brokers.bootstrap();
        create_topic(&bootstrap, &name, partitions)?;
        let producer = ClientConfig::new()
            .set("bootstrap.servers", &bootstrap)
            .set("batch.num.messages", "250")
            .set("max.in.flight", "1")
            .set("queue.buffering.max.kbytes", "65536")
            .set("message.timeout.ms", TIMEOUT.as_millis().to_string())
            .create()?;
        Ok(Self {
            name,
            bootstrap,
            partitions,
            first_ms: (SystemTime::UNIX_EPOCH.elapsed()? - AGE).as_millis() as u64,
            bytes: 0,
            appended: 0,
            producer,
            pids: brokers.pids(),
            brokers: None,
        })
    }

    /// The brokers' processes.
    pub fn pids(&self) -> Vec<u32> {
        self.pids.clone()
    }

    /// The sum of the partitions' end offsets, as the brokers report them.
    pub fn records(&self) -> Result<u64> {
        let client = self.producer.client();
        // A new partition has no leader at first.
        let end = |index| Ok(poll(TIMEOUT, || client.fetch_watermarks(&self.name, index, TIMEOUT))?.1 as u64);
        (0..self.partitions).map(end).sum()
    }

    /// Appends keys with their values to the first partition, and checks that they are stored.
    pub fn append(&mut self, records: impl IntoIterator<Item = (String, Vec<u8>)>) -> Result<()> {
        for (key, value) in records {
            let time = self.first_ms + self.appended * TIME_STEP;
            let mut record = BaseRecord::to(&self.name).partition(0).timestamp(time as i64);
            record = record.key(&key).payload(&value);
            while let Err((error, refused)) = self.producer.send(record) {
                if error != KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull) {
                    return Err(error.into());
                }
                self.producer.poll(PAUSE);
                record = refused;
            }
            self.appended += 1;
            self.bytes += value.len() as u64;
        }
        // `flush` would wait in steps of 100 ms.
        while self.producer.in_flight_count() > 0 {
            self.producer.poll(PAUSE);
        }
        check_count("stored records", self.records()?, self.appended)
    }

    /// Appends the input's next records as JSON, and waits until the brokers are idle.
    pub fn fill(&mut self, input: &mut Input, records: u64) -> Result<()> {
        self.append((0..records).map(|_| {
            let record = input.record(KEYS);
            let value = record.json().into_bytes();
            (record.key, value)
        }))?;
        settle(&self.pids);
        Ok(())
    }
}

impl Drop for Topic {
    fn drop(&mut self) {
        if self
            .brokers
            .as_ref()
            .is_some_and(|brokers| Rc::strong_count(brokers) > 1)
            && let Err(error) = delete_topic(&self.bootstrap, &self.name)
        {
            eprintln!("{} was not deleted: {error:#}", self.name);
        }
    }
}
