//! Dead letters of old and of large records, and their way back. [`super::on_kafka`] runs some cases on Kafka, too.

use super::trouble::file;
use super::{Broker, Connector, Reply, Run};
use harness::wait::{TIMEOUT, until};
use rdkafka::message::{Header, Headers, OwnedHeaders, OwnedMessage};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Message, Offset, Timestamp};

/// A topic and its dead-letter topic.
struct Topics<'a> {
    broker: &'a Broker,
    source: String,
    dead: String,
}

impl<'a> Topics<'a> {
    /// `setting` is that of the dead-letter topic.
    fn new(broker: &'a Broker, name: &str, setting: (&str, &str)) -> Self {
        Self {
            broker,
            source: broker.topic_with(name, 1, &[("retention.ms", "-1"), ("max.message.bytes", "1048588")]),
            dead: broker.topic_with(&format!("{name}_dead"), 1, &[setting]),
        }
    }

    fn record<'r>(&'r self, value: &'r [u8]) -> BaseRecord<'r, [u8], [u8]> {
        BaseRecord::to(&self.source).key(&b"k"[..]).payload(value)
    }

    fn write(&self, record: BaseRecord<'_, [u8], [u8]>) {
        let mut client = self.broker.client();
        client
            .set("compression.type", "zstd")
            .set("message.max.bytes", "10000000");
        let producer: BaseProducer = client.create().expect("a producer");
        producer.send(record).map_err(|(e, _)| e).expect("space in the queue");
        producer.flush(TIMEOUT).expect("acknowledged");
    }

    /// Runs a connector until it has committed `count` records, which the run refuses. The run accepts all later ones.
    fn refuse(&self, count: i64) -> (Connector, Run) {
        let run = Run::judging(|_| Reply::Status(422));
        let file = file(&self.source, &run.url, &self.dead)
            .replace("[deliver]", "value = \"bytes\"\norder = \"partition\"\n[deliver]")
            .replace("attempts = 3", "refusals = 100");
        let mut connector = Connector::start(self.broker, &self.source, &file);
        connector.wait("all are dead letters", |state| {
            state["partitions"][0]["committed"] == count
        });
        until("they are committed", || {
            self.broker.committed(&self.source, &self.source) == Offset::Offset(count)
        });
        assert!(connector.terminate().success());
        run.judge(|_| Reply::Status(202));
        (connector, run)
    }

    /// Refuses and redrives `count` records, and compares their events. Returns the dead letters.
    fn round_trip(&self, count: usize) -> Vec<OwnedMessage> {
        let (connector, run) = self.refuse(count as i64);
        let (status, printed) = connector.redrive(&[]);
        assert_eq!(status, Some(0), "{printed}");
        let book = run.book();
        let (refused, redriven) = book.first.split_at(count);
        assert!(refused == redriven, "the redriven events differ");
        self.broker.read(&self.dead, count)
    }
}

fn header<'a>(message: &'a OwnedMessage, name: &str) -> Option<&'a [u8]> {
    message.headers()?.iter().find(|header| header.key == name)?.value
}

fn references(dead_letters: &[OwnedMessage]) -> Vec<bool> {
    dead_letters
        .iter()
        .map(|dead_letter| header(dead_letter, "tessari.too-large").is_some())
        .collect()
}

/// Bytes that no codec compresses.
fn noise(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    rand::fill(&mut bytes[..]);
    bytes
}

pub fn old_records_get_the_present_time(broker: &Broker) {
    const DAY_MS: i64 = 86_400_000;
    let topics = Topics::new(broker, "old", ("retention.ms", &(7 * DAY_MS).to_string()));
    let now = Timestamp::now().to_millis().expect("a time");
    let old = now - 10 * DAY_MS;
    topics.write(topics.record(b"1").timestamp(old));
    let message = &topics.round_trip(1)[0];
    assert!(message.timestamp().to_millis() >= Some(now), "{message:?}");
    assert_eq!(header(message, "tessari.timestamp"), Some(old.to_string().as_bytes()));
}

pub fn large_records_block_no_key(broker: &Broker) {
    let topics = Topics::new(broker, "largest", ("max.message.bytes", "1048588"));
    // lz4 finds no repetitions in this text, but zstd and gzip save a quarter.
    let text = noise(1_200_000).iter().map(|byte| b'0' + byte % 64).collect();
    // The third value leaves no space for one more header, even in its own topic.
    for value in [noise(1_048_400), text, noise(1_048_500), noise(1)] {
        topics.write(topics.record(&value));
    }
    assert_eq!(references(&topics.round_trip(4)), [true, false, true, false]);
}

pub fn deleted_records_are_reported(broker: &Broker) {
    let topics = Topics::new(broker, "deleted", ("max.message.bytes", "2000"));
    topics.write(topics.record(&noise(5_000)));
    topics.write(topics.record(&noise(5_000)));
    let (connector, run) = topics.refuse(2);
    broker.delete_records(&topics.source, 1);
    let (status, printed) = connector.redrive(&[]);
    assert_eq!(status, Some(1), "{printed}");
    assert!(
        printed.contains("deleted-0-0-") && printed.contains("is gone"),
        "{printed}"
    );
    assert!(printed.contains("1 dead letters accepted"), "{printed}");
    let events = run.book().first.clone();
    assert_eq!((events.len(), &events[2].0), (3, &events[1].0));
    assert!(connector.redrive(&[]).1.contains("0 dead letters accepted"));
}

#[test]
#[ignore = "slow"]
fn a_dead_letter_has_the_present_time_and_the_old_one_in_a_header() {
    old_records_get_the_present_time(&Broker::start());
}

#[test]
#[ignore = "slow"]
fn a_dead_letter_is_whole_if_a_codec_makes_it_fit_and_else_names_its_record() {
    large_records_block_no_key(&Broker::start());
}

#[test]
#[ignore = "slow"]
fn redrive_reports_a_deleted_record_and_delivers_the_others() {
    deleted_records_are_reported(&Broker::start());
}

#[test]
#[ignore = "slow"]
fn large_keys_and_headers_return_through_a_small_dead_letter_topic() {
    let broker = Broker::start();
    let topics = Topics::new(&broker, "small", ("max.message.bytes", "350"));
    let large = noise(100_000);
    let own = Header {
        key: "own",
        value: Some(&large),
    };
    topics.write(topics.record(b"1").key(&large[..]));
    topics.write(topics.record(b"2").headers(OwnedHeaders::new().insert(own)));
    assert_eq!(references(&topics.round_trip(2)), [true, true]);
}

#[test]
#[ignore = "slow"]
fn dead_letters_that_are_too_large_only_together_stay_whole() {
    let broker = Broker::start();
    let topics = Topics::new(&broker, "together", ("max.message.bytes", "2000"));
    broker.produce(&topics.source, (0..100).map(|n| (n.to_string(), noise(1_000))));
    let run = Run::start();
    let _connector = Connector::start(&broker, "together", &file(&topics.source, &run.url, &topics.dead));
    assert_eq!(references(&broker.read(&topics.dead, 100)), [false; 100]);
}

#[test]
#[ignore = "slow"]
fn redrive_delivers_no_other_record_from_a_recreated_topic() {
    let broker = Broker::start();
    let topics = Topics::new(&broker, "replaced", ("max.message.bytes", "2000"));
    // In the new topic, their offsets are those of another record, of the end, and beyond the end.
    (0..3).for_each(|_| topics.write(topics.record(&noise(5_000))));
    let (connector, _run) = topics.refuse(3);
    broker.delete_topic(&topics.source);
    broker.topic("replaced", 1);
    topics.write(topics.record(&noise(5_000)));
    let (status, printed) = connector.redrive(&[]);
    assert_eq!((status, printed.matches("is gone").count()), (Some(1), 3), "{printed}");
    assert!(printed.contains("0 dead letters accepted"), "{printed}");
}
