//! Clients in three languages that produce and consume at the same time, and report what they observe.

use super::history::ClientReport;
use harness::install;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext, Rebalance};
use rdkafka::error::KafkaError;
use rdkafka::message::{DeliveryResult, Message};
use rdkafka::producer::{BaseRecord, Producer, ProducerContext, ThreadedProducer};
use rdkafka::types::RDKafkaErrorCode;
use rdkafka::{ClientContext, Offset, TopicPartitionList};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

const BURST: u64 = 12;
const PAUSE: Duration = Duration::from_millis(100);
const COMMIT_EVERY: Duration = Duration::from_millis(300);
/// Errors that are expected while the group's coordinator changes, or when the only connection was closed.
const REPORTED: [RDKafkaErrorCode; 4] = [
    RDKafkaErrorCode::AllBrokersDown,
    RDKafkaErrorCode::NotCoordinator,
    RDKafkaErrorCode::CoordinatorLoadInProgress,
    RDKafkaErrorCode::CoordinatorNotAvailable,
];

#[derive(Clone, Default)]
pub struct Task {
    pub bootstrap: String,
    pub topic: String,
    pub group: String,
    pub partitions: i32,
    pub key_bytes: usize,
    /// Further properties of the Java client, and of librdkafka, as `name=value`.
    pub java_settings: Vec<String>,
    pub librdkafka_settings: Vec<String>,
}

impl Task {
    /// The configuration of a client in this process.
    pub fn config(&self) -> ClientConfig {
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", &self.bootstrap)
            .set("reconnect.backoff.max.ms", "500");
        for setting in &self.librdkafka_settings {
            let (name, value) = setting.split_once('=').expect("a name and a value");
            config.set(name, value);
        }
        config
    }
}

/// Sends a client's reports, with its name.
#[derive(Clone)]
pub struct Reporter {
    pub name: &'static str,
    pub to: Sender<(&'static str, ClientReport)>,
}

impl Reporter {
    fn report(&self, said: ClientReport) {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let at = since.as_micros() as u64;
        // If the test has failed, the receiver may be gone.
        let _ = self.to.send((self.name, ClientReport { at, ..said }));
    }

    fn failed(&self, why: String) {
        self.report(ClientReport {
            failed: Some(why),
            ..ClientReport::default()
        });
    }
}

pub enum Client {
    Program(Program),
    Within(LocalClient),
}

impl Client {
    pub fn python(reporter: Reporter, task: &Task) -> Self {
        let mut command = Command::new(install::python());
        command.arg(install::program("balanced.py"));
        Self::Program(Program::start(command, reporter, task, &task.librdkafka_settings))
    }

    pub fn java(reporter: Reporter, task: &Task) -> Self {
        let mut command = install::java();
        command.arg(install::program("java/Balanced.java"));
        Self::Program(Program::start(command, reporter, task, &task.java_settings))
    }

    pub fn rust(reporter: Reporter, task: &Task) -> Self {
        Self::Within(LocalClient::start(reporter, task))
    }

    /// Stops producing, but continues to consume.
    pub fn enough(&mut self) {
        match self {
            Self::Program(program) => {
                let stdin = program.stdin.as_mut().expect("not ended");
                stdin.write_all(b"enough\n").expect("it listens");
            }
            Self::Within(within) => within.enough.store(true, Ordering::Relaxed),
        }
    }

    /// Ends the client, after it has committed its offsets and left its group.
    pub fn end(&mut self) {
        match self {
            Self::Program(program) => program.stdin = None,
            Self::Within(within) => within.end.store(true, Ordering::Relaxed),
        }
    }
}

pub struct Program {
    child: Child,
    stdin: Option<ChildStdin>,
}

impl Program {
    fn start(mut command: Command, reporter: Reporter, task: &Task, settings: &[String]) -> Self {
        let mut child = command
            .args([&task.bootstrap, &task.topic, &task.group, reporter.name])
            .arg(task.partitions.to_string())
            .arg(task.key_bytes.to_string())
            .args(settings)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        std::thread::spawn(move || {
            let mut left = false;
            for line in lines.map_while(Result::ok) {
                match serde_json::from_str::<ClientReport>(&line) {
                    Ok(said) => {
                        left |= said.left;
                        drop(reporter.to.send((reporter.name, said)));
                    }
                    Err(error) => reporter.failed(format!("{line}: {error}")),
                }
            }
            if !left {
                reporter.failed("it ended early".to_owned());
            }
        });
        Self {
            stdin: child.stdin.take(),
            child,
        }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A client in this process.
pub struct LocalClient {
    enough: Arc<AtomicBool>,
    end: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl LocalClient {
    fn start(reporter: Reporter, task: &Task) -> Self {
        let enough = Arc::<AtomicBool>::default();
        let end = Arc::<AtomicBool>::default();
        let producing = {
            let reporter = reporter.clone();
            let task = task.clone();
            let enough = enough.clone();
            std::thread::spawn(move || produce(reporter, &task, &enough))
        };
        let consuming = {
            let task = task.clone();
            let end = end.clone();
            std::thread::spawn(move || consume(reporter, &task, &end))
        };
        Self {
            enough,
            end,
            threads: vec![producing, consuming],
        }
    }
}

impl Drop for LocalClient {
    fn drop(&mut self) {
        self.enough.store(true, Ordering::Relaxed);
        self.end.store(true, Ordering::Relaxed);
        if !std::thread::panicking() {
            for thread in self.threads.drain(..) {
                let _ = thread.join();
            }
        }
    }
}

struct Delivered(Reporter);

impl ClientContext for Delivered {}

impl ProducerContext for Delivered {
    type DeliveryOpaque = Box<u64>;

    fn delivery(&self, result: &DeliveryResult<'_>, number: Box<u64>) {
        match result {
            Ok(message) => self.0.report(ClientReport {
                acked: vec![(message.partition(), message.offset(), *number)],
                ..ClientReport::default()
            }),
            Err((error, _)) => self.0.failed(format!("{number} was not delivered: {error}")),
        }
    }
}

fn produce(reporter: Reporter, task: &Task, enough: &AtomicBool) {
    let producer: ThreadedProducer<Delivered> = task
        .config()
        .set("enable.idempotence", "true")
        .set("debug", "eos")
        .set("acks", "all")
        .set("linger.ms", "5")
        .set("message.timeout.ms", "300000")
        .create_with_context(Delivered(reporter.clone()))
        .expect("a producer");
    let mut sent = 0u64;
    while !enough.load(Ordering::Relaxed) {
        for _ in 0..BURST {
            let value = format!("{}-{sent}", reporter.name);
            let record = BaseRecord::<(), str, Box<u64>>::with_opaque_to(&task.topic, Box::new(sent))
                .partition((sent % task.partitions as u64) as i32)
                .payload(&value);
            match producer.send(record) {
                Ok(()) => sent += 1,
                Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), _)) => break,
                Err((error, _)) => return reporter.failed(format!("producing: {error}")),
            }
        }
        std::thread::sleep(PAUSE);
    }
    if let Err(error) = producer.flush(Duration::from_secs(300)) {
        reporter.failed(format!("flushing: {error}"));
    }
    reporter.report(ClientReport {
        sent: Some(sent),
        ..ClientReport::default()
    });
}

/// Next offsets of records that were read but not committed.
struct Pending {
    reporter: Reporter,
    topic: String,
    next: Mutex<BTreeMap<i32, i64>>,
}

impl Pending {
    fn commit(&self, consumer: &BaseConsumer<Self>) {
        let pending = std::mem::take(&mut *self.next.lock().expect("lock"));
        if pending.is_empty() {
            return;
        }
        let mut list = TopicPartitionList::new();
        for (partition, next) in &pending {
            list.add_partition_offset(&self.topic, *partition, Offset::Offset(*next))
                .expect("an offset");
        }
        match consumer.commit(&list, CommitMode::Sync) {
            Ok(()) => self.reporter.report(ClientReport {
                committed: pending.into_iter().collect(),
                ..ClientReport::default()
            }),
            Err(error) => {
                eprintln!("not committed: {error}");
                self.next.lock().expect("lock").extend(pending);
            }
        }
    }
}

impl ClientContext for Pending {}

impl ConsumerContext for Pending {
    fn pre_rebalance(&self, consumer: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        let partitions = |list: &TopicPartitionList| list.elements().iter().map(|one| one.partition()).collect();
        match rebalance {
            Rebalance::Assign(list) => self.reporter.report(ClientReport {
                assigned: partitions(list),
                ..ClientReport::default()
            }),
            Rebalance::Revoke(list) => {
                self.commit(consumer);
                self.next.lock().expect("lock").clear();
                self.reporter.report(ClientReport {
                    revoked: partitions(list),
                    ..ClientReport::default()
                });
            }
            Rebalance::Error(error) => eprintln!("rebalancing: {error}"),
        }
    }
}

fn consume(reporter: Reporter, task: &Task, end: &AtomicBool) {
    let pending = Pending {
        reporter: reporter.clone(),
        topic: task.topic.clone(),
        next: Mutex::default(),
    };
    let consumer: BaseConsumer<Pending> = task
        .config()
        .set("group.id", &task.group)
        .set("partition.assignment.strategy", "range")
        .set("auto.offset.reset", "earliest")
        .set("enable.auto.commit", "false")
        .create_with_context(pending)
        .expect("a consumer");
    consumer.subscribe(&[&task.topic]).expect("a subscription");
    let mut committed_at = Instant::now();
    while !end.load(Ordering::Relaxed) {
        match consumer.poll(Duration::from_millis(100)) {
            None => {}
            // The client only reports errors that it retries by itself.
            Some(Err(error)) if error.rdkafka_error_code().is_some_and(|code| REPORTED.contains(&code)) => {
                eprintln!("consuming: {error}");
            }
            Some(Err(error)) => reporter.failed(format!("consuming: {error}")),
            Some(Ok(message)) => {
                let partition = message.partition();
                let offset = message.offset();
                let value = String::from_utf8_lossy(message.payload().unwrap_or_default()).into_owned();
                let next = &consumer.context().next;
                next.lock().expect("lock").insert(partition, offset + 1);
                reporter.report(ClientReport {
                    read: vec![(partition, offset, value)],
                    ..ClientReport::default()
                });
            }
        }
        if committed_at.elapsed() > COMMIT_EVERY {
            consumer.context().commit(&consumer);
            committed_at = Instant::now();
        }
    }
    consumer.context().commit(&consumer);
    drop(consumer);
    reporter.report(ClientReport {
        left: true,
        ..ClientReport::default()
    });
}
