//! Producers. An idempotent one has several batches in flight, and resends them until they are acknowledged. A plain
//! one has one in flight, and each of its attempts has a record of its own, so that the log shows which attempts were
//! stored.

use super::Clients;
use crate::client::{Client, Route, topic_name};
use crate::invariants::acknowledged::Attempt;
use bytes::Bytes;
use cluster::catalog::Topic;
use futures::future::join_all;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{InitProducerIdRequest, ProduceRequest, ProduceResponse};
use record::{BatchBuilder, NewRecord};
use std::collections::BTreeSet;
use std::ops::Range;

/// The numbers of the first plain producer and of the first prober.
const PLAIN: u32 = 50;
const PROBER: u32 = 100;
/// Records in a prober's batches, which exceed a packet.
const PROBE_RECORDS: u64 = 8;

pub async fn producer_id(client: &mut Client) -> i64 {
    let request = InitProducerIdRequest::default().with_transactional_id(None);
    client.complete(&Route::Any, &request).await.producer_id.0
}

pub fn request(client: &Client, topic: &Topic, partition: u32, batch: Bytes) -> ProduceRequest {
    let partition = PartitionProduceData::default()
        .with_index(partition as i32)
        .with_records(Some(batch));
    let topic = TopicProduceData::default()
        .with_name(topic_name(topic))
        .with_partition_data(vec![partition]);
    ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(client.broker_timeout_ms())
        .with_topic_data(vec![topic])
}

pub fn base_offset(response: &ProduceResponse) -> i64 {
    response.responses[0].partition_responses[0].base_offset
}

/// A batch with these records of a producer.
pub fn batch(mut builder: BatchBuilder, producer: u32, numbers: Range<u64>) -> Bytes {
    for number in numbers {
        let value = format!("{producer} {number}");
        let record = NewRecord {
            timestamp: storage::clock::own_ms(),
            // Batches of several records become extents.
            key: Some(&[b'k'; 200]),
            value: Some(value.as_bytes()),
            ..NewRecord::default()
        };
        builder.push(record).expect("a small record");
    }
    builder.build().expect("a small batch")
}

/// Sends to two partitions until the faults are over and all is acknowledged.
pub async fn run(clients: Clients, number: u32) {
    let Clients { endpoints, plan, .. } = &clients;
    let id = producer_id(&mut Client::new(&clients, format!("producer{number}"))).await;
    let both: BTreeSet<u32> = [2 * number % plan.partitions, (2 * number + 1) % plan.partitions].into();
    let producers = both
        .into_iter()
        .map(|partition| Producer::new(&clients, number, partition));
    let clients = &clients;
    join_all(producers.map(|mut producer| async move {
        let mut id = id;
        while !clients.is_over() {
            if producer.client.may_restart(200) {
                id = producer_id(&mut producer.client).await;
                producer.first = producer.next;
            }
            let counts: Vec<u64> = (0..=endpoints.any(4)).map(|_| 1 + endpoints.any(3)).collect();
            producer.send(id, &counts).await;
            endpoints.pause(plan.pause).await;
        }
    }))
    .await;
}

/// Sends without idempotence until the faults are over and the last record is acknowledged.
pub async fn run_plain(clients: Clients, partition: u32) {
    let mut producer = Producer::new(&clients, PLAIN + partition, partition);
    let route = Route::leader(&clients.topic, partition);
    let history = &clients.endpoints.history;
    for number in 0.. {
        let record = (partition, producer.number, number);
        let request = producer.request(BatchBuilder::new(), number..number + 1);
        history.record(|i| i.acknowledged.attempt(record, Attempt::Unknown));
        match producer.client.send(&route, &request, &[]).await {
            Ok(response) => {
                producer.acknowledge(number..number + 1, &response);
                if clients.is_over() {
                    return;
                }
                producer.client.may_restart(30);
                clients.endpoints.pause(clients.plan.pause.max(300)).await;
            }
            Err(failure) if failure.is_unknown() => {}
            Err(_) => history.record(|i| i.acknowledged.attempt(record, Attempt::Refused)),
        }
    }
}

/// A new producer sends a batch to each of these partitions: through one node, or else to their leaders.
pub async fn probe(clients: Clients, node: Option<usize>, round: u32, partitions: Vec<u32>) {
    let number = PROBER * (1 + round) + node.unwrap_or(clients.plan.nodes) as u32;
    let mut client = Client::new(&clients, format!("producer{number}"));
    client.pinned = node;
    let id = producer_id(&mut client).await;
    let producers = partitions
        .into_iter()
        .map(|partition| Producer::new(&clients, number, partition));
    join_all(producers.map(|mut producer| async move {
        producer.client.pinned = node;
        producer.send(id, &[PROBE_RECORDS]).await;
    }))
    .await;
}

/// A producer's work on one partition.
struct Producer {
    client: Client,
    number: u32,
    partition: u32,
    /// The numbers of the record with sequence 0, and of the next record.
    first: u64,
    next: u64,
}

impl Producer {
    fn new(clients: &Clients, number: u32, partition: u32) -> Self {
        Self {
            client: Client::new(clients, format!("producer{number}-{partition}")),
            number,
            partition,
            first: 0,
            next: 0,
        }
    }

    fn request(&self, builder: BatchBuilder, numbers: Range<u64>) -> ProduceRequest {
        request(
            &self.client,
            &self.client.clients.topic,
            self.partition,
            batch(builder, self.number, numbers),
        )
    }

    /// Sends batches with so many records, until all are acknowledged.
    async fn send(&mut self, id: i64, counts: &[u64]) {
        let mut window = Vec::new();
        for count in counts {
            let builder = BatchBuilder::new().producer(id, 0, (self.next - self.first) as i32);
            let numbers = self.next..self.next + count;
            window.push((numbers.clone(), self.request(builder, numbers)));
            self.next += count;
        }
        let Clients { shared, topic, .. } = &self.client.clients;
        shared.sent.lock().insert((self.partition, self.number), self.next);
        let route = Route::leader(topic, self.partition);
        while !window.is_empty() {
            let requests: Vec<_> = window.iter().map(|(_, request)| request.clone()).collect();
            let outcomes = self.client.pipeline(&route, &requests, &[]).await;
            for ((numbers, request), outcome) in std::mem::take(&mut window).into_iter().zip(outcomes) {
                match outcome {
                    Ok(response) => self.acknowledge(numbers, &response),
                    Err(_) => window.push((numbers, request)),
                }
            }
        }
    }

    fn acknowledge(&self, numbers: Range<u64>, response: &ProduceResponse) {
        let history = &self.client.clients.endpoints.history;
        let base = base_offset(response);
        history.note(format_args!("{}: {numbers:?} at {base}", self.client.name));
        for (number, offset) in numbers.zip(base..) {
            history.report(|i| {
                i.acknowledged
                    .acknowledge((self.partition, self.number, number), offset)
            });
            history.record(|i| i.watermarks.acknowledge(self.partition, offset + 1));
        }
    }
}
