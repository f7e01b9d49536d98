//! Members of a consumer group, each on its own thread, and a shared record of their events.

use harness::wait::{TIMEOUT, until};
use rdkafka::ClientConfig;
use rdkafka::client::ClientContext;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext, Rebalance};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{BorrowedMessage, Message};
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Events of all members of a group.
#[derive(Default)]
pub struct Ledger {
    pub bootstrap: String,
    pub topic: String,
    pub owners: Mutex<HashMap<i32, usize>>,
    /// How often each record was read.
    pub read: Mutex<HashMap<(i32, i64), usize>>,
    /// The highest offset read in each partition.
    furthest: Mutex<HashMap<i32, i64>>,
    /// Errors found so far.
    wrong: Mutex<Vec<String>>,
    /// The errors that polls and commits have returned. The members go on after them.
    pub client_errors: Mutex<Vec<KafkaError>>,
    /// The text of each authentication error. A poll returns only the code.
    pub authentication_errors: Mutex<Vec<String>>,
}

impl Ledger {
    /// A ledger for a group that reads `topic` through `bootstrap`.
    pub fn new(bootstrap: &str, topic: &str) -> Arc<Self> {
        Arc::new(Self {
            bootstrap: bootstrap.to_owned(),
            topic: topic.to_owned(),
            ..Self::default()
        })
    }

    /// Number of different records that were read.
    pub fn count(&self) -> usize {
        self.read.lock().unwrap().len()
    }

    /// Waits until this number of records was read. The deadline restarts with every progress.
    pub fn wait(&self, records: usize) {
        while self.count() < records {
            let before = self.count();
            until("the group reads on", || self.count() > before);
        }
    }

    /// Number of partitions that a member owns now.
    pub fn partitions_of(&self, member: usize) -> usize {
        self.owners.lock().unwrap().values().filter(|m| **m == member).count()
    }

    fn note(&self, (partition, offset): (i32, i64)) {
        *self.read.lock().unwrap().entry((partition, offset)).or_default() += 1;
        let mut furthest = self.furthest.lock().unwrap();
        let last = furthest.entry(partition).or_insert(offset);
        if offset > *last + 1 {
            let passed = format!("{partition}/{offset} was read after {last}");
            self.wrong.lock().unwrap().push(passed);
        }
        *last = offset.max(*last);
    }

    /// Checks that no record was read twice or skipped, and no partition had two owners.
    pub fn check(&self) {
        assert_eq!(*self.wrong.lock().unwrap(), Vec::<String>::new());
        let read = self.read.lock().unwrap();
        let twice = read.iter().filter(|(_, n)| **n > 1);
        let twice: Vec<_> = twice.collect();
        assert!(twice.is_empty(), "read twice: {twice:?}");
    }
}

struct Events {
    member: usize,
    ledger: Arc<Ledger>,
    rebalances: Arc<AtomicUsize>,
}

impl ClientContext for Events {
    fn error(&self, error: KafkaError, reason: &str) {
        if error == KafkaError::Global(RDKafkaErrorCode::Authentication) {
            let mut errors = self.ledger.authentication_errors.lock().unwrap();
            errors.push(reason.to_owned());
        }
    }
}

impl ConsumerContext for Events {
    fn pre_rebalance(&self, _: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        self.rebalances.fetch_add(1, SeqCst);
        if let Rebalance::Revoke(partitions) = rebalance {
            let mut owners = self.ledger.owners.lock().unwrap();
            for partition in partitions.elements() {
                if owners.get(&partition.partition()) == Some(&self.member) {
                    owners.remove(&partition.partition());
                }
            }
        }
    }

    fn post_rebalance(&self, _: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        if let Rebalance::Assign(partitions) = rebalance {
            let mut owners = self.ledger.owners.lock().unwrap();
            for partition in partitions.elements() {
                let had = owners.insert(partition.partition(), self.member);
                if let Some(other) = had.filter(|other| *other != self.member) {
                    let both = format!(
                        "partition {} has members {other} and {}",
                        partition.partition(),
                        self.member
                    );
                    self.ledger.wrong.lock().unwrap().push(both);
                }
            }
        }
    }
}

/// A consumer on its own thread. It commits every record that it reads.
pub struct Member {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
    pub rebalances: Arc<AtomicUsize>,
}

impl Member {
    /// Joins the group as `member`, with additional client settings.
    pub fn start(ledger: &Arc<Ledger>, member: usize, settings: &[(&str, &str)]) -> Self {
        Self::start_batched(ledger, member, settings, 1)
    }

    /// Like [`Self::start`], but reads up to `max_records` before it commits. It keeps up with a steady load even if
    /// commits are slow.
    pub fn start_batched(ledger: &Arc<Ledger>, member: usize, settings: &[(&str, &str)], max_records: usize) -> Self {
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", &ledger.bootstrap)
            .set("auto.offset.reset", "earliest")
            .set("enable.auto.commit", "false")
            .set("topic.metadata.refresh.interval.ms", "1000");
        if !settings.contains(&CONSUMER_PROTOCOL) {
            config.set("heartbeat.interval.ms", "200");
        }
        for (name, value) in settings {
            config.set(*name, *value);
        }
        let rebalances = Arc::new(AtomicUsize::new(0));
        let events = Events {
            member,
            ledger: ledger.clone(),
            rebalances: rebalances.clone(),
        };
        let consumer: BaseConsumer<Events> = config.create_with_context(events).unwrap();
        consumer.subscribe(&[&ledger.topic]).unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let ledger = ledger.clone();
        let thread = std::thread::spawn(move || {
            while !stopped.load(SeqCst) {
                read_and_commit(&consumer, &ledger, max_records);
            }
            leave(consumer, member, &ledger);
        });
        Self {
            stop,
            thread: Some(thread),
            rebalances,
        }
    }

    pub fn stop(mut self) {
        self.stop.store(true, SeqCst);
        self.thread.take().unwrap().join().unwrap();
    }
}

/// Reads the records that have arrived, and commits the last one of each partition.
fn read_and_commit(consumer: &BaseConsumer<Events>, ledger: &Ledger, max_records: usize) {
    let mut last = HashMap::new();
    for _ in 0..max_records {
        let wait_ms = if last.is_empty() { 50 } else { 0 };
        match consumer.poll(Duration::from_millis(wait_ms)) {
            Some(Ok(message)) => {
                ledger.note((message.partition(), message.offset()));
                last.insert(message.partition(), message);
            }
            Some(Err(error)) => ledger.client_errors.lock().unwrap().push(error),
            None => break,
        }
    }
    for message in last.values() {
        commit(consumer, message, ledger);
    }
}

/// Commits. Retries during rebalances and restarts.
fn commit(consumer: &BaseConsumer<Events>, message: &BorrowedMessage<'_>, ledger: &Ledger) {
    let start = Instant::now();
    let mut errors = Vec::new();
    while let Err(error) = consumer.commit_message(message, CommitMode::Sync) {
        errors.push(error.rdkafka_error_code());
        errors.dedup();
        if start.elapsed() > TIMEOUT {
            let late = format!("{}/{} not committed: {errors:?}", message.partition(), message.offset());
            return ledger.wrong.lock().unwrap().push(late);
        }
        ledger.client_errors.lock().unwrap().push(error);
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Leaves the group: releases the partitions, then closes. A static member keeps its membership.
fn leave(consumer: BaseConsumer<Events>, member: usize, ledger: &Ledger) {
    let is_static = consumer.context().member >= STATIC;
    if !is_static {
        consumer.unsubscribe();
        let start = Instant::now();
        while ledger.partitions_of(member) > 0 && start.elapsed() < TIMEOUT {
            let _ = consumer.poll(Duration::from_millis(5));
        }
    }
    drop(consumer);
}

/// The setting for the group protocol of KIP-848.
pub const CONSUMER_PROTOCOL: (&str, &str) = ("group.protocol", "consumer");

/// Members with this number or a higher one are static.
pub const STATIC: usize = 100;
