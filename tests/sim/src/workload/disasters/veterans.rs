//! Clients that keep their state through all disasters: an idempotent producer, groups with and without leader epochs,
//! a named reader and the worker of a queue. If their partition is given up, none may stop or skip a new record.

use super::{client, decode};
use crate::client::{Client, Failure, Route, group_id, topic_name};
use crate::invariants::survival::{Records, Survival};
use crate::workload::fetches::fetch_request;
use crate::workload::statements::outcome;
use crate::workload::{Clients, groups, producer};
use cluster::catalog::{Gaps, Topic};
use kafka_protocol::ResponseError::{
    DuplicateSequenceNumber, OffsetOutOfRange, OutOfOrderSequenceNumber, UnknownProducerId, UnknownTopicOrPartition,
};
use kafka_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use kafka_protocol::messages::{BrokerId, OffsetForLeaderEpochRequest};
use parking_lot::Mutex;
use ql::Value;
use ql::exec::{Note, Outcome};
use record::BatchBuilder;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const WITH_EPOCHS: &str = "with_epochs";
const WITHOUT_EPOCHS: &str = "without_epochs";
const NAMED: &str = "named";
const QUEUE: &str = "queue";

/// The clients of one partition.
pub struct Veterans {
    clients: Clients,
    pub topic: Arc<Topic>,
    pub partition: u32,
    pub log: Mutex<Log>,
}

/// What the clients have experienced.
#[derive(Default)]
pub struct Log {
    /// Set from just before the partition is given up, until the clients have been checked.
    pub is_given_up: bool,
    /// Why a client would have stopped or gone wrong since then.
    pub faults: Vec<String>,
    /// The offset of the producer's last record.
    pub produced: i64,
    /// The offsets that each reader has received.
    received: BTreeMap<&'static str, BTreeSet<i64>>,
    /// The named reader gets a message at most once, so it may miss those of a lost response. They end here.
    excused_below: i64,
}

impl Log {
    /// A reader that lacks one of these offsets.
    pub fn lacks(&self, offsets: &[i64]) -> Option<String> {
        [WITH_EPOCHS, WITHOUT_EPOCHS, NAMED, QUEUE]
            .into_iter()
            .find_map(|reader| {
                let is_received = |offset| self.received.get(reader).is_some_and(|all| all.contains(offset));
                let is_excused = |offset| reader == NAMED && offset < self.excused_below;
                let offset = offsets
                    .iter()
                    .find(|offset| !is_received(offset) && !is_excused(**offset))?;
                Some(format!("the reader {reader} has not got offset {offset}"))
            })
    }
}

impl Veterans {
    pub fn new(clients: &Clients, topic: Arc<Topic>) -> Arc<Self> {
        Arc::new(Self {
            clients: clients.clone(),
            partition: clients.endpoints.any(topic.partitions.len() as u64) as u32,
            topic,
            log: Mutex::default(),
        })
    }

    /// Runs until the simulation ends.
    pub async fn run(self: Arc<Self>) {
        tokio::join!(
            Box::pin(self.produce()),
            Box::pin(self.consume(WITH_EPOCHS)),
            Box::pin(self.consume(WITHOUT_EPOCHS)),
            Box::pin(self.read(NAMED)),
            Box::pin(self.read(QUEUE)),
        );
    }

    /// Pauses, now and then for long, and for as long as the topic may not exist.
    async fn pause(&self) {
        let endpoints = &self.clients.endpoints;
        let exists = |survival: &mut Survival| survival.topics().iter().any(|topic| topic.name == self.topic.name);
        endpoints.pause(if endpoints.any(20) == 0 { 8_000 } else { 800 }).await;
        while !self.clients.survival(exists) {
            endpoints.pause(3_000).await;
        }
    }

    fn fault(&self, what: String) {
        self.clients.endpoints.history.note(format_args!("veteran: {what}"));
        self.log.lock().faults.push(what);
    }

    fn route(&self) -> Route {
        Route::leader(&self.topic, self.partition)
    }

    /// Has two batches in flight. After a fatal error, a new producer takes over.
    async fn produce(&self) {
        let mut client = client(&self.clients, "veteran producer");
        let expected = [OutOfOrderSequenceNumber, UnknownProducerId, DuplicateSequenceNumber];
        'producer: loop {
            let id = producer::producer_id(&mut client).await;
            for first in (0..).step_by(2) {
                let request = |sequence| {
                    let serial = self.clients.survival(Survival::next_serial) as u64;
                    let batch = producer::batch(BatchBuilder::new().producer(id, 0, sequence), 0, serial..serial + 1);
                    producer::request(&client, &self.topic, self.partition, batch)
                };
                let mut window = vec![request(first), request(first + 1)];
                while !window.is_empty() {
                    self.pause().await;
                    for outcome in client.pipeline(&self.route(), &window, &expected).await {
                        match outcome {
                            Ok(response) => self.log.lock().produced = producer::base_offset(&response),
                            Err(Failure::Error(DuplicateSequenceNumber)) => {}
                            Err(Failure::Error(OutOfOrderSequenceNumber)) => {
                                self.fault(format!("producer {id} is out of order at {first}"));
                                continue 'producer;
                            }
                            // A forced recovery has forgotten the id.
                            Err(Failure::Error(UnknownProducerId)) => continue 'producer,
                            Err(_) => break,
                        }
                        window.remove(0);
                    }
                }
            }
        }
    }

    /// A consumer that is restarted now and then. Where a real one would reset its offset, it skips to the end.
    async fn consume(&self, name: &'static str) {
        let mut client = client(&self.clients, name);
        let group = group_id(&format!("@{}:{name}", self.topic.namespace_name));
        let coordinator = Route::Coordinator(group.clone());
        let (mut position, mut epoch) = (0, -1);
        loop {
            self.pause().await;
            if self.clients.endpoints.any(8) == 0 {
                let request = groups::fetch(&group, &self.topic, self.partition);
                if let Ok(response) = client.send(&coordinator, &request, &[UnknownTopicOrPartition]).await
                    && let committed = &response.topics[0].partitions[0]
                    && committed.committed_offset >= 0
                {
                    (position, epoch) = (committed.committed_offset, committed.committed_leader_epoch);
                }
            }
            let is_valid = match epoch {
                0.. => self.epoch_end(&mut client, epoch).await.map(|end| end >= position),
                _ => Some(true),
            };
            let Some(is_valid) = is_valid else { continue };
            let from = if is_valid { position } else { i64::MAX };
            let request = fetch_request(&self.topic, -1, 1 << 20, [(self.partition, from)]);
            match client.send(&self.route(), &request, &[OffsetOutOfRange]).await {
                Ok(response) => {
                    let batches = response.responses[0].partitions[0].records.clone();
                    let mut records = Records::new();
                    position = decode(batches.unwrap_or_default(), &mut records).unwrap_or(position);
                    if let Some(last) = records.values().next_back().filter(|_| name == WITH_EPOCHS) {
                        epoch = last.epoch;
                    }
                    self.log.lock().received.entry(name).or_default().extend(records.keys());
                }
                Err(Failure::Error(OffsetOutOfRange)) => {
                    self.fault(format!("{name} is reset from offset {position} of epoch {epoch}"));
                    (position, epoch) = (0, -1);
                }
                Err(_) => continue,
            }
            let mut request = groups::commit(&group, &self.topic, self.partition, position);
            request.topics[0].partitions[0].committed_leader_epoch = epoch;
            let _ = client.send(&coordinator, &request, &[UnknownTopicOrPartition]).await;
        }
    }

    /// Where `epoch` ends (KIP-320), or -1 if the leader does not know it.
    async fn epoch_end(&self, client: &mut Client, epoch: i32) -> Option<i64> {
        let current = client.epoch(&self.route()).await.filter(|current| *current >= epoch);
        let query = OffsetForLeaderPartition::default()
            .with_partition(self.partition as i32)
            .with_current_leader_epoch(current.unwrap_or(epoch))
            .with_leader_epoch(epoch);
        let query = OffsetForLeaderTopic::default()
            .with_topic(topic_name(&self.topic))
            .with_partitions(vec![query]);
        let request = OffsetForLeaderEpochRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_topics(vec![query]);
        let response = client.send(&self.route(), &request, &[]).await.ok()?;
        Some(response.topics[0].partitions[0].end_offset)
    }

    /// Reads with TessariQL, as a named reader or from a queue.
    async fn read(&self, name: &'static str) {
        let endpoints = &self.clients.endpoints;
        let run = async |script: String| outcome(endpoints, endpoints.some(), &script).await;
        let topic = self.topic.full_name();
        let source = format!("{topic} PARTITION {} FOR CONSUMER '{name}'", self.partition);
        let define = format!("DEFINE GROUP '{name}' ON TOPIC {topic} ACK DEADLINE 2s IN FLIGHT 1000");
        let mut must_define = name == QUEUE;
        let mut may_have_missed = false;
        loop {
            self.pause().await;
            if must_define {
                must_define = run(define.clone()).await.is_err_and(|error| !error.is_final);
                continue;
            }
            let (records, next, notes) = match run(format!("READ FROM {source} LIMIT 1000")).await {
                Ok(Outcome::Records {
                    records, next, notes, ..
                }) => (records, next, notes),
                other => {
                    may_have_missed |= other.is_err_and(|error| error.is_unknown);
                    continue;
                }
            };
            // A recovery may forget the declaration.
            must_define = name == QUEUE && records.iter().any(|record| !record.fields.contains_key("deliveries"));
            for note in notes {
                if matches!(note, Note::Lapsed { passed_over, .. } if passed_over > Gaps::STEP as u64 / 2) {
                    self.fault(note.to_string());
                }
            }
            let position = |value: &Value| value.to_string().parse::<i64>().expect("a position");
            let positions = Vec::from_iter(records.iter().map(|record| position(&record.fields["position"])));
            {
                let mut log = self.log.lock();
                log.received
                    .entry(name)
                    .or_default()
                    .extend(positions.iter().map(|at| at - 1));
                if name == NAMED && std::mem::take(&mut may_have_missed) {
                    log.excused_below = positions
                        .first()
                        .map_or(next[self.partition as usize].0 as i64, |at| at - 1);
                }
            }
            if name == QUEUE && !positions.is_empty() {
                let positions = Vec::from_iter(positions.iter().map(i64::to_string));
                let _ = run(format!("ACK {source} AT {}", positions.join(", "))).await;
            }
        }
    }
}
