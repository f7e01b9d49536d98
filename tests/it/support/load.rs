//! A steady load from idempotent producers.

use crate::support::acknowledged::Acknowledged;
use rdkafka::error::KafkaError;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::types::RDKafkaErrorCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Interval between polls of a producer.
const TICK: Duration = Duration::from_millis(4);
/// Maximal number of records in flight per partition. With five, librdkafka's threads wait in a busy loop
/// (rd_kafka_toppar_producer_serve: the batch is due, but may not be sent) and take the CPU from the members. Their
/// responses are then so slow that there are always five in flight.
const ON_THEIR_WAY: u64 = 4;

/// Parameters of the load.
#[derive(Clone, Copy)]
pub struct Stream {
    pub topic: &'static str,
    /// Number of partitions. Each has its own producer.
    pub partitions: usize,
    /// Interval between records of a partition.
    pub interval: Duration,
}

impl Stream {
    /// The number in a record, from its count in the partition.
    pub fn number(self, partition: usize, count: u64) -> u64 {
        count * self.partitions as u64 + partition as u64
    }
}

pub struct Load {
    stream: Stream,
    stop: Arc<AtomicBool>,
    /// Number of records sent, by partition.
    sent: Vec<Arc<AtomicU64>>,
    threads: Vec<JoinHandle<BaseProducer<Acknowledged>>>,
}

impl Load {
    pub fn start(acknowledged: &Acknowledged, bootstrap: &str, stream: Stream) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let sent: Vec<Arc<AtomicU64>> = (0..stream.partitions).map(|_| Arc::default()).collect();
        let threads = sent.iter().enumerate().map(|(partition, sent)| {
            let stop = stop.clone();
            let sent = sent.clone();
            let producer = acknowledged.producer(bootstrap);
            let acknowledged = acknowledged.clone();
            std::thread::spawn(move || {
                produce(&acknowledged, &producer, (stream, partition), &sent, &stop);
                producer
            })
        });
        let threads = threads.collect();
        Self {
            stream,
            stop,
            sent,
            threads,
        }
    }

    /// The number of the next record of a partition. May be one too low.
    pub fn next(&self, partition: usize) -> u64 {
        let sent = self.sent[partition].load(Ordering::Acquire);
        self.stream.number(partition, sent)
    }

    /// Stops the producers of a store that is gone. Their last records fail.
    pub fn abandon(self) {
        self.stop.store(true, Ordering::Relaxed);
        // A producer that is dropped gives up, which would fail those that still run.
        drop(Vec::from_iter(self.threads.into_iter().map(JoinHandle::join)));
    }

    /// Stops the producers and returns the number of records sent.
    pub fn finish(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads {
            let producer = thread.join().expect("a producer");
            producer
                .flush(Duration::from_secs(120))
                .expect("all is delivered in the end");
        }
        self.sent.iter().map(|sent| sent.load(Ordering::Acquire)).sum()
    }
}

fn produce(
    acknowledged: &Acknowledged,
    producer: &BaseProducer<Acknowledged>,
    (stream, partition): (Stream, usize),
    sent: &AtomicU64,
    stop: &AtomicBool,
) {
    let mut value = vec![0u8; 200];
    while !stop.load(Ordering::Relaxed) {
        if sent.load(Ordering::Relaxed) - acknowledged.count_in(partition as i32) >= ON_THEIR_WAY {
            rest(producer, TICK);
            continue;
        }
        let number = stream.number(partition, sent.load(Ordering::Relaxed));
        value[..8].copy_from_slice(&number.to_le_bytes());
        let record = BaseRecord::<(), [u8]>::to(stream.topic)
            .partition(partition as i32)
            .payload(&value);
        match producer.send(record) {
            Ok(()) => drop(sent.fetch_add(1, Ordering::Release)),
            Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), _)) => {}
            Err((e, _)) => panic!("produce: {e}"),
        }
        rest(producer, stream.interval);
    }
}

/// Polls the producer for `time`. Its own wait would spin during the last millisecond.
fn rest(producer: &BaseProducer<Acknowledged>, time: Duration) {
    let start = Instant::now();
    while start.elapsed() < time {
        std::thread::sleep(TICK);
        producer.poll(Duration::ZERO);
    }
}
