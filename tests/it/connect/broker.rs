//! The cluster that a connector reads from.

use differential::kafka::Kafka;
use futures::executor::block_on;
use harness::cluster::Cluster;
use harness::process::Process;
use harness::wait::{TIMEOUT, eventually};
use rdkafka::admin::{AdminClient, AdminOptions, NewPartitions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::message::{OwnedHeaders, OwnedMessage};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{BaseProducer, BaseRecord, DefaultProducerContext, Producer};
use rdkafka::types::{RDKafkaApiKey, RDKafkaErrorCode, RDKafkaRespErr};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use std::time::{Duration, Instant};

/// A cluster, and how clients reach it.
pub struct Broker {
    /// The test's own node, if it has one. It ends with the test.
    pub node: Option<Process>,
    /// librdkafka's own brokers, if the test uses them.
    mock: Option<MockCluster<'static, DefaultProducerContext>>,
    properties: Vec<(String, String)>,
    /// Keeps topic names of several runs on one cluster apart.
    prefix: String,
}

impl Broker {
    /// A tessaridb node, or the cluster that `CONNECT_PROPERTIES` names.
    pub fn start() -> Self {
        if let Ok(path) = std::env::var("CONNECT_PROPERTIES") {
            let text = std::fs::read_to_string(&path).expect("the file that CONNECT_PROPERTIES names");
            let properties = text.lines().filter_map(|line| line.split_once('='));
            return Self {
                node: None,
                mock: None,
                properties: properties.map(|(n, v)| (n.trim().into(), v.trim().into())).collect(),
                prefix: format!("t{:08x}_", rand::random::<u32>()),
            };
        }
        Self::own()
    }

    /// A tessaridb node of the test's own.
    pub fn own() -> Self {
        let node = Process::with_database();
        let properties = vec![("bootstrap.servers".into(), node.bootstrap())];
        Self {
            node: Some(node),
            mock: None,
            properties,
            prefix: String::new(),
        }
    }

    /// Members of one store. Topics are made in its database `shop.orders`.
    pub fn members(cluster: &Cluster) -> Self {
        cluster.anywhere(&[0], "DEFINE NAMESPACE shop");
        cluster.anywhere(&[0], "USE NAMESPACE shop; DEFINE DATABASE orders");
        let bootstrap: Vec<String> = cluster.nodes.iter().map(Process::bootstrap).collect();
        Self {
            node: None,
            mock: None,
            properties: vec![("bootstrap.servers".into(), bootstrap.join(","))],
            prefix: "shop.orders.".into(),
        }
    }

    /// A node that the caller owns.
    pub fn at(node: &Process) -> Self {
        Self {
            node: None,
            mock: None,
            properties: vec![("bootstrap.servers".into(), node.bootstrap())],
            prefix: String::new(),
        }
    }

    /// Apache Kafka, for tests with transactions.
    pub fn apache(kafka: &Kafka) -> Self {
        Self {
            node: None,
            mock: None,
            properties: vec![("bootstrap.servers".into(), kafka.address.to_string())],
            prefix: String::new(),
        }
    }

    /// The brokers that librdkafka tests itself with: a second opinion on groups and commits.
    pub fn mocked() -> Self {
        let mock = MockCluster::new(3).expect("brokers");
        Self {
            node: None,
            properties: vec![("bootstrap.servers".into(), mock.bootstrap_servers())],
            mock: Some(mock),
            prefix: String::new(),
        }
    }

    /// Freezes the test's own node: its connections stay open, but it never responds.
    pub fn freeze(&self) {
        self.node.as_ref().expect("a node").signal(libc::SIGSTOP);
    }

    /// The `[kafka]` section of a connector file, without the group.
    pub fn section(&self) -> String {
        let line = |(name, value): &(String, String)| match name.as_str() {
            "sasl.password" => format!("{name} = {{ env = \"CONNECT_PASSWORD\" }}\n"),
            _ => format!("{name} = {value:?}\n"),
        };
        format!("[kafka]\n{}", self.properties.iter().map(line).collect::<String>())
    }

    pub fn password(&self) -> &str {
        self.properties
            .iter()
            .find(|(name, _)| name == "sasl.password")
            .map_or("", |(_, password)| password)
    }

    pub fn client(&self) -> ClientConfig {
        self.properties.iter().cloned().collect()
    }

    /// Creates a topic, and returns its name on this cluster.
    pub fn topic(&self, name: &str, partitions: i32) -> String {
        self.topic_with(name, partitions, &[])
    }

    /// The same with settings, which mocked brokers do not have.
    pub fn topic_with(&self, name: &str, partitions: i32, settings: &[(&str, &str)]) -> String {
        let name = format!("{}{name}", self.prefix);
        if let Some(mock) = &self.mock {
            mock.create_topic(&name, partitions, 3).expect("a topic");
            return name;
        }
        let admin: AdminClient<DefaultClientContext> = self.client().create().expect("an admin client");
        let mut topic = NewTopic::new(&name, partitions, TopicReplication::Fixed(-1));
        topic.config.extend(settings);
        let options = AdminOptions::new().operation_timeout(Some(TIMEOUT));
        let results = block_on(admin.create_topics([&topic], &options)).expect("a response");
        for result in results {
            assert!(
                matches!(result, Ok(_) | Err((_, RDKafkaErrorCode::TopicAlreadyExists))),
                "{name}: {result:?}"
            );
        }
        name
    }

    pub fn delete_topic(&self, topic: &str) {
        let admin: AdminClient<DefaultClientContext> = self.client().create().expect("an admin client");
        let options = AdminOptions::new().operation_timeout(Some(TIMEOUT));
        let results = block_on(admin.delete_topics(&[topic], &options)).expect("a response");
        assert_eq!(results, [Ok(topic.to_owned())]);
    }

    /// Deletes the records of partition 0 below `offset`.
    pub fn delete_records(&self, topic: &str, offset: i64) {
        let admin: AdminClient<DefaultClientContext> = self.client().create().expect("an admin client");
        let mut offsets = TopicPartitionList::new();
        let added = offsets.add_partition_offset(topic, 0, Offset::Offset(offset));
        added.expect("an offset");
        block_on(admin.delete_records(&offsets, &AdminOptions::new())).expect("a response");
    }

    /// Raises the number of a topic's partitions to `count`.
    pub fn add_partitions(&self, topic: &str, count: i32) {
        let admin: AdminClient<DefaultClientContext> = self.client().create().expect("an admin client");
        let options = AdminOptions::new().operation_timeout(Some(TIMEOUT));
        let results = block_on(admin.create_partitions([&NewPartitions::new(topic, count as usize)], &options));
        assert_eq!(results.expect("a response"), [Ok(topic.to_owned())]);
    }

    /// Writes records with keys and values, and waits until they are durable.
    pub fn produce(&self, topic: &str, records: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>) {
        self.produce_in(topic, None, records);
    }

    /// Like [`Broker::produce`]. If `partition` is given, it gets all records, whatever their keys.
    pub fn produce_in(
        &self,
        topic: &str,
        partition: Option<i32>,
        records: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
    ) {
        let mut client = self.client();
        client
            .set("enable.idempotence", "true")
            .set("linger.ms", "5")
            .set("compression.type", "lz4")
            .set("message.max.bytes", "10000000");
        let producer: BaseProducer = client.create().expect("a producer");
        for (key, value) in records {
            let mut record = BaseRecord::to(topic).key(key.as_ref()).payload(value.as_ref());
            record.partition = partition;
            while let Err((e, back)) = producer.send(record) {
                assert_eq!(e.rdkafka_error_code(), Some(RDKafkaErrorCode::QueueFull), "{e}");
                producer.poll(Duration::from_millis(10));
                record = back;
            }
        }
        producer.flush(TIMEOUT).expect("acknowledged");
    }

    /// Writes a tombstone, and waits until it is durable.
    pub fn delete_key(&self, topic: &str, key: &str) {
        let producer: BaseProducer = self.client().create().expect("a producer");
        let sent = producer.send(BaseRecord::<str, str>::to(topic).key(key));
        sent.map_err(|(e, _)| e).expect("space in the queue");
        producer.flush(TIMEOUT).expect("acknowledged");
    }

    /// Writes one record to a partition, and waits until it is durable.
    pub fn produce_to(&self, topic: &str, partition: i32, value: &[u8], headers: OwnedHeaders) {
        let producer: BaseProducer = self.client().create().expect("a producer");
        let record = BaseRecord::<[u8], [u8]>::to(topic).payload(value).partition(partition);
        let sent = producer.send(record.headers(headers));
        sent.map_err(|(e, _)| e).expect("space in the queue");
        producer.flush(TIMEOUT).expect("acknowledged");
    }

    /// Leaves a partition without a leader. For mocked brokers.
    pub fn depose_leader(&self, topic: &str, partition: i32) {
        let mock = self.mock.as_ref().expect("mocked brokers");
        mock.partition_leader(topic, partition, None).expect("a partition");
    }

    /// Commits an offset of partition 0 for a group without members.
    pub fn commit(&self, group: &str, topic: &str, offset: i64) {
        self.commit_with(group, topic, offset, "");
    }

    pub fn commit_with(&self, group: &str, topic: &str, offset: i64, metadata: &str) {
        let consumer: BaseConsumer = self.client().set("group.id", group).create().expect("a consumer");
        let mut offsets = TopicPartitionList::new();
        let mut entry = offsets.add_partition(topic, 0);
        entry.set_offset(Offset::Offset(offset)).expect("an offset");
        entry.set_metadata(metadata);
        consumer.commit(&offsets, CommitMode::Sync).expect("a commit");
    }

    /// The metadata that a group has committed for partition 0.
    pub fn metadata(&self, group: &str, topic: &str) -> String {
        self.commits(group, topic, 1).elements()[0].metadata().to_owned()
    }

    /// The number of records that were written to partition 0.
    pub fn end(&self, topic: &str) -> i64 {
        let consumer: BaseConsumer = self.client().create().expect("a consumer");
        consumer.fetch_watermarks(topic, 0, TIMEOUT).expect("offsets").1
    }

    /// The offset that a group has committed of partition 0.
    pub fn committed(&self, group: &str, topic: &str) -> Offset {
        self.commits(group, topic, 1).elements()[0].offset()
    }

    /// The commits of a group for the first `count` partitions.
    pub fn commits(&self, group: &str, topic: &str, count: i32) -> TopicPartitionList {
        let consumer: BaseConsumer = self.client().set("group.id", group).create().expect("a consumer");
        let mut partitions = TopicPartitionList::new();
        partitions.add_partition_range(topic, 0, count - 1);
        // Apache Kafka refuses the first request for a group while it looks for the coordinator.
        eventually("the committed offsets", || {
            consumer.committed_offsets(partitions.clone(), TIMEOUT)
        })
    }

    /// Refuses the next commits. For mocked brokers.
    pub fn refuse_commits(&self, times: usize) {
        let mock = self.mock.as_ref().expect("mocked brokers");
        let refusal = RDKafkaRespErr::RD_KAFKA_RESP_ERR_INVALID_COMMIT_OFFSET_SIZE;
        mock.request_errors(RDKafkaApiKey::OffsetCommit, &vec![refusal; times]);
    }

    /// A transactional producer. tessaridb has no transactions.
    pub fn transactional(&self) -> BaseProducer {
        let mut client = self.client();
        client.set("transactional.id", format!("{}writer", self.prefix));
        let producer: BaseProducer = client.create().expect("a producer");
        producer
            .init_transactions(TIMEOUT)
            .expect("a cluster with transactions");
        producer
    }

    /// Reads `count` records of a topic from its beginning.
    pub fn read(&self, topic: &str, count: usize) -> Vec<OwnedMessage> {
        let mut client = self.client();
        client
            .set("group.id", format!("reader-{:x}", rand::random::<u64>()))
            .set("auto.offset.reset", "earliest");
        let consumer: BaseConsumer = client.create().expect("a consumer");
        consumer.subscribe(&[topic]).expect("a subscription");
        let start = Instant::now();
        let mut found = Vec::new();
        while found.len() < count {
            assert!(start.elapsed() < TIMEOUT, "{topic}: {} of {count} records", found.len());
            if let Some(Ok(message)) = consumer.poll(Duration::from_millis(100)) {
                found.push(message.detach());
            }
        }
        found
    }
}
