//! The reader of a partition. It reads all of it, and now and then asks for its start and its end.

use super::fetches::{check_response, expected, fetch_request};
use super::{Clients, Stage};
use crate::client::{Client, Failure, Route, topic_name};
use crate::invariants::watermarks::Bound;
use anyhow::Context;
use bytes::Bytes;
use cluster::catalog::Topic;
use kafka_protocol::ResponseError::{KafkaStorageError, OffsetOutOfRange};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use kafka_protocol::messages::{BrokerId, ListOffsetsRequest, OffsetForLeaderEpochRequest};
use record::{RecordReader, split_batches};
use std::time::Duration;

/// Most bytes of one read.
const BYTES: i32 = 8 << 10;

struct Reader {
    client: Client,
    partition: u32,
    route: Route,
    position: i64,
    /// The leader epoch of the last record that was read.
    read_epoch: Option<i32>,
    /// The leader epoch in which the fetch position was validated.
    valid_epoch: i32,
}

/// Reads until all is produced, and then to the end that the broker names.
pub async fn run(clients: Clients, partition: u32) {
    let endpoints = &clients.endpoints;
    let mut reader = Reader {
        client: Client::new(&clients, format!("reader{partition}")),
        partition,
        route: Route::leader(&clients.topic, partition),
        position: 0,
        read_epoch: None,
        valid_epoch: -1,
    };
    let mut end = None;
    while end.is_none_or(|end| reader.position < end) {
        if end.is_none() && *clients.stage.borrow() == Stage::Produced {
            end = check_bound(&mut reader.client, partition, Bound::End).await;
        } else if !reader.client.must_retry() && endpoints.any(5) == 0 {
            let bound = endpoints.pick(&[Bound::Start, Bound::End, Bound::End]);
            while check_bound(&mut reader.client, partition, bound).await.is_none() {}
        } else {
            reader.poll().await;
        }
        reader.client.may_restart(30);
        endpoints.pause(150).await;
    }
}

/// Asks a node for the end of a partition. After `idle` milliseconds, it asks again on the same connection, or fetches
/// from the end that other clients know by then.
pub async fn ask_twice(clients: Clients, node: usize, partition: u32, idle: u64) {
    let mut client = Client::new(&clients, format!("idler{partition}"));
    client.pinned = Some(node);
    tokio::join!(
        check_bound(&mut client, partition, Bound::End),
        tokio::time::sleep(Duration::from_millis(idle))
    );
    if clients.endpoints.any(3) > 0 {
        check_bound(&mut client, partition, Bound::End).await;
    } else if let Some(end) = clients
        .endpoints
        .history
        .report(|i| Ok(i.watermarks.acknowledged(partition)))
    {
        let route = Route::leader(&clients.topic, partition);
        let request = fetch_request(&clients.topic, -1, BYTES, [(partition, end)]);
        if let Err(Failure::Error(OffsetOutOfRange)) = client.send(&route, &request, &[OffsetOutOfRange]).await {
            clients
                .endpoints
                .history
                .report(|i| i.watermarks.out_of_range(partition, end));
        }
    }
}

/// A query for the start or the end of a partition. Like that of an admin client, it names no leader epoch.
pub fn offset_request(topic: &Topic, partition: u32, bound: Bound) -> ListOffsetsRequest {
    let query = ListOffsetsPartition::default()
        .with_partition_index(partition as i32)
        .with_timestamp(if bound == Bound::End { -1 } else { -2 });
    let query = ListOffsetsTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![query]);
    ListOffsetsRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_topics(vec![query])
}

/// Asks once for the start or the end of a partition.
pub async fn list_offset(client: &mut Client, topic: &Topic, partition: u32, bound: Bound) -> Option<i64> {
    let request = offset_request(topic, partition, bound);
    let response = client
        .send(&Route::leader(topic, partition), &request, &[])
        .await
        .ok()?;
    Some(response.topics[0].partitions[0].offset)
}

async fn check_bound(client: &mut Client, partition: u32, bound: Bound) -> Option<i64> {
    let history = client.clients.endpoints.history.clone();
    let topic = client.clients.topic.clone();
    let least = history.report(|i| Ok(i.watermarks.least(partition, bound)))?;
    let offset = list_offset(client, &topic, partition, bound).await?;
    history.report(|i| i.watermarks.list(partition, bound, least, offset));
    Some(offset)
}

impl Reader {
    async fn poll(&mut self) {
        let Some(epoch) = self.client.epoch(&self.route).await else {
            return;
        };
        match self.read_epoch {
            Some(read_epoch) if epoch != self.valid_epoch => self.validate(read_epoch, epoch).await,
            _ => self.fetch(epoch).await,
        }
    }

    /// Asks a new leader whether the log was truncated (KIP-320). A consumer would go back then.
    async fn validate(&mut self, read_epoch: i32, epoch: i32) {
        let query = OffsetForLeaderPartition::default()
            .with_partition(self.partition as i32)
            .with_current_leader_epoch(epoch)
            .with_leader_epoch(read_epoch);
        let query = OffsetForLeaderTopic::default()
            .with_topic(topic_name(&self.client.clients.topic))
            .with_partitions(vec![query]);
        let request = OffsetForLeaderEpochRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_topics(vec![query]);
        if let Ok(response) = self.client.send(&self.route, &request, &[]).await {
            let end = response.topics[0].partitions[0].end_offset;
            // Metadata that is older than the last record validates nothing.
            if end < self.position && read_epoch <= epoch {
                self.client.wrong(format!(
                    "epoch {read_epoch} ends at {end}, but was read up to {}",
                    self.position
                ));
            }
            self.valid_epoch = epoch;
        }
    }

    async fn fetch(&mut self, epoch: i32) {
        let Clients {
            endpoints,
            topic,
            plan,
            shared,
            ..
        } = self.client.clients.clone();
        let history = &endpoints.history;
        let partition = self.partition;
        let expected = expected(&self.client.clients, partition);
        // Some fetches repeat what was read already.
        let from = (self.position - endpoints.pick(&[0, 0, 0, 10])).max(0);
        let request = fetch_request(&topic, epoch, BYTES, [(partition, from)]);
        // Any member must serve a fetch. Where pauses are bounded, the reader follows the metadata.
        let strays = plan.longest_pause().is_none() && endpoints.any(2) == 0;
        self.client.pinned = strays.then(|| endpoints.some());
        let outcome = self.client.send(&self.route, &request, &[OffsetOutOfRange]).await;
        self.client.pinned = None;
        match outcome {
            Ok(response) => {
                let found = &response.responses[0].partitions[0];
                if check_response(&self.client, expected, from, found) == from {
                    history.report(|_| expected.empty(from));
                }
                if let Err(error) = self.take(found.records.clone().unwrap_or_default()) {
                    self.client.wrong(format!("from {from}: {error:#}"));
                }
                shared.read.lock().insert(partition, self.position);
            }
            Err(Failure::Error(OffsetOutOfRange)) => {
                history.report(|i| i.watermarks.out_of_range(partition, from));
            }
            Err(Failure::Error(KafkaStorageError)) if !plan.damages() => {
                self.client.wrong(format!("an intact disk can't be read from {from}"));
            }
            Err(_) => {}
        }
    }

    fn take(&mut self, batches: Bytes) -> anyhow::Result<()> {
        let history = &self.client.clients.endpoints.history;
        let partition = self.partition;
        for batch in split_batches(batches) {
            let (header, batch) = batch?;
            let mut records = RecordReader::new(&batch, 1 << 20)?;
            while let Some(record) = records.next()? {
                if record.offset.0 >= self.position {
                    let text = str::from_utf8(record.value.unwrap_or_default())?;
                    let (producer, number) = text.split_once(' ').context("a record of no producer")?;
                    let producer = producer.parse()?;
                    let number = number.parse()?;
                    history.report(|i| i.acknowledged.read(partition, record.offset.0, producer, number));
                    self.position = record.offset.0 + 1;
                    self.read_epoch = Some(header.leader_epoch);
                }
            }
        }
        Ok(())
    }
}
