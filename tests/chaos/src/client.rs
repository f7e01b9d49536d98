//! A Kafka client that sends raw requests to a given member, whether it leads the partition or not.

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use harness::connection::Connection;
use harness::requests::{fetch_partition, fetch_request, fetch_topic, text, topic_name};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{
    ApiKey, BrokerId, FetchResponse, GroupId, ListOffsetsRequest, ListOffsetsResponse, MetadataRequest,
    MetadataResponse, OffsetFetchRequest, OffsetFetchResponse,
};
use kafka_protocol::protocol::{Decodable, Encodable};
use kafka_protocol::records::RecordBatchDecoder;
use std::net::SocketAddr;
use std::time::Duration;

/// A connection, opened on demand.
pub struct MemberClient {
    to: SocketAddr,
    timeout: Duration,
    connection: Option<Connection>,
}

/// The leader of a partition, as reported by a member.
#[derive(Clone, Copy, Debug)]
pub struct PartitionLeader {
    /// The partition.
    pub partition: i32,
    /// The leader epoch.
    pub epoch: i32,
    /// The leader's broker id.
    pub leader: i32,
}

impl MemberClient {
    /// A connection to a member. Each response must arrive within `timeout`.
    pub fn new(to: SocketAddr, timeout: Duration) -> Self {
        Self {
            to,
            timeout,
            connection: None,
        }
    }

    fn call<Q: Encodable, R: Decodable>(&mut self, key: ApiKey, version: i16, request: &Q) -> anyhow::Result<R> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::open(self.to, self.timeout)?,
        };
        let correlation = connection.send(key, version, request)?;
        let response = connection
            .receive(key, version, correlation, self.timeout)?
            .context("closed")?;
        // Reuse the connection only after a complete response.
        self.connection = Some(connection);
        Ok(response)
    }

    /// The leaders of a topic's partitions that the member knows.
    ///
    /// # Errors
    /// No response, or an error.
    pub fn leaders(&mut self, topic: &str) -> anyhow::Result<Vec<PartitionLeader>> {
        let requested = MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
        let request = MetadataRequest::default().with_topics(Some(vec![requested]));
        let response: MetadataResponse = self.call(ApiKey::Metadata, 9, &request)?;
        let topic = response.topics.into_iter().next().context("no topic")?;
        ensure!(topic.error_code == 0, "error {}", topic.error_code);
        let known = topic.partitions.iter().filter(|p| p.error_code == 0);
        let led = known.map(|p| PartitionLeader {
            partition: p.partition_index,
            epoch: p.leader_epoch,
            leader: p.leader_id.0,
        });
        Ok(led.collect())
    }

    /// A group's committed offset in each partition of a topic; -1: none.
    ///
    /// # Errors
    /// No response, or an error.
    pub fn committed_offsets(&mut self, group: &str, topic: &str, partitions: i32) -> anyhow::Result<Vec<(i32, i64)>> {
        let requested = OffsetFetchRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partition_indexes((0..partitions).collect());
        let request = OffsetFetchRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(Some(vec![requested]));
        let response: OffsetFetchResponse = self.call(ApiKey::OffsetFetch, 5, &request)?;
        ensure!(response.error_code == 0, "error {}", response.error_code);
        let topic = response.topics.into_iter().next().context("no topic")?;
        let known = topic.partitions.iter().filter(|p| p.error_code == 0);
        Ok(known.map(|p| (p.partition_index, p.committed_offset)).collect())
    }

    /// The end offset of a partition.
    ///
    /// # Errors
    /// No response, or an error.
    pub fn end(&mut self, topic: &str, partition: i32) -> anyhow::Result<i64> {
        let partition = ListOffsetsPartition::default()
            .with_partition_index(partition)
            .with_timestamp(-1);
        let topic = ListOffsetsTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![partition]);
        let request = ListOffsetsRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_topics(vec![topic]);
        let response: ListOffsetsResponse = self.call(ApiKey::ListOffsets, 6, &request)?;
        let topic = response.topics.first().context("no topic")?;
        let partition = topic.partitions.first().context("no partition")?;
        ensure!(partition.error_code == 0, "error {}", partition.error_code);
        Ok(partition.offset)
    }

    /// The values of records beginning at an offset, a few hundred KiB at most. Empty at the end.
    ///
    /// # Errors
    /// No response, an error, or truncated batches.
    pub fn fetch(&mut self, topic: &str, partition: i32, offset: i64) -> anyhow::Result<Vec<(i64, Bytes)>> {
        let partition = fetch_partition(partition, offset, 256 << 10);
        let request = fetch_request(vec![fetch_topic(topic, vec![partition])]);
        let response: FetchResponse = self.call(ApiKey::Fetch, 11, &request)?;
        let topic = response.responses.into_iter().next().context("no topic")?;
        let partition = topic.partitions.into_iter().next().context("no partition")?;
        if partition.error_code != 0 {
            bail!("error {}", partition.error_code);
        }
        let mut batches = partition.records.unwrap_or_default();
        let records = RecordBatchDecoder::decode_all(&mut batches)?;
        let records = records.into_iter().flat_map(|set| set.records);
        // The first batch may begin before the requested offset.
        let requested = records.filter(|record| record.offset >= offset);
        Ok(requested.map(|r| (r.offset, r.value.unwrap_or_default())).collect())
    }
}
