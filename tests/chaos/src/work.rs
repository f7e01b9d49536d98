//! The clients of a run: producers with and without idempotence, members of a consumer group that join and leave, and
//! pollers of each member.

use crate::client::MemberClient;
use crate::history::{Event, Millis, Recorder};
use harness::wait::poll;
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext, Rebalance};
use rdkafka::error::KafkaError;
use rdkafka::message::DeliveryResult;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer, ProducerContext};
use rdkafka::types::RDKafkaErrorCode;
use rdkafka::{ClientContext, Message, Offset, TopicPartitionList};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The topic, in the database `shop.orders`.
pub const TOPIC: &str = "shop.orders.work";
/// The consumer group.
pub const GROUP: &str = "billing";
/// The partitions whose producer is not idempotent.
pub const WITHOUT_IDEMPOTENCE: [i32; 3] = [6, 7, 8];
/// The shortest request timeout of these producers. It grows with the lease, but stays shorter than many faults.
pub const RETRY_AFTER: Millis = 2500;
/// Interval between records of a partition.
const INTERVAL: Duration = Duration::from_millis(20);
const SIZE: usize = 300;
/// Delivery timeout of a producer. It outlasts every fault.
const DELIVERY: Duration = Duration::from_secs(300);
/// A client that takes longer to stop hangs. A producer first waits for its deliveries.
const STOP_TIMEOUT: Duration = DELIVERY.saturating_add(Duration::from_secs(60));
/// Timeout of a request to a member, after which it is repeated.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Parameters shared by all clients.
#[derive(Clone)]
pub struct Scene {
    /// Records their observations.
    pub recorder: Arc<Recorder>,
    /// The members' Kafka ports.
    pub members: Vec<SocketAddr>,
    /// Number of partitions of the topic.
    pub partitions: i32,
}

impl Scene {
    pub fn bootstrap(&self) -> String {
        let all: Vec<String> = self.members.iter().map(SocketAddr::to_string).collect();
        all.join(",")
    }

    fn client(&self) -> ClientConfig {
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", self.bootstrap())
            .set("socket.timeout.ms", "10000")
            .set("socket.connection.setup.timeout.ms", "2000")
            .set("reconnect.backoff.ms", "20")
            .set("reconnect.backoff.max.ms", "500")
            .set("retry.backoff.ms", "50")
            .set("retry.backoff.max.ms", "500");
        config
    }
}

/// Threads that run until they are stopped.
pub struct Workers {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Workers {
    fn new() -> Self {
        Self {
            stop: Arc::default(),
            threads: Vec::new(),
        }
    }

    fn add(&mut self, work: impl FnOnce(&AtomicBool) + Send + 'static) {
        let stop = self.stop.clone();
        self.threads.push(std::thread::spawn(move || work(&stop)));
    }

    /// Stops the threads and waits for them.
    ///
    /// # Errors
    /// A thread panicked or hangs.
    pub fn finish(mut self) -> anyhow::Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.drain(..).try_for_each(join)
    }
}

/// Waits for the thread of a client that was asked to stop. Fails if the thread panicked or hangs.
pub(crate) fn join<T>(thread: JoinHandle<T>) -> anyhow::Result<T> {
    poll(STOP_TIMEOUT, || {
        anyhow::ensure!(thread.is_finished(), "a client did not stop in {STOP_TIMEOUT:?}");
        Ok(())
    })?;
    thread.join().map_err(|_| anyhow::anyhow!("a client panicked"))
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// A record's value: its partition and number, so that a record in the wrong partition is detected.
fn value(partition: i32, number: u64) -> Vec<u8> {
    let mut value = vec![b'.'; SIZE];
    value[..8].copy_from_slice(&number.to_le_bytes());
    value[8..12].copy_from_slice(&partition.to_le_bytes());
    value
}

/// The number in a value. If the value does not belong to this partition, a number that is never sent.
fn number(partition: i32, value: &[u8]) -> u64 {
    let whole = value.len() == SIZE && value[8..12] == partition.to_le_bytes();
    match value.first_chunk::<8>() {
        Some(number) if whole => u64::from_le_bytes(*number),
        _ => u64::MAX,
    }
}

struct Stored(Scene);

impl ClientContext for Stored {
    /// Prints the log of producers, which shows their sequences in case a record is duplicated.
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        eprintln!("{:>9} ms  {facility}: {message}", self.0.recorder.now());
    }
}

impl ProducerContext for Stored {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        let recorder = &self.0.recorder;
        let at = recorder.now();
        let numbered = |message: &rdkafka::message::BorrowedMessage<'_>| {
            number(message.partition(), message.payload().unwrap_or_default())
        };
        match result {
            Ok(message) => recorder.add(&Event::Acknowledged {
                at,
                partition: message.partition(),
                number: numbered(message),
                offset: message.offset(),
            }),
            Err((error, message)) => recorder.add(&Event::GaveUp {
                at,
                partition: message.partition(),
                number: numbered(message),
                why: error.to_string(),
            }),
        }
    }
}

/// Starts a producer for each partition.
pub fn producers(scene: &Scene, lease_ms: u64) -> anyhow::Result<Workers> {
    let mut crew = Workers::new();
    for partition in 0..scene.partitions {
        let is_idempotent = !WITHOUT_IDEMPOTENCE.contains(&partition);
        let mut config = scene.client();
        if !is_idempotent {
            config.set("socket.timeout.ms", RETRY_AFTER.max(lease_ms * 3 / 2).to_string());
        }
        let producer: BaseProducer<Stored> = config
            .set("enable.idempotence", is_idempotent.to_string())
            .set("debug", "eos")
            .set("linger.ms", "5")
            .set("message.timeout.ms", DELIVERY.as_millis().to_string())
            .create_with_context(Stored(scene.clone()))?;
        let scene = scene.clone();
        crew.add(move |stop| {
            let mut count = 0;
            while !stop.load(Ordering::Relaxed) {
                let value = value(partition, count);
                let record = BaseRecord::<(), [u8]>::to(TOPIC).partition(partition).payload(&value);
                match producer.send(record) {
                    Ok(()) => count += 1,
                    Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), _)) => {}
                    Err((error, _)) => panic!("produce: {error}"),
                }
                producer.poll(INTERVAL);
                // `max.in.flight` counts for each connection, so it would not keep the order when the leader changes.
                while !is_idempotent && producer.in_flight_count() > 0 {
                    producer.poll(INTERVAL);
                }
            }
            // After this, undelivered records are reported as given up.
            let _ = producer.flush(DELIVERY);
            scene.recorder.add(&Event::Sent { partition, count });
        });
    }
    Ok(crew)
}

/// Members of the consumer group that repeatedly leave and rejoin.
pub fn group(scene: &Scene, members: u64) -> Workers {
    let mut crew = Workers::new();
    for member in 0..members {
        let scene = scene.clone();
        crew.add(move |stop| {
            let mut stay = Duration::from_secs(7 + 4 * member);
            while !stop.load(Ordering::Relaxed) {
                consume(&scene, stop, stay);
                stay = Duration::from_secs(10 + (stay.as_secs() * 7 + member) % 23);
            }
        });
    }
    crew
}

/// Counts the member's rebalances.
#[derive(Default)]
struct Shared(AtomicUsize);

impl ClientContext for Shared {}

impl ConsumerContext for Shared {
    fn pre_rebalance(&self, _: &BaseConsumer<Self>, _: &Rebalance<'_>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// One membership in the group. Commits the records read, and records the accepted commits.
fn consume(scene: &Scene, stop: &AtomicBool, stay: Duration) {
    let consumer: BaseConsumer<Shared> = scene
        .client()
        .set("group.id", GROUP)
        .set("auto.offset.reset", "earliest")
        .set("enable.auto.commit", "false")
        .set("session.timeout.ms", "6000")
        .set("heartbeat.interval.ms", "500")
        .create_with_context(Shared::default())
        .expect("a consumer");
    consumer.subscribe(&[TOPIC]).expect("subscribed");
    let until = Instant::now() + stay;
    let mut read: BTreeMap<i32, i64> = BTreeMap::new();
    let mut commit = Instant::now();
    let mut shared = 0;
    while !stop.load(Ordering::Relaxed) && Instant::now() < until {
        // Errors are returned here, too. The consumer recovers by itself.
        let polled = consumer.poll(Duration::from_millis(100));
        // After a rebalance the consumer resumes from the committed offset, even in partitions that it keeps. Forget
        // what it read before: if that were committed now, the next commit would be lower, and the offset would go
        // back.
        let now = consumer.context().0.load(Ordering::Relaxed);
        if std::mem::replace(&mut shared, now) != now {
            read.clear();
        }
        if let Some(Ok(message)) = polled {
            let partition = message.partition();
            scene.recorder.add(&Event::Read {
                at: scene.recorder.now(),
                via: None,
                partition,
                first: message.offset(),
                numbers: vec![number(partition, message.payload().unwrap_or_default())],
            });
            read.insert(partition, message.offset() + 1);
        }
        if commit.elapsed() > Duration::from_millis(200) && !read.is_empty() {
            commit = Instant::now();
            commit_read(scene, &consumer, &mut read);
        }
    }
}

fn commit_read(scene: &Scene, consumer: &BaseConsumer<Shared>, read: &mut BTreeMap<i32, i64>) {
    // Revoked partitions are now committed by their new owners.
    let own = consumer.assignment().unwrap_or_default();
    let mine = |partition: i32| own.find_partition(TOPIC, partition).is_some();
    let mut list = TopicPartitionList::new();
    read.retain(|partition, _| mine(*partition));
    for (partition, offset) in &*read {
        list.add_partition_offset(TOPIC, *partition, Offset::Offset(*offset))
            .expect("an offset");
    }
    if consumer.commit(&list, CommitMode::Sync).is_ok() {
        for (partition, offset) in std::mem::take(read) {
            scene.recorder.add(&Event::Committed {
                at: scene.recorder.now(),
                group: GROUP.into(),
                partition,
                offset,
            });
        }
    }
}

/// Polls each member for leaders, the group's offsets, and records.
pub fn pollers(scene: &Scene) -> Workers {
    let mut crew = Workers::new();
    for via in 0..scene.members.len() {
        let of_leaders = scene.clone();
        crew.add(move |stop| {
            let mut client = MemberClient::new(of_leaders.members[via], CHECK_TIMEOUT);
            while !stop.load(Ordering::Relaxed) {
                for led in client.leaders(TOPIC).unwrap_or_default() {
                    of_leaders.recorder.add(&Event::Led {
                        at: of_leaders.recorder.now(),
                        via: via as u32,
                        partition: led.partition,
                        epoch: led.epoch,
                        leader: led.leader,
                    });
                }
                std::thread::sleep(Duration::from_millis(50));
            }
        });
        let of_committed_offsets = scene.clone();
        crew.add(move |stop| {
            let mut client = MemberClient::new(of_committed_offsets.members[via], CHECK_TIMEOUT);
            while !stop.load(Ordering::Relaxed) {
                query_offsets(&of_committed_offsets, &mut client, via as u32);
                std::thread::sleep(Duration::from_millis(100));
            }
        });
        let of_records = scene.clone();
        crew.add(move |stop| {
            let mut client = MemberClient::new(of_records.members[via], CHECK_TIMEOUT);
            let mut next = vec![0; of_records.partitions as usize];
            while !stop.load(Ordering::Relaxed) {
                for partition in 0..of_records.partitions {
                    let from = &mut next[partition as usize];
                    // Errors and timeouts are expected.
                    let _ = read_on(&of_records, &mut client, via as u32, partition, from);
                }
                std::thread::sleep(Duration::from_millis(100));
            }
        });
    }
    crew
}

fn query_offsets(scene: &Scene, client: &mut MemberClient, via: u32) {
    let requested = scene.recorder.now();
    let Ok(committed_offsets) = client.committed_offsets(GROUP, TOPIC, scene.partitions) else {
        return;
    };
    let at = scene.recorder.now();
    for (partition, offset) in committed_offsets {
        scene.recorder.add(&Event::CommittedOffset {
            requested,
            at,
            via,
            group: GROUP.into(),
            partition,
            offset,
        });
    }
}

/// Reads a member's records from `next` on and advances it. Returns their number.
fn read_on(
    scene: &Scene,
    client: &mut MemberClient,
    via: u32,
    partition: i32,
    next: &mut i64,
) -> anyhow::Result<usize> {
    let records = client.fetch(TOPIC, partition, *next)?;
    let count = records.len();
    if let (Some((first, _)), Some((last, _))) = (records.first(), records.last()) {
        anyhow::ensure!(last - first == count as i64 - 1, "offsets with holes");
        scene.recorder.add(&Event::Read {
            at: scene.recorder.now(),
            via: Some(via),
            partition,
            first: *first,
            numbers: records.iter().map(|(_, value)| number(partition, value)).collect(),
        });
        *next = last + 1;
    }
    Ok(count)
}

/// Whether the group has reached the end of all partitions, according to one member.
pub fn is_at_end(scene: &Scene, via: usize) -> bool {
    let mut client = MemberClient::new(scene.members[via], CHECK_TIMEOUT);
    let ends: Option<Vec<i64>> = (0..scene.partitions).map(|p| client.end(TOPIC, p).ok()).collect();
    let committed_offsets = client
        .committed_offsets(GROUP, TOPIC, scene.partitions)
        .unwrap_or_default();
    let at = |partition: i32, end: i64| committed_offsets.contains(&(partition, end));
    ends.is_some_and(|ends| (0..).zip(ends).all(|(partition, end)| at(partition, end)))
}

/// Reads everything from every member after all writes. Stops after a while; the missing records then show in the
/// history.
pub fn read_all(scene: &Scene, timeout: Duration) {
    let until = Instant::now() + timeout;
    for via in 0..scene.members.len() {
        let mut client = MemberClient::new(scene.members[via], CHECK_TIMEOUT);
        for partition in 0..scene.partitions {
            let mut next = 0;
            while Instant::now() < until {
                let Ok(end) = client.end(TOPIC, partition) else {
                    std::thread::sleep(Duration::from_millis(100));
                    continue;
                };
                while next < end && read_on(scene, &mut client, via as u32, partition, &mut next).is_ok() {}
                if next >= end {
                    scene.recorder.add(&Event::End {
                        via: via as u32,
                        partition,
                        offset: end,
                    });
                    break;
                }
            }
        }
        query_offsets(scene, &mut client, via as u32);
    }
}
