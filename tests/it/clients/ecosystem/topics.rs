//! Creates, configures, writes and reads the topics of a [`TestStore`]. Each call retries while leaders change.

use super::store::TestStore;
use super::{DEADLINE, until, until_ok};
use harness::wait::TIMEOUT;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{
    ApiKey, CreateTopicsRequest, CreateTopicsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, TopicName,
};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{ClientConfig, Message, Offset, TopicPartitionList};
use std::collections::{BTreeMap, BTreeSet};

/// Kafka's resource type of a topic.
const TOPIC: i8 = 2;

#[derive(Debug)]
pub struct TextRecord {
    pub partition: i32,
    pub offset: i64,
    pub key: String,
    pub value: Option<String>,
}

pub struct TestTopic<'s> {
    store: &'s TestStore,
    name: &'static str,
}

impl TestStore {
    pub fn topic(&self, name: &'static str) -> TestTopic<'_> {
        TestTopic { store: self, name }
    }

    fn client(&self) -> ClientConfig {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", format!("127.0.0.1:{}", self.port()));
        config
    }

    pub fn consumer(&self, group: &str) -> BaseConsumer {
        self.client()
            .set("group.id", group)
            .set("enable.auto.commit", "false")
            .set("enable.partition.eof", "true")
            .set("auto.offset.reset", "earliest")
            .set("fetch.wait.max.ms", "20")
            .create()
            .expect("a consumer")
    }
}

impl TestTopic<'_> {
    pub fn create(&self, partitions: i32) {
        let topic = CreatableTopic::default()
            .with_name(TopicName(self.name.into()))
            .with_num_partitions(partitions)
            .with_replication_factor(-1);
        let request = CreateTopicsRequest::default().with_topics(vec![topic]);
        let create = || -> CreateTopicsResponse { self.store.wire().call(ApiKey::CreateTopics, 5, &request) };
        until("the topic is created", create, |response| {
            [0, ResponseError::TopicAlreadyExists.code()].contains(&response.topics[0].error_code)
        });
    }

    pub fn set(&self, setting: &'static str, value: &'static str) {
        let config = AlterableConfig::default()
            .with_name(setting.into())
            .with_value(Some(value.into()));
        let resource = AlterConfigsResource::default()
            .with_resource_type(TOPIC)
            .with_resource_name(self.name.into())
            .with_configs(vec![config]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let alter = || -> IncrementalAlterConfigsResponse {
            self.store.wire().call(ApiKey::IncrementalAlterConfigs, 1, &request)
        };
        until(&format!("{setting} is set"), alter, |response| {
            response.responses[0].error_code == 0
        });
    }

    pub fn until_setting(&self, setting: &'static str, value: &str) {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(TOPIC)
            .with_resource_name(self.name.into())
            .with_configuration_keys(Some(vec![setting.into()]));
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let describe = || {
            let response: DescribeConfigsResponse = self.store.wire().call(ApiKey::DescribeConfigs, 4, &request);
            response.results[0].configs.first()?.value.clone()
        };
        until(&format!("{} has {setting}={value}", self.name), describe, |found| {
            found.as_deref() == Some(value)
        });
    }

    /// Writes keys with their values. `None` is a tombstone.
    pub fn produce(&self, records: impl IntoIterator<Item = (String, Option<String>)>) {
        let producer: BaseProducer = self
            .store
            .client()
            .set("enable.idempotence", "true")
            .create()
            .expect("a producer");
        for (key, value) in records {
            let mut record = BaseRecord::to(self.name).key(&key);
            record.payload = value.as_ref();
            producer.send(record).expect("space in the queue");
        }
        producer.flush(DEADLINE).expect("responses");
    }

    /// All records, by partition and offset. Waits until the topic exists.
    pub fn records(&self) -> Vec<TextRecord> {
        let retry = || until(&format!("{} is readable", self.name), || self.read(), Option::is_some);
        self.read().or_else(retry).expect("records")
    }

    fn read(&self) -> Option<Vec<TextRecord>> {
        let consumer = self.store.consumer("test-reader");
        let metadata = consumer.fetch_metadata(Some(self.name), TIMEOUT).ok()?;
        let mut unread: BTreeSet<i32> = metadata.topics().first()?.partitions().iter().map(|p| p.id()).collect();
        let mut assignment = TopicPartitionList::new();
        assignment.add_partition_range(self.name, 0, *unread.last()?);
        assignment.set_all_offsets(Offset::Beginning).expect("an offset");
        consumer.assign(&assignment).expect("an assignment");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let mut records = Vec::new();
        while !unread.is_empty() {
            match consumer.poll(TIMEOUT)? {
                Ok(message) => records.push(TextRecord {
                    partition: message.partition(),
                    offset: message.offset(),
                    key: text(message.key().unwrap_or_default()),
                    value: message.payload().map(text),
                }),
                Err(KafkaError::PartitionEOF(partition)) => {
                    unread.remove(&partition);
                }
                Err(_) => return None,
            }
        }
        records.sort_by_key(|record| record.partition);
        Some(records)
    }

    /// The latest value of each key that is not deleted.
    pub fn table(&self) -> BTreeMap<String, String> {
        let latest: BTreeMap<_, _> = self.records().into_iter().map(|r| (r.key, r.value)).collect();
        latest
            .into_iter()
            .filter_map(|(key, value)| Some((key, value?)))
            .collect()
    }

    /// Lets the cleaner start at once, and waits until each key has one record. The cleaner must remove a record.
    pub fn compact(&self) {
        self.set("segment.ms", "100");
        self.set("min.cleanable.dirty.ratio", "0");
        until(
            &format!("{} is compacted", self.name),
            || self.records(),
            |records| {
                let keys: BTreeSet<_> = records.iter().map(|record| &record.key).collect();
                let ends: BTreeMap<_, _> = records.iter().map(|r| (r.partition, r.offset as usize + 1)).collect();
                keys.len() == records.len() && records.len() < ends.values().sum()
            },
        );
    }

    /// Commits the group's offset in partition 0.
    pub fn commit(&self, group: &str, offset: i64) {
        let mut offsets = TopicPartitionList::new();
        offsets
            .add_partition_offset(self.name, 0, Offset::Offset(offset))
            .expect("an offset");
        let commit = || self.store.consumer(group).commit(&offsets, CommitMode::Sync);
        until_ok("the offset is committed", commit, |_| true);
    }

    /// Waits until the values contain these texts, one each and in order.
    pub fn until_values(&self, texts: &[&str]) {
        until(
            &format!("{} has {texts:?}", self.name),
            || self.records(),
            |records| {
                let has = |(record, text): (&TextRecord, &&str)| {
                    record.value.as_ref().is_some_and(|value| value.contains(text))
                };
                records.len() == texts.len() && records.iter().zip(texts).all(has)
            },
        );
    }

    /// The group's committed offset in partition 0.
    pub fn committed(&self, group: &str) -> Option<i64> {
        let mut partitions = TopicPartitionList::new();
        partitions.add_partition(self.name, 0);
        let committed = self.store.consumer(group).committed_offsets(partitions, TIMEOUT).ok()?;
        let offset = committed.elements().first()?.offset();
        offset.to_raw().filter(|offset| *offset >= 0)
    }
}
