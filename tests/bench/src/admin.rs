//! Metadata, creation and deletion of topics, outside of any measurement.

use crate::peer::TIMEOUT;
use anyhow::Context;
use anyhow::{Result, anyhow};
use futures::executor::block_on;
use harness::wait::poll;
use rdkafka::admin::{AdminClient, AdminOptions, AlterConfig, NewTopic, ResourceSpecifier, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

fn connect(bootstrap: &str) -> Result<AdminClient<DefaultClientContext>> {
    Ok(ClientConfig::new().set("bootstrap.servers", bootstrap).create()?)
}

/// Waits until the first partition has a replica in sync at each address of `bootstrap`. Returns its leader's address.
pub fn leader_once_in_sync(bootstrap: &str, topic: &str) -> Result<String> {
    let admin = connect(bootstrap)?;
    let leader = || {
        let metadata = admin.inner().fetch_metadata(Some(topic), REQUEST_TIMEOUT).ok()?;
        let partition = metadata.topics().first()?.partitions().first()?;
        let leader = metadata.brokers().iter().find(|b| b.id() == partition.leader())?;
        (partition.isr().len() == bootstrap.split(',').count()).then(|| format!("{}:{}", leader.host(), leader.port()))
    };
    poll(TIMEOUT, || {
        leader().with_context(|| format!("the replicas of {topic} are not in sync"))
    })
}

/// Creates a topic with the brokers' default replication, and waits until its first partition is in sync.
pub fn create_topic(bootstrap: &str, topic: &str, partitions: i32) -> Result<()> {
    let admin = connect(bootstrap)?;
    let new = [NewTopic::new(topic, partitions, TopicReplication::Fixed(-1))];
    let options = AdminOptions::new().request_timeout(Some(TIMEOUT));
    // Brokers that have just started may not know each other yet.
    poll(TIMEOUT, || match block_on(admin.create_topics(&new, &options))?.pop() {
        Some(Err((_, code))) => Err(anyhow!("CreateTopics {topic}: {code}")),
        _ => Ok(()),
    })?;
    leader_once_in_sync(bootstrap, topic).map(drop)
}

/// Replaces a topic's settings.
pub fn set_topic_configs(bootstrap: &str, topic: &str, settings: &[(&str, &str)]) -> Result<()> {
    let mut change = AlterConfig::new(ResourceSpecifier::Topic(topic));
    change.entries.extend(settings.iter().copied());
    let options = AdminOptions::new().request_timeout(Some(REQUEST_TIMEOUT));
    for result in block_on(connect(bootstrap)?.alter_configs([&change], &options))? {
        result.map_err(|(_, code)| anyhow!("AlterConfigs {topic}: {code}"))?;
    }
    Ok(())
}

/// Deletes all records of a topic.
pub fn delete_records(bootstrap: &str, topic: &str) -> Result<()> {
    let admin = connect(bootstrap)?;
    let mut ends = TopicPartitionList::new();
    let metadata = admin.inner().fetch_metadata(Some(topic), REQUEST_TIMEOUT)?;
    for partition in metadata.topics().iter().flat_map(|topic| topic.partitions()) {
        ends.add_partition_offset(topic, partition.id(), Offset::End)?;
    }
    let options = AdminOptions::new().request_timeout(Some(REQUEST_TIMEOUT));
    block_on(admin.delete_records(&ends, &options))?;
    Ok(())
}

/// Deletes a topic.
pub fn delete_topic(bootstrap: &str, topic: &str) -> Result<()> {
    let options = AdminOptions::new().request_timeout(Some(REQUEST_TIMEOUT));
    for result in block_on(connect(bootstrap)?.delete_topics(&[topic], &options))? {
        result.map_err(|(topic, code)| anyhow!("DeleteTopics {topic}: {code}"))?;
    }
    Ok(())
}
