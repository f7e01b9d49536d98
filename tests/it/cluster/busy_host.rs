//! A busy host is no fault: members that wait for a core must not take each other for gone.
//!
//! The test takes ten minutes, or `TESSARIDB_BUSY_SECONDS`.

use crate::resp::wire::Wire;
use crate::support::requests::elect_preferred_leaders;
use crate::support::setting;
use harness::cluster::Cluster;
use harness::daemon::Daemon;
use harness::process::Process;
use harness::wait::{TIMEOUT, until};
use parking_lot::Mutex;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::message::DeliveryResult;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer, ProducerContext};
use rdkafka::{ClientConfig, ClientContext, TopicPartitionList};
use std::fmt::Debug;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

const TOPIC: &str = "shop.orders.calm";
const BUSY_PROCESSES: usize = 30;
/// The pause between two writes of a client.
const INTERVAL: Duration = Duration::from_millis(50);

/// The time of the run, and the errors that applications see in it. A lost connection is one.
#[derive(Clone)]
struct Run {
    start: Instant,
    length: Duration,
    errors: Arc<Mutex<Vec<String>>>,
}

impl Run {
    fn report(&self, client: &str, error: impl Debug) {
        self.errors
            .lock()
            .push(format!("{:.1?}, {client}: {error:?}", self.start.elapsed()));
    }

    /// Calls `write` with rising numbers until the time is over. Returns their count.
    fn repeat(&self, mut write: impl FnMut(&str)) -> usize {
        let mut count = 0;
        while self.start.elapsed() < self.length {
            write(&count.to_string());
            count += 1;
            std::thread::sleep(INTERVAL);
        }
        count
    }

    fn write_by_kafka(&self, config: &ClientConfig, idempotence: &str) -> usize {
        let producer: BaseProducer<Self> = config
            .clone()
            .set("enable.idempotence", idempotence)
            .create_with_context(self.clone())
            .expect("a producer");
        let count = self.repeat(|id| {
            producer
                .send(BaseRecord::to(TOPIC).key(id).payload(id))
                .expect("space in the queue");
            producer.poll(Duration::ZERO);
        });
        producer.flush(TIMEOUT).expect("all is delivered");
        count
    }

    fn write_by_redis(&self, node: &Process) -> usize {
        let mut wire = Wire::connect(node.resp);
        self.repeat(|id| {
            let reply = wire.send(&["XADD", TOPIC, "*", "id", id]).map(|()| wire.next());
            if !matches!(&reply, Ok(Some(id)) if !id.starts_with('-')) {
                self.report("Redis", reply);
                wire = Wire::connect(node.resp);
            }
        })
    }

    fn write_by_http(&self, node: &Process) -> usize {
        self.repeat(|id| {
            let response = node.ask(&format!(
                "USE NAMESPACE shop DATABASE orders; CREATE calm = {{ id: '{id}' }}"
            ));
            if !matches!(response, Some((200, _))) {
                self.report("HTTP", response);
            }
        })
    }
}

impl ClientContext for Run {
    fn error(&self, error: KafkaError, reason: &str) {
        self.report("librdkafka", (error, reason));
    }
}

impl ProducerContext for Run {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        if let Err((error, _)) = result {
            self.report("producer", error);
        }
    }
}

impl ConsumerContext for Run {
    fn commit_callback(&self, result: KafkaResult<()>, _: &TopicPartitionList) {
        match result {
            Ok(()) | Err(KafkaError::ConsumerCommit(rdkafka::types::RDKafkaErrorCode::NoOffset)) => {}
            Err(error) => self.report("commit", error),
        }
    }
}

#[test]
#[ignore = "slow; alone"]
fn busy_processes_on_the_host_bring_no_client_an_error() {
    let cluster = Cluster::form(3);
    cluster.define_topic("calm", 6);
    cluster.until_whole();
    elect_preferred_leaders(&cluster.nodes[0]);
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", cluster.nodes[0].bootstrap());

    let seconds = setting("TESSARIDB_BUSY_SECONDS", 600);
    let spin = format!("while ((SECONDS <= {seconds})); do :; done");
    let log = "/dev/null".as_ref();
    let _busy =
        [(); BUSY_PROCESSES].map(|()| Daemon::spawn(Command::new("bash").args(["-c", &spin]), log).expect("bash"));
    let run = Run {
        start: Instant::now(),
        length: Duration::from_secs(seconds),
        errors: Arc::default(),
    };
    let consumer: BaseConsumer<Run> = config
        .clone()
        .set("group.id", "calm")
        .set("auto.offset.reset", "earliest")
        .create_with_context(run.clone())
        .expect("a consumer");
    consumer.subscribe(&[TOPIC]).expect("a subscription");
    let mut read = 0;
    let mut read_on = || {
        while let Some(polled) = consumer.poll(INTERVAL) {
            match polled {
                Ok(_) => read += 1,
                Err(error) => run.report("consumer", error),
            }
        }
        read
    };
    let written: usize = std::thread::scope(|scope| {
        let producers = ["true", "false"].map(|idempotence| scope.spawn(|| run.write_by_kafka(&config, idempotence)));
        let mut writers = Vec::from(producers);
        for node in &cluster.nodes {
            writers.push(scope.spawn(|| run.write_by_redis(node)));
            writers.push(scope.spawn(|| run.write_by_http(node)));
        }
        while !writers.iter().all(|writer| writer.is_finished()) {
            read_on();
        }
        writers.into_iter().map(|writer| writer.join().expect("a writer")).sum()
    });
    until("all is read", || read_on() >= written || !run.errors.lock().is_empty());
    let errors = run.errors.lock().clone();
    assert!(errors.is_empty(), "{errors:#?}");
    println!("{written} records in {seconds} s, without an error");
}
