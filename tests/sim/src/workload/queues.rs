//! Workers on two queues. The queue on the plain topic has sessions and dead letters, and the queue on the compacted
//! topic has neither. The workers accept, release, reject, renew and abandon records, each through any node.

use super::declare::propose;
use super::{Clients, Stage, share_member};
use crate::invariants::compaction;
use crate::invariants::queues::RecordId;
use broker::Broker;
use broker::queues::{
    Acknowledgement, Acknowledgements, AcquireLimits, Inspection, QueueError, QueuePartition, Records, Worker,
};
use cluster::catalog::{
    CatalogCommand, DeadLetterTopic, GroupSetting, Queue, QueueKind, QueueRules, Scope, ScopeName, SettingValue, Topic,
};
use futures::FutureExt;
use partition_log::Offset;
use record::RecordReader;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::{PartitionId, TopicId};

/// The topic for dead letters.
pub const DEAD_LETTERS: &str = "letters";

const GROUP: &str = "workers";
const LOCK_MS: u32 = 900;

/// Works until all records are finished, and then checks the dead letters.
pub async fn run(clients: Clients) {
    let endpoints = &clients.endpoints;
    let dead_letters = DeadLetterTopic {
        path: ["shop", "orders", DEAD_LETTERS].map(String::from),
        name: DEAD_LETTERS.into(),
    };
    let changes = [
        (GroupSetting::LockDuration, LOCK_MS.into()),
        (GroupSetting::DeliveryLimit, 2.into()),
        (GroupSetting::MaxLocks, 300.into()),
        (GroupSetting::DeadLetters, SettingValue::Topic(dead_letters)),
    ];
    let changes = changes.map(|(setting, value)| (setting, Some(value))).into();
    propose(
        endpoints,
        endpoints.some(),
        CatalogCommand::AlterGroup {
            scope: ScopeName::Store,
            group: GROUP.into(),
            changes,
        },
    )
    .await;
    let rules = QueueRules {
        lock_ms: Some(LOCK_MS.into()),
        ..QueueRules::default()
    };
    let shared = SimulatedQueue::define(&clients, &clients.topic, QueueKind::Share(Scope::Store)).await;
    let table = SimulatedQueue::define(&clients, &clients.table, QueueKind::Message { partition: None, rules }).await;
    let workers = [shared.work("a"), shared.work("b"), table.work("c")];
    tokio::select! {
        _ = futures::future::join_all(workers) => {}
        _ = futures::future::join3(shared.watch(), table.watch(), share_member::run(&clients, GROUP)).boxed() => {}
    }
    let topic = clients.topic.id;
    let dead_letters = ask(&clients, move |broker| read_dead_letters(broker, topic)).await;
    endpoints.history.report(|i| i.queues.end(&dead_letters));
}

/// Checks the queue of a restored copy of the plain topic. The queue must not start after an unfinished record.
pub async fn check_restored(clients: &Clients, copy: TopicId) {
    let starts = ask(clients, move |broker| async move {
        let view = broker.catalog().view();
        view.topic_by_id(copy).filter(|topic| !topic.is_restoring)?;
        Some(view.queues_of(copy).next().map(|queue| queue.starts.clone()))
    });
    for (index, start) in (0..).zip(starts.await.unwrap_or_default()) {
        pass(
            clients,
            PartitionId {
                topic: clients.topic.id,
                index,
            },
            start,
        );
    }
}

/// Asks one node after another, until one has a response.
pub(super) async fn ask<T, F>(clients: &Clients, request: impl FnOnce(Arc<Broker>) -> F + Clone + Send + 'static) -> T
where
    T: Send + 'static,
    F: Future<Output = Option<T>> + Send + 'static,
{
    let endpoints = &clients.endpoints;
    loop {
        let request = request.clone();
        if let Ok(Some(response)) = endpoints
            .ask(endpoints.some(), |life| request(life.node().broker.clone()))
            .await
        {
            return response;
        }
        endpoints.pause(300).await;
    }
}

/// Reports the start of a queue in a partition.
fn pass(clients: &Clients, partition: PartitionId, start: i64) {
    clients.endpoints.history.record(|i| {
        let mut stored: Vec<i64> = (i.watermarks.starts(partition.index)[1]..start).collect();
        if partition.topic == clients.table.id {
            // Only the last value of a key surely stays. No key returns after 200 offsets.
            let mut keys = BTreeSet::new();
            let is_last = |offset: &i64| {
                let (key, value) = compaction::record(*offset);
                keys.insert(key) && value.is_some() && *offset < start
            };
            stored = (0..start + 200).rev().filter(is_last).collect();
        }
        i.queues.pass(stored.into_iter().map(|offset| (partition, offset)));
    });
}

/// The records of this topic that have a dead letter.
async fn read_dead_letters(broker: Arc<Broker>, topic: TopicId) -> Option<BTreeSet<RecordId>> {
    let dead_letters = broker.catalog().view().topic("shop", "orders", DEAD_LETTERS)?.clone();
    let mut found = BTreeSet::new();
    let mut at = Offset(0);
    loop {
        let run = broker.queries.read_batches(&dead_letters, 0, at, 1 << 20).await.ok()?;
        for batch in run.batches.iter().map(|batch| &batch.bytes) {
            let mut records = RecordReader::new(batch, 1 << 20).expect("a valid batch");
            while let Some(record) = records.next().expect("a valid record") {
                let numbers = record
                    .headers
                    .filter_map(|header| str::from_utf8(header.value?).ok()?.parse().ok());
                let [index, offset, _deliveries] = numbers.collect::<Vec<i64>>()[..] else {
                    panic!("{record:?}")
                };
                found.insert((
                    PartitionId {
                        topic,
                        index: index as u32,
                    },
                    offset,
                ));
                at = record.offset + 1;
            }
        }
        if at >= run.offsets.high_watermark {
            return Some(found);
        }
    }
}

struct SimulatedQueue<'c> {
    clients: &'c Clients,
    targets: Vec<QueuePartition>,
    has_sessions: bool,
}

impl<'c> SimulatedQueue<'c> {
    async fn define(clients: &'c Clients, topic: &Topic, kind: QueueKind) -> Self {
        let id = topic.id;
        let queue = Queue {
            id: Default::default(),
            topic: id,
            group: GROUP.into(),
            kind,
            starts: Vec::new(),
            stream_start: None,
            account: Default::default(),
        };
        let queue = ask(clients, move |broker| async move {
            // An earlier attempt may have succeeded.
            let _ = broker
                .catalog()
                .propose(CatalogCommand::DefineQueue(Box::new(queue)))
                .await;
            broker.catalog().view().queues_of(id).next().cloned()
        });
        let queue = queue.await;
        let targets = queue
            .partitions(topic)
            .map(|index| QueuePartition::new(&queue, index))
            .collect();
        Self {
            clients,
            targets,
            has_sessions: queue.share_group_scope().is_some(),
        }
    }

    /// Reports the starts now and then, until all is produced and finished.
    async fn watch(&self) {
        loop {
            self.clients
                .endpoints
                .pause(if self.clients.is_over() { 400 } else { 1_500 })
                .await;
            let is_produced = *self.clients.stage.borrow() == Stage::Produced;
            let targets = self.targets.clone();
            let responses = ask(self.clients, |broker| async move {
                Some(broker.queues.inspect(&targets, Inspection::default()).await)
            })
            .await;
            for (target, response) in self.targets.iter().zip(&responses) {
                self.clients.endpoints.history.note(format_args!(
                    "{target:?}: {:?}",
                    response.as_ref().map(|response| response.summary)
                ));
                if let Ok(response) = response {
                    pass(self.clients, target.partition(), response.summary.start);
                }
            }
            if is_produced
                && responses
                    .iter()
                    .all(|response| response.as_ref().is_ok_and(|response| response.summary.lag() == 0))
            {
                return;
            }
        }
    }

    /// Runs until it is dropped.
    async fn work(&self, name: &str) {
        let endpoints = &self.clients.endpoints;
        let mut worker = Worker {
            name: name.into(),
            session: self.has_sessions.then_some(0),
            is_listed: !self.has_sessions,
        };
        loop {
            let is_over = self.clients.is_over();
            endpoints.pause(if is_over { 200 } else { 900 }).await;
            worker.session = worker.session.map(|session| session + u64::from(endpoints.any(8) == 0));
            let mut limits = AcquireLimits::new(
                if is_over {
                    1_000
                } else {
                    1 + endpoints.any(100) as usize
                },
                100_000,
            );
            limits.completes_batch = endpoints.any(2) == 0;
            let mut targets = self.targets.clone();
            targets.rotate_left(endpoints.any(self.targets.len() as u64) as usize);
            let requested = endpoints.history.now();
            let acquiring = worker.clone();
            let responses = endpoints.ask(endpoints.some(), move |life| async move {
                let queues = &life.node().broker.queues;
                let _permit = queues
                    .wait(&acquiring, &targets, limits.records as usize, Duration::from_secs(2))
                    .await;
                let responses = queues.acquire(&acquiring, &targets, limits).await;
                targets.into_iter().zip(responses)
            });
            for (target, response) in responses.await.into_iter().flatten() {
                if let Some(response) = response.ok().filter(|response| !response.records.is_empty()) {
                    self.acknowledge(&worker, target, self.receive(target, &response.records, requested))
                        .await;
                }
            }
        }
    }

    /// Returns the ids of the records in a response, and checks that the response contains every acquired record.
    fn receive(&self, target: QueuePartition, response: &Records, requested: u64) -> Vec<RecordId> {
        let mut records = Vec::new();
        let visited = response.visit(|found| {
            records.push((target.partition(), found.record.offset.0));
            ControlFlow::Continue(())
        });
        if visited.is_err() || records.len() as i64 != response.count() {
            self.clients
                .wrong("worker", format!("{records:?} for {:?}", response.spans));
        }
        self.clients.endpoints.history.report(|i| {
            records
                .iter()
                .try_for_each(|record| i.queues.deliver(*record, requested))
        });
        records
    }

    async fn acknowledge(&self, worker: &Worker, target: QueuePartition, records: Vec<RecordId>) {
        let endpoints = &self.clients.endpoints;
        let history = &endpoints.history;
        let mut all = Acknowledgements {
            delay_ms: 300 * endpoints.any(2),
            ..Acknowledgements::default()
        };
        let mut accepted = Vec::new();
        let mut count = 0;
        for record @ (_, offset) in records {
            let outcome = match endpoints.any(60) {
                _ if self.clients.is_over() => Acknowledgement::Accept,
                0 | 1 => continue,
                2 | 3 => Acknowledgement::Release,
                4 => Acknowledgement::Renew,
                5 if self.has_sessions => Acknowledgement::Reject,
                _ => Acknowledgement::Accept,
            };
            all.push(outcome, offset..offset + 1);
            accepted.extend((outcome == Acknowledgement::Accept).then_some(record));
            count += 1;
        }
        history.record(|i| i.queues.try_accept(&accepted, 1));
        let worker = worker.clone();
        let response = endpoints.ask(endpoints.some(), move |life| async move {
            life.node()
                .broker
                .queues
                .acknowledge_as(&worker, vec![(target, all)])
                .await
                .remove(0)
        });
        match response.await {
            Ok(Ok(changed)) if changed == count => {
                history.report(|i| {
                    accepted
                        .iter()
                        .try_for_each(|record| i.queues.confirm(*record, history.now()))
                });
            }
            Ok(Ok(_) | Err(QueueError::Unknown)) | Err(_) => {}
            Ok(Err(_)) => history.record(|i| i.queues.try_accept(&accepted, -1)),
        }
    }
}
