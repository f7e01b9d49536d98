//! Compares the acknowledgements of idempotent producers with the log: it must contain every acknowledged record once,
//! in order.

use harness::wait::{TIMEOUT, eventually};
use rdkafka::Message;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::{BorrowedMessage, DeliveryResult};
use rdkafka::producer::{BaseProducer, ProducerContext};
use rdkafka::{ClientContext, Offset, TopicPartitionList};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The offset that librdkafka reports for a batch whose outcome was unknown, if a later batch is acknowledged before
/// its retry. The later sequence proves that it was stored.
const IMPLICIT: i64 = -1001;

const QUICK_RETRIES: [(&str, &str); 4] = [
    ("reconnect.backoff.ms", "10"),
    ("reconnect.backoff.max.ms", "100"),
    ("retry.backoff.ms", "20"),
    ("retry.backoff.max.ms", "100"),
];

/// A producer context that stores the acknowledgements. Values begin with a little-endian number that grows within a
/// partition.
#[derive(Clone, Default)]
pub struct Acknowledged(Arc<Mutex<Stored>>);

#[derive(Default)]
struct Stored {
    /// Partition and offset of each number.
    places: HashMap<u64, (i32, i64)>,
    /// By partition: the numbers and their acknowledgement times.
    times: HashMap<i32, Vec<(u64, Instant)>>,
    /// Why a producer gave up.
    gave_up: Option<String>,
    /// The settings of all its clients.
    settings: &'static [(&'static str, &'static str)],
}

impl ClientContext for Acknowledged {}

impl ProducerContext for Acknowledged {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        let message = match result {
            Ok(message) => message,
            // A panic here, in a call from C, would end the whole test run.
            Err((error, _)) => {
                self.stored().gave_up = Some(error.to_string());
                return;
            }
        };
        let number = number(message.payload().expect("a value"));
        let mut reported = self.stored();
        let before = reported.places.insert(number, (message.partition(), message.offset()));
        assert!(before.is_none(), "{number} was acknowledged twice");
        let times = reported.times.entry(message.partition()).or_default();
        times.push((number, Instant::now()));
    }
}

fn number(value: &[u8]) -> u64 {
    u64::from_le_bytes(*value.first_chunk::<8>().expect("eight bytes"))
}

impl Acknowledged {
    /// A context whose clients have these settings, such as a user and a password.
    pub fn with_settings(settings: &'static [(&'static str, &'static str)]) -> Self {
        let acknowledged = Self::default();
        acknowledged.stored().settings = settings;
        acknowledged
    }

    fn config(&self, bootstrap: &str) -> ClientConfig {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", bootstrap);
        for (name, value) in self.stored().settings {
            config.set(*name, *value);
        }
        config
    }

    fn stored(&self) -> MutexGuard<'_, Stored> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, Stored> {
        let stored = self.stored();
        assert_eq!(stored.gave_up, None, "an idempotent producer gave up");
        stored
    }

    pub fn count(&self) -> u64 {
        self.lock().places.len() as u64
    }

    pub fn count_in(&self, partition: i32) -> u64 {
        self.lock().times.get(&partition).map_or(0, |times| times.len() as u64)
    }

    /// Time of the first acknowledgement in a partition for this number or a later one.
    pub fn first_from(&self, partition: i32, number: u64) -> Option<Instant> {
        let reported = self.lock();
        let times = reported.times.get(&partition)?;
        // Callers ask for recent numbers, so search from the end.
        let from = times.iter().rev().take_while(|(reported, _)| *reported >= number);
        from.last().map(|(_, at)| *at)
    }

    /// The times between two acknowledgements in a partition, of which the later one came after `since`. Each has its
    /// beginning, its length and its partition.
    pub fn waits(&self, since: Instant) -> Vec<(Instant, Duration, i32)> {
        let mut waits = Vec::new();
        for (partition, times) in &self.lock().times {
            let lately = times.windows(2).filter(|pair| pair[1].1 >= since);
            waits.extend(lately.map(|pair| (pair[0].1, pair[1].1 - pair[0].1, *partition)));
        }
        waits
    }

    /// The longest of [`Self::waits`].
    pub fn longest_wait(&self, since: Instant) -> Duration {
        let lengths = self.waits(since).into_iter().map(|(_, length, _)| length);
        lengths.max().unwrap_or_default()
    }

    /// An idempotent producer with a delivery timeout of five minutes. It retries quickly, unless the settings differ.
    pub fn producer(&self, bootstrap: &str) -> BaseProducer<Self> {
        let mut config = self.config(bootstrap);
        for (name, value) in QUICK_RETRIES {
            if config.get(name).is_none() {
                config.set(name, value);
            }
        }
        config
            .set("enable.idempotence", "true")
            .set("linger.ms", "2")
            .set("message.timeout.ms", "300000")
            .set("queue.buffering.max.messages", "20000")
            .create_with_context(self.clone())
            .expect("a producer")
    }

    /// Reads a whole topic from `bootstrap`. It must contain every acknowledged record once, in order, at its
    /// acknowledged offset, and no other records.
    pub fn check(&self, bootstrap: &str, topic: &str, partitions: i32) {
        let consumer: BaseConsumer = self
            .config(bootstrap)
            .set("group.id", "check")
            .set("check.crcs", "true")
            .create()
            .expect("a consumer");
        let acknowledged = &self.lock().places;
        for partition in 0..partitions {
            let (low, high) = watermarks(&consumer, topic, partition);
            assert_eq!(low, 0);
            let mut list = TopicPartitionList::new();
            list.add_partition_offset(topic, partition, Offset::Offset(0))
                .expect("offset");
            consumer.assign(&list).expect("assign");
            let mut previous = None;
            for offset in 0..high {
                let message = next(&consumer);
                assert_eq!(message.offset(), offset, "offsets are dense");
                let number = number(message.payload().expect("a value"));
                assert!(
                    previous.is_none_or(|p| p < number),
                    "{number} after {previous:?} at {partition}/{offset}"
                );
                if acknowledged.get(&number) != Some(&(partition, IMPLICIT)) {
                    assert_eq!(acknowledged.get(&number), Some(&(partition, offset)), "record {number}");
                }
                previous = Some(number);
            }
            let reported = acknowledged.values().filter(|(p, _)| *p == partition).count() as i64;
            assert_eq!(
                reported, high,
                "partition {partition}: every acknowledged record is there, once"
            );
        }
    }
}

/// First and end offset of a partition. Retries while its leadership moves.
pub fn watermarks(consumer: &BaseConsumer, topic: &str, partition: i32) -> (i64, i64) {
    eventually(&format!("the watermarks of partition {partition}"), || {
        consumer.fetch_watermarks(topic, partition, TIMEOUT).inspect_err(|_| {
            // librdkafka may keep the metadata from the middle of the move. The next attempt reports any error.
            let _ = consumer.fetch_metadata(Some(topic), TIMEOUT);
        })
    })
}

/// The next record. Retries, because librdkafka's poll may return early, or return transient errors.
pub fn next(consumer: &BaseConsumer) -> BorrowedMessage<'_> {
    let start = Instant::now();
    let mut errors = Vec::new();
    while start.elapsed() < TIMEOUT {
        match consumer.poll(TIMEOUT) {
            Some(Ok(message)) => return message,
            Some(Err(error)) => errors.push(error),
            None => {}
        }
    }
    panic!("no record in time at {:?}, after {errors:?}", consumer.position());
}
