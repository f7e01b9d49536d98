//! A topic is dropped and declared again under the same name, while clients write to it and read from it.

use crate::support::requests::{batch, create, produce_one, topic_id};
use crate::support::watcher::Watcher;
use differential::scenarios::requests::{commit, offsets};
use harness::cluster::Cluster;
use harness::process::Process;
use harness::requests::text;
use harness::wait::{TIMEOUT, until, until_some};
use harness::wire::Wire;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{ApiKey, OffsetCommitResponse, OffsetFetchResponse, TopicName};
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::message::DeliveryResult;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer, ProducerContext};
use rdkafka::types::RDKafkaErrorCode;
use rdkafka::{ClientContext, Message};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use uuid::Uuid;

const TOPIC: &str = "shop.orders.again";
const DECLARE: &str = "DEFINE TOPIC again PARTITIONS 4 BY id;";
/// Interval at which clients refresh their metadata, in ms.
const REFRESH: &str = "1000";

/// The results of deliveries. A record's value is the number of the topic that existed when it was sent.
#[derive(Clone, Default)]
struct Deliveries(Arc<Delivered>);

#[derive(Default)]
struct Delivered {
    /// Number of accepted records by topic number.
    taken: [AtomicU64; 4],
    given_up: Mutex<Vec<String>>,
}

impl ClientContext for Deliveries {}

impl ProducerContext for Deliveries {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        match result {
            Ok(message) => {
                let topic = message.payload().expect("a value")[0];
                self.0.taken[usize::from(topic)].fetch_add(1, Relaxed);
            }
            Err((error, _)) => self.0.given_up.lock().expect("a lock").push(error.to_string()),
        }
    }
}

/// Writes and reads while `again` drops and redeclares the topic, twice.
fn clients_go_on(bootstrap: &str, again: impl Fn()) {
    let deliveries = Deliveries::default();
    let producer: BaseProducer<Deliveries> = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("enable.idempotence", "true")
        .set("linger.ms", "2")
        // A busy machine may take long between drop and declaration.
        .set("topic.metadata.propagation.max.ms", "300000")
        .set("topic.metadata.refresh.interval.ms", REFRESH)
        .create_with_context(deliveries.clone())
        .expect("a producer");
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("group.id", "readers")
        .set("auto.offset.reset", "earliest")
        .set("topic.metadata.refresh.interval.ms", REFRESH)
        .create()
        .expect("a consumer");
    consumer.subscribe(&[TOPIC]).expect("a subscription");

    let stop = Arc::new(AtomicBool::new(false));
    let topic = Arc::new(AtomicU8::new(1));
    let load = std::thread::spawn({
        let stop = stop.clone();
        let topic = topic.clone();
        move || {
            let mut sent = 0;
            while !stop.load(Relaxed) {
                let value = [topic.load(Relaxed); 100];
                let record = BaseRecord::<(), [u8]>::to(TOPIC).partition(sent % 4).payload(&value);
                match producer.send(record) {
                    Ok(()) => sent += 1,
                    Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), _)) => {}
                    Err((error, _)) => panic!("produce: {error}, {:?}", producer.client().fatal_error()),
                }
                producer.poll(Duration::from_millis(1));
            }
            producer.flush(TIMEOUT).expect("all is delivered in the end");
            assert_eq!(producer.client().fatal_error(), None);
        }
    });
    for number in 1..=3u8 {
        if number > 1 {
            again();
            topic.store(number, Relaxed);
        }
        let mut read = 0;
        until("the clients stand still", || {
            assert!(!load.is_finished(), "the producer ended early");
            while let Some(message) = consumer.poll(Duration::from_millis(5)) {
                // Errors are returned here, too, but the consumer recovers.
                let payload = message.ok().and_then(|m| m.payload().map(|value| value[0]));
                read += usize::from(payload == Some(number));
            }
            read >= 100 && deliveries.0.taken[usize::from(number)].load(Relaxed) >= 100
        });
    }
    stop.store(true, Relaxed);
    load.join().expect("the producer");
    let given_up = deliveries.0.given_up.lock().expect("a lock");
    assert_eq!(*given_up, Vec::<String>::new(), "records that were given up");
}

/// Regression: the producer's next batch was refused as out of order, which is fatal for the producer.
#[test]
fn clients_go_on_when_their_topic_is_dropped_and_declared_again() {
    let node = Process::with_database();
    let within = "USE NAMESPACE shop; USE DATABASE orders;";
    node.script(&format!("{within} {DECLARE}"));
    clients_go_on(&node.bootstrap(), || {
        node.script(&format!("{within} DROP TOPIC again; {DECLARE}"));
    });
}

/// The new partitions may be in ranges with lower terms, and clients ignore leaders with lower epochs.
#[test]
#[ignore = "slow"]
fn clients_of_three_members_go_on_when_their_topic_is_dropped_and_declared_again() {
    let cluster = Cluster::form(3);
    cluster.define_topic("again", 4);
    let bootstrap: Vec<String> = cluster.nodes.iter().map(Process::bootstrap).collect();
    clients_go_on(&bootstrap.join(","), || {
        // If a response was lost, the topic may already be gone.
        let drop = "DEFINE TOPIC IF NOT EXISTS again; DROP TOPIC again;";
        cluster.anywhere(&[0], &format!("USE NAMESPACE shop DATABASE orders; {drop}"));
        cluster.define_topic("again", 4);
    });
}

/// Java commits before it gives up a partition, and repeats a refused commit for five minutes.
#[test]
#[ignore = "needs Java"]
fn a_java_consumer_of_kip_848_reads_the_new_topic() {
    let node = Process::with_database();
    let mut wire = Wire::connect(node.kafka);
    create(&mut wire, "again", 1, &[]);
    let watcher = Watcher::start("java", &node.bootstrap());
    watcher.join("readers/1", "consumer", TOPIC);
    let next = |partition| watcher.groups()["readers"].next.get(&partition).copied();
    assert_eq!(produce_one(&mut wire, TOPIC, batch(5)).0, 0);
    until("the old topic is read", || next(0) == Some(5));
    // Java goes on fetching partition 0 by its name. Only a new assignment gives it partition 1.
    // In one step: a commit that finds no topic is not repeated.
    node.script("USE shop.orders; BEGIN; DROP TOPIC again; DEFINE TOPIC again PARTITIONS 2; COMMIT");
    node.script("PRODUCE INTO shop.orders.again { value: 'new', partition: 1 }");
    until("the new topic is read", || next(1) == Some(1));
}

/// Commits `offset` in partition 0 for the group `g`, and returns the error code.
fn commit_by_id(node: &Process, id: Uuid, offset: i64) -> Option<i16> {
    let mut request = commit(&text("g"), &TopicName::default(), &[(0, offset)]);
    request.topics[0].topic_id = id;
    let response: OffsetCommitResponse = Wire::connect(node.kafka).ask(ApiKey::OffsetCommit, 10, &request)?;
    assert_eq!(response.topics[0].topic_id, id);
    Some(response.topics[0].partitions[0].error_code)
}

/// The topic id, error code and offset of the group `g` in partition 0 of one topic, or of all its topics.
fn fetch_by_id(node: &Process, id: Option<Uuid>) -> Vec<(Uuid, i16, i64)> {
    let mut request = offsets(&text("g"), Some(&[(TopicName::default(), vec![0])]), 10);
    let topics = &mut request.groups[0].topics;
    *topics = topics
        .take()
        .zip(id)
        .map(|(mut topics, id)| vec![topics.remove(0).with_topic_id(id)]);
    let group = until_some("the coordinator responds", || {
        let mut response: OffsetFetchResponse = Wire::connect(node.kafka).ask(ApiKey::OffsetFetch, 10, &request)?;
        response.groups.pop().filter(|group| group.error_code == 0)
    });
    let topics = group.topics.iter();
    topics
        .map(|t| (t.topic_id, t.partitions[0].error_code, t.partitions[0].committed_offset))
        .collect()
}

#[test]
fn no_member_takes_an_offset_of_a_dropped_topic_for_one_of_its_successor() {
    let cluster = Cluster::form(3);
    let define = || {
        cluster.define_topic("again", 1);
        topic_id(&mut Wire::connect(cluster.nodes[0].kafka), TOPIC)
    };
    let old = define();
    until("the commit is accepted", || {
        commit_by_id(&cluster.nodes[0], old, 90) == Some(0)
    });
    cluster.anywhere(
        &[0],
        "USE shop.orders; DEFINE TOPIC IF NOT EXISTS again; DROP TOPIC again",
    );
    let new = define();
    let unknown = ResponseError::UnknownTopicId.code();
    for node in &cluster.nodes {
        assert_eq!(fetch_by_id(node, Some(old)), [(old, unknown, -1)]);
        until("the commit is refused", || {
            commit_by_id(node, old, 100) == Some(unknown)
        });
        assert_eq!(fetch_by_id(node, Some(new)), [(new, 0, -1)]);
    }
    for (node, offset) in cluster.nodes.iter().zip(1..) {
        until("the commit is accepted", || commit_by_id(node, new, offset) == Some(0));
        assert_eq!(fetch_by_id(node, None), [(new, 0, offset)]);
    }
}

#[test]
fn a_commit_by_id_keeps_the_name_under_which_tools_see_the_topic() {
    let node = Process::with_database();
    let mut wire = Wire::connect(node.kafka);
    let id = create(&mut wire, "again", 1, &[]);
    for name in [TOPIC, "again"].map(|name| TopicName(text(name))) {
        let _: OffsetCommitResponse = wire.call(ApiKey::OffsetCommit, 9, &commit(&text("g"), &name, &[(0, 1)]));
        assert_eq!(commit_by_id(&node, id, 2), Some(0));
        let response: OffsetFetchResponse = wire.call(ApiKey::OffsetFetch, 7, &offsets(&text("g"), None, 7));
        assert_eq!(response.topics[0].name, name);
    }
}

#[test]
fn a_waiting_read_does_not_carry_its_position_into_a_new_topic() {
    let node = Process::with_database();
    node.script("DEFINE TOPIC shop.orders.again");
    std::thread::scope(|threads| {
        let read = threads.spawn(|| node.try_script("READ FROM shop.orders.again WAIT 20s"));
        until("the read ends", || {
            node.script("USE shop.orders; BEGIN; DROP TOPIC again; DEFINE TOPIC again; COMMIT");
            read.is_finished()
        });
        let (status, response) = read.join().unwrap();
        assert_ne!(status, 200, "{response}");
    });
}
