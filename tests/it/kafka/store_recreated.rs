//! Producers that outlive their store: the node's data directory is deleted, the node restarted, and the topic declared
//! again. The producers keep their ids, which the new store has not issued.

use harness::install;
use harness::process::Process;
use harness::wait::TIMEOUT;
use rdkafka::ClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::message::{DeliveryResult, Message};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer, ProducerContext};
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;
use std::sync::mpsc::{Sender, channel};

/// Number of records that the producers write to each store.
const RECORDS: i64 = 3;

fn node() -> Process {
    let node = Process::with_database();
    node.script("USE NAMESPACE shop DATABASE orders; DEFINE TOPIC t;");
    node
}

fn wipe(node: &mut Process) {
    node.kill();
    std::fs::remove_dir_all(node.data()).expect("a directory");
    node.restart();
    node.script(
        "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; DEFINE TOPIC t;",
    );
}

/// Sends the result of each delivery: the offset, or the error.
struct Deliveries(Sender<Result<i64, String>>);

impl ClientContext for Deliveries {}

impl ProducerContext for Deliveries {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        let reported = match result {
            Ok(message) => Ok(message.offset()),
            Err((error, _)) => Err(error.to_string()),
        };
        self.0.send(reported).expect("somebody listens");
    }
}

#[test]
fn librdkafka_goes_on_in_a_store_that_was_wiped() {
    let mut node = node();
    let (deliveries, delivered) = channel();
    let producer: BaseProducer<Deliveries> = ClientConfig::new()
        .set("bootstrap.servers", node.bootstrap())
        .set("enable.idempotence", "true")
        .set("topic.metadata.propagation.max.ms", "300000")
        .create_with_context(Deliveries(deliveries))
        .expect("a producer");
    for store in 0..3 {
        if store > 0 {
            wipe(&mut node);
        }
        for offset in 0..RECORDS {
            let record = BaseRecord::<(), str>::to("t").payload("x");
            producer.send(record).map_err(|(error, _)| error).expect("taken");
            producer.flush(TIMEOUT).expect("a response");
            assert_eq!(delivered.recv(), Ok(Ok(offset)), "store {store}");
        }
    }
    assert_eq!(producer.client().fatal_error(), None);
}

#[test]
#[ignore = "needs Java"]
fn java_goes_on_in_a_store_that_was_wiped() {
    let mut command = install::java();
    let mut node = node();
    let mut java = command
        .arg(install::program("java/Lines.java"))
        .args([&node.bootstrap(), "t"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("Java runs");
    let mut input = java.stdin.take().expect("piped");
    let output = java.stdout.take().expect("piped");
    let mut output = BufReader::new(output).lines();
    for store in 0..3 {
        if store > 0 {
            wipe(&mut node);
        }
        for offset in 0..RECORDS {
            input.write_all(b"x\n").expect("it reads");
            let reported = output.next().expect("a response").expect("a line");
            assert_eq!(reported, offset.to_string(), "store {store}");
        }
    }
    drop(input);
    assert!(java.wait().expect("it ends").success());
}
