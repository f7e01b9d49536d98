//! The clients of a store that disasters strike. They use whichever topics exist, and tell
//! [the invariant](crate::invariants::survival) what was acknowledged.

pub mod admin;
pub mod veterans;

use super::fetches::fetch_request;
use super::{Clients, groups, producer};
use crate::client::{Client, Library, Route, group_id};
use crate::invariants::survival::{Record, Records, Survival};
use bytes::Bytes;
use cluster::catalog::Topic;
use kafka_protocol::ResponseError::UnknownTopicOrPartition;
use record::{BatchBuilder, RecordReader, split_batches};
use std::sync::Arc;

/// The name of the group that commits all the time. It exists in the store's scope and in that of each namespace.
pub const GROUP: &str = "steady";
const PRODUCERS: usize = 2;
/// The longest pause of a client between two requests, in milliseconds.
const PAUSE_MS: u64 = 150;

impl Clients {
    pub fn survival<T>(&self, access: impl FnOnce(&mut Survival) -> T) -> T {
        let accessed = self.endpoints.history.report(|i| Ok(access(&mut i.survival)));
        accessed.expect("nothing is checked")
    }

    /// One of the topics that surely exist.
    fn some_topic(&self) -> Option<Arc<Topic>> {
        let topics = self.survival(|survival| survival.topics());
        (!topics.is_empty()).then(|| self.endpoints.pick(&topics))
    }
}

/// Java's client, which repeats a query of committed offsets by itself.
pub fn client(clients: &Clients, name: &str) -> Client {
    let mut client = Client::new(clients, name);
    client.library = Library::Java;
    client
}

/// The ids of a group in the scopes that can use `topic`: the store, and its namespace.
pub fn group_ids(group: &str, topic: &Topic) -> [String; 2] {
    [group.to_owned(), format!("@{}:{group}", topic.namespace_name)]
}

/// Produces, commits and requests producer ids until the simulation ends.
pub async fn run(clients: Clients) {
    for number in 0..PRODUCERS {
        tokio::spawn(keep_producing(client(&clients, &format!("producer{number}"))));
    }
    tokio::spawn(keep_committing(client(&clients, "committer")));
    loop {
        let id = producer::producer_id(&mut client(&clients, "newcomer")).await;
        clients.endpoints.history.report(|i| i.ids.producer(id));
        clients.endpoints.pause(10 * PAUSE_MS).await;
    }
}

async fn keep_producing(mut client: Client) {
    let clients = client.clients.clone();
    loop {
        clients.endpoints.pause(PAUSE_MS).await;
        let Some(topic) = clients.some_topic() else { continue };
        let partition = clients.endpoints.any(topic.partitions.len() as u64) as u32;
        produce(&mut client, &topic, partition).await;
    }
}

async fn keep_committing(mut client: Client) {
    let clients = client.clients.clone();
    loop {
        clients.endpoints.pause(PAUSE_MS).await;
        let Some(topic) = clients.some_topic() else { continue };
        let group = clients.endpoints.pick(&group_ids(GROUP, &topic));
        if let Some(serial) = commit(&mut client, &topic, &group).await {
            clients.survival(|survival| survival.acknowledge_commit(&topic, &group, serial));
        }
    }
}

/// Sends one record once. If it is acknowledged, returns the leader epoch that the client knew.
pub async fn produce(client: &mut Client, topic: &Topic, partition: u32) -> Option<i32> {
    let clients = client.clients.clone();
    let route = Route::leader(topic, partition);
    let epoch = client.epoch(&route).await?;
    let serial = clients.survival(Survival::next_serial);
    let batch = producer::batch(BatchBuilder::new(), 0, serial as u64..serial as u64 + 1);
    let request = producer::request(client, topic, partition, batch);
    let offset = producer::base_offset(&client.send(&route, &request, &[]).await.ok()?);
    let name = topic.full_name();
    let history = &clients.endpoints.history;
    history.note(format_args!("record {serial} is at {name}/{partition}/{offset}"));
    clients.survival(|survival| survival.acknowledge_record(topic, partition, offset, Record { serial, epoch }));
    Some(epoch)
}

/// The bytes that only the record with this serial has: the length of its value as a varint, and the value.
pub fn stored_value(serial: i64) -> Vec<u8> {
    let value = format!("0 {serial}");
    [&[2 * value.len() as u8], value.as_bytes()].concat()
}

/// Sends one commit once. Returns the offset if it is acknowledged.
pub async fn commit(client: &mut Client, topic: &Topic, group: &str) -> Option<i64> {
    let clients = client.clients.clone();
    let serial = clients.survival(Survival::next_serial);
    let request = groups::commit(&group_id(group), topic, 0, serial);
    let route = Route::Coordinator(group_id(group));
    let outcome = client.send(&route, &request, &[UnknownTopicOrPartition]).await;
    outcome.ok().map(|_| serial)
}

/// The committed offset of a group in partition 0, or -1.
pub async fn committed(client: &mut Client, topic: &Topic, group: &str) -> i64 {
    let request = groups::fetch(&group_id(group), topic, 0);
    let response = client.complete(&Route::Coordinator(group_id(group)), &request).await;
    response.topics[0].partitions[0].committed_offset
}

/// Reads a partition from offset 0 to its end.
pub async fn consume(client: &mut Client, topic: &Topic, partition: u32) -> Records {
    let route = Route::leader(topic, partition);
    let mut records = Records::new();
    let mut position = 0;
    loop {
        let request = fetch_request(topic, -1, 1 << 20, [(partition, position)]).with_max_wait_ms(0);
        let response = client.complete(&route, &request).await;
        let fetched = &response.responses[0].partitions[0];
        let end = decode(fetched.records.clone().unwrap_or_default(), &mut records);
        position = end.unwrap_or(position);
        if position >= fetched.high_watermark {
            return records;
        }
    }
}

/// Adds the records of `batches` to `records`. Returns the offset behind the last batch.
pub fn decode(batches: Bytes, records: &mut Records) -> Option<i64> {
    let mut end = None;
    for batch in split_batches(batches) {
        let (header, batch) = batch.expect("an intact batch");
        let mut reader = RecordReader::new(&batch, 1 << 20).expect("an intact batch");
        while let Some(record) = reader
            .next()
            .expect("an intact record")
            .filter(|_| !header.is_control())
        {
            let value = String::from_utf8_lossy(record.value.unwrap_or_default());
            let serial = value.strip_prefix("0 ").and_then(|serial| serial.parse().ok());
            let serial = serial.expect("a record of these producers");
            let epoch = header.leader_epoch;
            records.insert(record.offset.0, Record { serial, epoch });
        }
        end = Some(header.base_offset.0 + i64::from(header.last_offset_delta) + 1);
    }
    end
}
