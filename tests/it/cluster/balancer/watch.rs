//! Runs clients, and waits for their progress.

use super::client::{Client, Reporter, Task};
use super::history::{ClientReport, History, Log};
use super::{PARTITIONS, TOPIC};
use crate::support::acknowledged::{next, watermarks};
use harness::wait::TIMEOUT;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::{Message, Offset, TopicPartitionList};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// Running clients. Each writes to all partitions of the topic, and all read it in one group.
pub struct Watch {
    task: Task,
    clients: Vec<Client>,
    /// Where [`Self::longest_waits`] begins, in microseconds since the epoch.
    since: u64,
    history: History,
    said: Receiver<(&'static str, ClientReport)>,
    left: usize,
}

impl Watch {
    /// Starts `python`, `java` or `rust` clients, and waits until all have partitions. The first two write keys of
    /// `key_bytes`.
    pub fn start(bootstrap: &str, names: &[&'static str], key_bytes: usize) -> Self {
        Self::start_task(Self::task(bootstrap, key_bytes), names)
    }

    /// What the clients of [`Self::start`] do.
    pub fn task(bootstrap: &str, key_bytes: usize) -> Task {
        Task {
            bootstrap: bootstrap.to_owned(),
            topic: TOPIC.to_owned(),
            group: "balanced".to_owned(),
            partitions: PARTITIONS,
            key_bytes,
            ..Task::default()
        }
    }

    /// Like [`Self::start`], for any topic and group.
    pub fn start_task(task: Task, names: &[&'static str]) -> Self {
        let (to, said) = channel();
        let start = |&name| {
            let reporter = Reporter { name, to: to.clone() };
            match name {
                "python" => Client::python(reporter, &task),
                "java" => Client::java(reporter, &task),
                _ => Client::rust(reporter, &task),
            }
        };
        let mut watch = Self {
            clients: names.iter().map(start).collect(),
            task,
            since: 0,
            history: History::default(),
            said,
            left: 0,
        };
        watch.until("all read", |watch| {
            names.iter().all(|name| watch.history.has_read(name))
        });
        watch.goes_on("the clients begin");
        watch.longest_waits();
        watch
    }

    /// Receives reports until the condition holds.
    pub fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        let start = Instant::now();
        while !holds(self) {
            // Receive in short intervals, because the condition may also depend on members, which send no reports.
            let end = Instant::now() + Duration::from_millis(100);
            while let Ok((client, said)) = self.said.recv_timeout(end.saturating_duration_since(Instant::now())) {
                assert_eq!(said.failed, None, "{client}");
                self.left += usize::from(said.left);
                self.history.add(client, said);
            }
            let acked = self.history.acked();
            assert!(
                start.elapsed() < 5 * TIMEOUT,
                "{what}: {acked:?} acknowledged, read up to {:?}",
                self.history.ends()
            );
        }
    }

    /// Waits until each client has written to each partition, and these records were read.
    pub fn goes_on(&mut self, what: &str) {
        // A producer has up to five batches on their way, which may have been stored already.
        for _ in 0..6 {
            let before = self.history.acked().clone();
            self.until(what, |watch| {
                let now = watch.history.acked();
                now.len() == watch.clients.len() * watch.task.partitions as usize
                    && now.iter().all(|(key, offset)| Some(offset) > before.get(key))
            });
        }
        let written = self.history.acked().clone();
        self.until(what, |watch| {
            written
                .iter()
                .all(|((_, partition), offset)| watch.history.ends().get(partition) > Some(offset))
        });
    }

    /// Lets the clients work for a time.
    pub fn pass(&mut self, time: Duration) {
        let start = Instant::now();
        self.until("time passes", |_| start.elapsed() >= time);
    }

    /// Describes the longest waits for a partition since the last call.
    pub fn longest_waits(&mut self) -> String {
        let now = UNIX_EPOCH.elapsed().expect("a clock").as_micros() as u64;
        let waits = self.history.longest_waits(std::mem::replace(&mut self.since, now));
        format!("longest waits in ms: {waits:?}")
    }

    /// Ends the clients, and checks their reports against the topic.
    pub fn finish(mut self) -> Result<(), String> {
        self.clients.iter_mut().for_each(Client::enough);
        self.until("all end producing", |watch| {
            watch
                .history
                .acked()
                .keys()
                .all(|(client, _)| watch.history.sent(client).is_some())
        });
        let log = read_all(&self.task);
        let ends: Vec<i64> = log.values().map(|values| values.len() as i64).collect();
        self.until("all is read", |watch| watch.history.ends().values().eq(&ends));
        self.clients.iter_mut().for_each(Client::end);
        self.until("all leave", |watch| watch.left >= watch.clients.len());
        self.history.check(&log, self.task.partitions)
    }
}

/// Reads every partition from its beginning, without a group.
pub fn read_all(task: &Task) -> Log {
    let consumer: BaseConsumer = task
        .config()
        .set("group.id", "none")
        .set("check.crcs", "true")
        .create()
        .expect("a consumer");
    let mut log = Log::new();
    for partition in 0..task.partitions {
        let (low, high) = watermarks(&consumer, &task.topic, partition);
        assert_eq!(low, 0);
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(&task.topic, partition, Offset::Offset(0))
            .expect("an offset");
        consumer.assign(&list).expect("an assignment");
        let mut values = Vec::new();
        while (values.len() as i64) < high {
            let message = next(&consumer);
            assert_eq!(message.offset(), values.len() as i64, "offsets are dense");
            values.push(String::from_utf8_lossy(message.payload().unwrap_or_default()).into_owned());
        }
        log.insert(partition, values);
    }
    log
}
