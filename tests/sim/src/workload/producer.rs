//! An idempotent producer: batches in order, several on their way, sent again until they are acknowledged.

use super::{Clients, is_retriable};
use crate::endpoints::Gone;
use broker::{AppendBatch, AppendError, Appended};
use bytes::Bytes;
use cluster::catalog::Topic;
use record::{BatchBuilder, BatchHeader, NewRecord};
use std::collections::VecDeque;
use storage::ids::PartitionId;

/// A batch that is not acknowledged.
#[derive(Clone)]
struct Batch {
    /// Number of its first record, which is its sequence.
    first: u64,
    count: u64,
    bytes: Bytes,
}

/// Asks the node that `node` returns until it gets an id.
pub async fn producer_id(clients: &Clients, node: impl Fn() -> usize) -> i64 {
    loop {
        let got = clients.endpoints.ask(
            node(),
            |life| async move { life.node().broker.producer_ids.issue().await },
        );
        match got.await {
            Ok(Ok(id)) => return id,
            _ => clients.endpoints.pause(100).await,
        }
    }
}

pub fn append_batch(topic: &Topic, index: u32, bytes: &Bytes) -> AppendBatch {
    AppendBatch {
        partition: PartitionId { topic: topic.id, index },
        range: topic.partitions[index as usize],
        header: BatchHeader::parse(bytes).expect("a header"),
        bytes: bytes.clone(),
        log_append_time: false,
        resumes: false,
    }
}

/// Sends to two partitions until the faults are over and all is acknowledged.
pub async fn run(clients: Clients, producer: u32) {
    let id = producer_id(&clients, || clients.endpoints.some()).await;
    let partitions = clients.plan.partitions;
    let both: std::collections::BTreeSet<u32> = [2 * producer % partitions, (2 * producer + 1) % partitions].into();
    futures::future::join_all(both.into_iter().map(|partition| {
        let sends = Sends {
            clients: clients.clone(),
            producer,
            id,
            partition,
        };
        sends.run()
    }))
    .await;
}

/// Number of a node's prober among the producers.
const PROBER: u32 = 100;
/// Records in its batches, which exceed a packet.
const PROBE_RECORDS: u64 = 8;

/// Has these partitions take a batch through one node.
pub async fn probe(clients: Clients, node: usize, round: u32, partitions: Vec<u32>) {
    let producer = PROBER * (1 + round) + node as u32;
    let id = producer_id(&clients, || node).await;
    for partition in partitions {
        let sends = Sends {
            clients: clients.clone(),
            producer,
            id,
            partition,
        };
        let mut window = VecDeque::from([sends.batch(0, PROBE_RECORDS)]);
        clients.shared.sent.lock().insert((partition, producer), PROBE_RECORDS);
        while !sends.send(node, &mut window).await {
            clients.endpoints.pause(100).await;
        }
    }
}

struct Sends {
    clients: Clients,
    producer: u32,
    id: i64,
    partition: u32,
}

impl Sends {
    async fn run(self) {
        let endpoints = self.clients.endpoints.clone();
        let mut next = 0;
        while !self.clients.is_over() {
            let mut window = VecDeque::new();
            for _ in 0..=endpoints.any(4) {
                let count = 1 + endpoints.any(3);
                window.push_back(self.batch(next, count));
                next += count;
            }
            self.clients
                .shared
                .sent
                .lock()
                .insert((self.partition, self.producer), next);
            let mut node = endpoints.some();
            while !window.is_empty() {
                if !self.send(node, &mut window).await {
                    endpoints.pause(200).await;
                    node = endpoints.some();
                }
            }
            endpoints.pause(self.clients.plan.pause).await;
        }
    }

    fn batch(&self, first: u64, count: u64) -> Batch {
        let mut builder = BatchBuilder::new().producer(self.id, 0, first as i32);
        let now = storage::clock::own_ms();
        for number in first..first + count {
            let value = format!("{} {number}", self.producer);
            let record = NewRecord {
                timestamp: now,
                // Batches of several records become extents.
                key: Some(&[b'k'; 200]),
                value: Some(value.as_bytes()),
                ..NewRecord::default()
            };
            builder.push(record).expect("a small record");
        }
        Batch {
            first,
            count,
            bytes: builder.build().expect("a small batch"),
        }
    }

    /// Sends what is not acknowledged, each batch as soon as the order of the one before is fixed. Whether all were.
    async fn send(&self, node: usize, window: &mut VecDeque<Batch>) -> bool {
        let endpoints = &self.clients.endpoints;
        let topic = &self.clients.topic;
        let batches: Vec<AppendBatch> = window
            .iter()
            .map(|batch| append_batch(topic, self.partition, &batch.bytes))
            .collect();
        let answers = endpoints.ask(node, |life| async move {
            let broker = life.node().broker.clone();
            let mut answers = Vec::new();
            for batch in batches {
                answers.push(broker.appender.append(vec![batch]).await);
            }
            futures::future::join_all(answers).await
        });
        let answers = match answers.await {
            Ok(answers) => answers,
            Err(gone) => {
                if gone == Gone::Unknown {
                    endpoints
                        .history
                        .note(format_args!("producer {} unknown", self.producer));
                }
                return false;
            }
        };
        let mut left = VecDeque::new();
        for (batch, answer) in window.drain(..).zip(answers.into_iter().flatten()) {
            if !self.is_acknowledged(&batch, answer) {
                left.push_back(batch);
            }
        }
        *window = left;
        window.is_empty()
    }

    fn is_acknowledged(&self, batch: &Batch, answer: Result<Appended, AppendError>) -> bool {
        let history = &self.clients.endpoints.history;
        match answer {
            Ok(Appended { base_offset, .. }) => {
                history.note(format_args!(
                    "producer {} partition {}: {} +{} at {base_offset}",
                    self.producer, self.partition, batch.first, batch.count
                ));
                for n in 0..batch.count {
                    let record = (self.partition, self.producer, batch.first + n);
                    history.report(|i| i.acknowledged.acknowledge(record, (base_offset + n as i64).0));
                }
                let end = base_offset + batch.count as i64;
                history.report(|i| {
                    i.watermarks.acknowledge(self.partition, end.0);
                    Ok(())
                });
                true
            }
            Err(AppendError::Propose(error)) if is_retriable(&error) => false,
            // One before it is not stored yet, and comes first when they are sent again.
            Err(AppendError::OutOfOrderSequence { expected, got }) if expected < got => false,
            Err(error) => {
                let what = format!(
                    "partition {}: batch {} +{}: {error}",
                    self.partition, batch.first, batch.count
                );
                self.clients.wrong(&format!("producer {}", self.producer), what);
                true
            }
        }
    }
}
