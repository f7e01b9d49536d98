//! Clients that delete records.

use super::fetches::{check_response, expected, fetch_request};
use super::reader::list_offset;
use super::{Clients, producer};
use crate::client::{Client, Route, topic_name};
use crate::invariants::registers;
use crate::invariants::watermarks::Bound;
use cluster::catalog::Topic;
use kafka_protocol::ResponseError::OffsetOutOfRange;
use kafka_protocol::messages::DeleteRecordsRequest;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use record::BatchBuilder;

/// Stands for the end of the partition.
const END: i64 = -1;

/// Now and then deletes records that were read, until the faults are over. A consumer at some member reads them as a
/// backlog just before, and tries again right after.
pub async fn run(clients: Clients) {
    let endpoints = &clients.endpoints;
    let mut client = Client::new(&clients, "trimmer");
    let mut witness = Client::new(&clients, "witness");
    while !clients.is_over() {
        endpoints.pause(3_000).await;
        let partition = endpoints.any(clients.plan.partitions.into()) as u32;
        let read = clients.shared.read.lock().get(&partition).copied().unwrap_or(0);
        let to = read - 1 - endpoints.any(30) as i64;
        if to <= 0 {
            continue;
        }
        witness.pinned = Some(endpoints.some());
        let is_served = read_batch(&mut witness, partition, to - 1).await;
        endpoints.history.record(|i| i.watermarks.ask(partition, to));
        let start = delete(&mut client, &clients.topic, partition, to).await;
        if start < to {
            client.wrong(format!("partition {partition} begins at {start} after a trim to {to}"));
        }
        endpoints.history.record(|i| i.watermarks.trim(partition, start));
        if is_served {
            read_batch(&mut witness, partition, to - 1).await;
        }
    }
}

/// Fetches one batch, and checks the response. Returns whether a response without an error arrived.
async fn read_batch(client: &mut Client, partition: u32, from: i64) -> bool {
    let expected = expected(&client.clients, partition);
    let request = fetch_request(&client.clients.topic, -1, 1, [(partition, from)]);
    let Ok(response) = client.send(&Route::Any, &request, &[OffsetOutOfRange]).await else {
        return false;
    };
    check_response(client, expected, from, &response.responses[0].partitions[0]);
    true
}

/// Empties a partition again and again. The record that it writes after each purge must stay until the next one.
pub async fn purge(clients: Clients) {
    let endpoints = &clients.endpoints;
    let topic = &clients.administered;
    let mut client = Client::new(&clients, "purger");
    while !clients.is_over() {
        let start = delete(&mut client, topic, 0, END).await;
        let request = producer::request(&client, topic, 0, producer::batch(BatchBuilder::new(), 0, 0..1));
        client.complete(&Route::leader(topic, 0), &request).await;
        endpoints.pause(800).await;
        if let Some(found) = list_offset(&mut client, topic, 0, Bound::Start).await {
            endpoints
                .history
                .report(|_| registers::read("the start of the purged partition", Some(start), Some(found)));
        }
        endpoints.pause(800).await;
    }
}

/// Returns the new start of the partition.
pub async fn delete(client: &mut Client, topic: &Topic, partition: u32, to: i64) -> i64 {
    let trim = DeleteRecordsPartition::default()
        .with_partition_index(partition as i32)
        .with_offset(to);
    let trim = DeleteRecordsTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![trim]);
    let request = DeleteRecordsRequest::default()
        .with_timeout_ms(client.broker_timeout_ms())
        .with_topics(vec![trim]);
    client.complete(&Route::leader(topic, partition), &request).await.topics[0].partitions[0].low_watermark
}
