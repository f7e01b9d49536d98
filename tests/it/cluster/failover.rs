//! Failover: kills leaders in a store of three members while idempotent producers write to all partitions.
//!
//! In the test suite, it kills a few leaders, and checks the stored records and what a consumer has read. By hand, it
//! also measures many failovers on an otherwise idle machine:
//!
//! ```text
//! TESSARIDB_FAILOVERS=50 cargo test --test it -- --nocapture leaders_that_are_killed
//! ```
//!
//! This prints the time from each kill to the first acknowledgement of a record sent after it, for each partition that
//! the killed member led.

use crate::support::acknowledged::Acknowledged;
use crate::support::load::{Load, Stream};
use crate::support::requests::{batch, fetch_one, produce_one};
use chaos::Table;
use harness::cluster::Cluster;
use harness::requests::topic_name;
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::ResponseError::{NotLeaderOrFollower, OffsetOutOfRange};
use kafka_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use kafka_protocol::messages::{ApiKey, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{ClientConfig, Message, Offset, TopicPartitionList};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const MEMBERS: usize = 3;
const PARTITIONS: usize = 6;
const TOPIC: &str = "shop.orders.led";
const STREAM: Stream = Stream {
    topic: TOPIC,
    partitions: PARTITIONS,
    interval: Duration::from_millis(20),
};

fn kills() -> usize {
    std::env::var("TESSARIDB_FAILOVERS")
        .ok()
        .and_then(|n| n.parse().ok())
        .unwrap_or(2)
}

/// A consumer that reads all partitions from their beginning. It must recover from errors, as it has no other cluster.
struct Follower {
    stop: Arc<AtomicBool>,
    read: Arc<AtomicU64>,
    thread: JoinHandle<()>,
}

impl Follower {
    fn start(bootstrap: &str) -> Self {
        let consumer: BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", bootstrap)
            .set("group.id", "unused")
            .set("enable.auto.commit", "false")
            .set("auto.offset.reset", "error")
            .create()
            .expect("a consumer");
        let mut list = TopicPartitionList::new();
        for partition in 0..PARTITIONS as i32 {
            list.add_partition_offset(TOPIC, partition, Offset::Offset(0))
                .expect("an offset");
        }
        consumer.assign(&list).expect("assigned");
        let stop = Arc::<AtomicBool>::default();
        let read = Arc::<AtomicU64>::default();
        let stopped = stop.clone();
        let count = read.clone();
        let thread = std::thread::spawn(move || {
            let mut next = [0; PARTITIONS];
            while !stopped.load(Ordering::Relaxed) {
                match consumer.poll(Duration::from_millis(100)) {
                    Some(Ok(message)) => {
                        let next = &mut next[message.partition() as usize];
                        assert_eq!(message.offset(), *next, "partition {}", message.partition());
                        *next += 1;
                        count.fetch_add(1, Ordering::Relaxed);
                    }
                    Some(Err(error)) => {
                        let lost = [Code::OffsetOutOfRange, Code::AutoOffsetReset, Code::LogTruncation];
                        let code = error.rdkafka_error_code();
                        assert!(!code.is_some_and(|code| lost.contains(&code)), "{error} at {next:?}");
                    }
                    None => {}
                }
            }
        });
        Self { stop, read, thread }
    }

    fn finish(self, sent: u64) {
        until("not all is read by who follows", || {
            self.thread.is_finished() || self.read.load(Ordering::Relaxed) == sent
        });
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("its place was never refused");
    }
}

#[test]
fn leaders_that_are_killed_cost_nothing_that_was_acknowledged() {
    let mut cluster = Cluster::form_with_arguments(MEMBERS, &Table::FLAGS);
    cluster.define_topic("led", PARTITIONS);
    let bootstrap: Vec<String> = cluster.nodes.iter().map(|node| node.bootstrap()).collect();
    let acknowledged = Acknowledged::default();
    let load = Load::start(&acknowledged, &bootstrap.join(","), STREAM);
    let follower = Follower::start(&bootstrap.join(","));
    let table = Table::start(&bootstrap.join(",")).expect("a compacted topic");
    let mut gaps = Vec::new();
    let all: Vec<usize> = (0..MEMBERS).collect();
    for kill in 0..kills() {
        // Kill the leader of the next partition, whether its preferred leader has returned or not.
        let leaders = cluster.leading_members("led");
        let victim = leaders[kill % PARTITIONS];
        let led: Vec<usize> = (0..PARTITIONS).filter(|p| leaders[*p] == victim).collect();
        // Before each kill, all partitions must make progress.
        for partition in 0..PARTITIONS {
            let next = load.next(partition);
            until("a partition stands still", || {
                acknowledged.first_from(partition as i32, next).is_some()
            });
        }
        let killed = Instant::now();
        cluster.nodes[victim].kill();
        let next: Vec<u64> = led.iter().map(|partition| load.next(*partition)).collect();
        let mut worst = Duration::ZERO;
        for (partition, next) in led.iter().zip(next) {
            let mut first = None;
            until("nothing is acknowledged", || {
                first = acknowledged.first_from(*partition as i32, next);
                first.is_some()
            });
            let gap = first.expect("acknowledged").duration_since(killed);
            worst = worst.max(gap);
            gaps.push(gap);
        }
        eprintln!("kill {kill} of member {victim}, partitions {led:?}: {worst:?}");
        cluster.nodes[victim].restart();
        cluster.until_members("it is back", &all, |info| info.voting() == MEMBERS);
    }
    let sent = load.finish();
    assert_eq!(acknowledged.count(), sent, "all was acknowledged in the end");
    follower.finish(sent);
    table.finish().expect("the compacted topic");
    gaps.sort();
    let at = |share: usize| gaps[(gaps.len() - 1) * share / 100];
    eprintln!(
        "{} gaps of {} kills: p50 {:?}, p99 {:?}, max {:?}; {sent} records",
        gaps.len(),
        kills(),
        at(50),
        at(99),
        at(100)
    );
    for bootstrap in &bootstrap {
        acknowledged.check(bootstrap, TOPIC, PARTITIONS as i32);
    }
}

/// Regression: a consumer that had read from the next leader was sent back to the start of its partition.
#[test]
#[ignore = "slow"]
fn a_leader_that_is_cut_off_resets_no_consumer() {
    let cluster = Cluster::form(MEMBERS);
    cluster.define_topic("led", 1);
    cluster.until_healthy(&[0, 1, 2]);
    let leader = cluster.leading_members("led")[0];
    let [mut fetches, mut epochs] = [(); 2].map(|()| Wire::connect(cluster.nodes[leader].kafka));
    until("a record is stored", || {
        produce_one(&mut fetches, TOPIC, batch(1)).0 == 0
    });
    let partition = OffsetForLeaderPartition::default().with_leader_epoch(1000);
    let topic = OffsetForLeaderTopic::default()
        .with_topic(topic_name(TOPIC))
        .with_partitions(vec![partition]);
    let validation = OffsetForLeaderEpochRequest::default().with_topics(vec![topic]);
    // Both at once, so that they arrive before the leader resigns.
    let mut error_codes = || {
        let sent = epochs.send(ApiKey::OffsetForLeaderEpoch, 4, &validation);
        let fetched = fetch_one(&mut fetches, TOPIC, 1000);
        let validated: OffsetForLeaderEpochResponse = epochs.receive(ApiKey::OffsetForLeaderEpoch, 4, sent);
        [fetched.error_code, validated.topics[0].partitions[0].error_code]
    };
    until("a majority confirms the leadership", || {
        error_codes() == [OffsetOutOfRange.code(), 0]
    });

    for member in (0..MEMBERS).filter(|member| *member != leader) {
        cluster.nodes[member].freeze();
    }
    assert_eq!(error_codes(), [NotLeaderOrFollower.code(); 2]);
}
