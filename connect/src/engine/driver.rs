//! The engine's thread: it owns all parts of the engine, so none of them needs a lock.
//!
//! Everything that happens on other threads (callbacks of librdkafka, deliveries on the async runtime) reaches the
//! driver as a [`Signal`]. The driver never waits for the handler, so it meets the group's heartbeat and poll deadlines
//! however slow the handler is.

use super::committer::Committer;
use super::dispatcher::Dispatcher;
use super::group::{Committed, ConnectorConsumer, Rebalance};
use super::losses::OffsetReset;
use super::membership::{Membership, Pipeline};
use super::monitor::{Monitor, TopicStatus};
use super::partitions::Partitions;
use super::snapshot::snapshot;
use super::work::Attempt;
use super::{EngineError, Environment, Work};
use crate::observe::Observer;
use crate::scheduler::Assignment;
use rdkafka::consumer::Consumer;
use rdkafka::statistics::Statistics;
use rdkafka::types::RDKafkaErrorCode;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};
use tessaridb_registry::SchemaName;

/// The longest time between two polls of the consumer, and between two checks for work that is due.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often the engine publishes its state for `/state`, the metrics and the terminal.
const SNAPSHOT_INTERVAL: Duration = Duration::from_millis(250);

/// A notification for the driver.
#[derive(Debug)]
pub(super) enum Signal {
    /// A partition has records to read.
    Readable(Assignment),
    /// librdkafka has queued events, such as rebalances or commit responses, so the consumer must be polled.
    Events,
    /// The group assigns or revokes partitions.
    Rebalance(Rebalance),
    /// The response to a commit has arrived.
    Committed(Committed),
    /// The Kafka client reported an error.
    Trouble {
        code: Option<RDKafkaErrorCode>,
        reason: String,
    },
    /// librdkafka could not continue to read a partition at its position.
    OffsetReset(OffsetReset),
    /// The cluster has no topic of this name.
    MissingTopic(String),
    /// librdkafka's statistics, sent once a second.
    Statistics(Box<Statistics>),
    /// The cluster reported the end of a partition.
    EndOffset(Assignment, i64),
    /// The cluster described a topic.
    Topic(String, TopicStatus),
    /// A delivery or dead-letter write has ended.
    Finished(Box<Attempt>),
    /// A request to the Schema Registry has ended.
    Schema(SchemaName, Result<(), String>),
    /// A request to finish the deliveries in flight, and stop.
    Stop,
}

/// The engine's event loop. On one thread, it handles rebalances, reads records, starts deliveries and commits offsets.
pub(super) struct Driver {
    signals: Receiver<Signal>,
    consumer: Arc<ConnectorConsumer>,
    observer: Arc<Observer>,
    monitor: Monitor,
    membership: Membership,
    pipeline: Pipeline,
    poll_due: Instant,
    snapshot_due: Instant,
}

impl Driver {
    /// Must be called within an async runtime, which then runs the deliveries.
    pub fn new(
        environment: Environment,
        signals: Receiver<Signal>,
        consumer: Arc<ConnectorConsumer>,
        monitor: Monitor,
        work: Arc<Work>,
    ) -> Self {
        Self {
            signals,
            observer: environment.observer.clone(),
            monitor,
            membership: Membership::new(environment.clone(), consumer.clone()),
            pipeline: Pipeline {
                committer: Committer::new(consumer.clone(), environment.observer.clone()),
                partitions: Partitions::new(environment.clone(), consumer.clone()),
                dispatcher: Dispatcher::new(environment, work),
            },
            consumer,
            poll_due: Instant::now(),
            snapshot_due: Instant::now(),
        }
    }

    /// Runs the engine until a stop is requested or an error occurs. Then commits the offsets of finished records.
    pub fn run(mut self) -> Result<(), EngineError> {
        let result = self.work();
        let Pipeline {
            partitions, committer, ..
        } = &mut self.pipeline;
        committer.commit(&partitions.assignments(), partitions);
        partitions.clear();
        self.observer.show(snapshot(&self.membership, &self.pipeline));
        result
    }

    fn work(&mut self) -> Result<(), EngineError> {
        loop {
            self.poll_if_due()?;
            self.membership.advance(&mut self.pipeline)?;
            let Pipeline {
                partitions,
                dispatcher,
                committer,
            } = &mut self.pipeline;
            let is_stopping = self.membership.is_stopping();
            partitions.report_losses();
            if !is_stopping {
                partitions.read(dispatcher)?;
            }
            dispatcher.dispatch();
            committer.commit_if_due(partitions);
            if let Some(reason) = committer.take_lost().filter(|_| is_stopping) {
                return Err(EngineError::Uncommitted(reason));
            }
            if is_stopping && partitions.is_empty() && self.membership.is_settled() && committer.is_idle() {
                return Ok(());
            }
            let pause = dispatcher.pause().map_or(POLL_INTERVAL, |pause| {
                pause.clamp(Duration::from_millis(1), POLL_INTERVAL)
            });
            if Instant::now() >= self.snapshot_due {
                self.snapshot_due = Instant::now() + SNAPSHOT_INTERVAL;
                partitions.mark_pauses(dispatcher);
                self.observer.show(snapshot(&self.membership, &self.pipeline));
            }
            let mut next = self.signals.recv_timeout(pause).ok();
            while let Some(signal) = next {
                self.handle(signal)?;
                next = self.signals.try_recv().ok();
            }
        }
    }

    fn handle(&mut self, signal: Signal) -> Result<(), EngineError> {
        let Pipeline {
            partitions,
            dispatcher,
            committer,
        } = &mut self.pipeline;
        match signal {
            Signal::Readable(assignment) => partitions.wake(assignment),
            Signal::Events => self.poll_due = Instant::now(),
            Signal::Rebalance(rebalance) => self.membership.enqueue(rebalance),
            Signal::Committed(response) => committer.on_response(response, partitions),
            Signal::Trouble { code, reason } => {
                check_fatal(code, &reason)?;
                self.observer.cluster_trouble(&reason);
            }
            Signal::OffsetReset(reset) => partitions.on_reset(&reset),
            Signal::MissingTopic(name) => self.observer.obstacle(&format!(
                "the cluster has no topic {name}: create it, or correct source.topics"
            )),
            Signal::Statistics(statistics) => {
                let brokers = &statistics.brokers;
                if !brokers.is_empty() && brokers.values().all(|broker| broker.state != "UP") {
                    self.observer.obstacle("no broker is reachable");
                }
                self.membership.on_statistics(&statistics, partitions);
                self.monitor.poll(partitions.on_statistics(&statistics));
            }
            Signal::EndOffset(assignment, end) => {
                if let Some(partition) = partitions.get_mut(assignment) {
                    partition.end = Some(end);
                }
            }
            Signal::Topic(name, status) => partitions.take_topic(name, status, dispatcher)?,
            Signal::Finished(attempt) => {
                let (assignment, _) = attempt.id;
                if let Some(partition) = partitions.get_mut(assignment) {
                    dispatcher.finished(*attempt, partition);
                    partitions.wake(assignment);
                }
            }
            Signal::Schema(schema, fetched) => dispatcher.schema_fetched(&schema, fetched),
            Signal::Stop => self.membership.stop(&mut self.pipeline),
        }
        Ok(())
    }

    /// Polls the consumer if a poll is due, so that it runs its callbacks. A single poll handles only one event, so
    /// this polls several times.
    fn poll_if_due(&mut self) -> Result<(), EngineError> {
        const EVENTS_PER_TURN: usize = 16;
        if Instant::now() < self.poll_due {
            return Ok(());
        }
        // Poll regularly even without events, because `max.poll.interval.ms` requires it.
        self.poll_due = Instant::now() + POLL_INTERVAL;
        (0..EVENTS_PER_TURN).try_for_each(|_| match self.consumer.poll(Duration::ZERO) {
            Some(Err(e)) => check_fatal(e.rdkafka_error_code(), &e.to_string()),
            _ => Ok(()),
        })
    }
}

/// Returns an error if `code` is permanent: a denial, or a fatal client error.
fn check_fatal(code: Option<RDKafkaErrorCode>, reason: &str) -> Result<(), EngineError> {
    match code {
        Some(code) if EngineError::is_denial(code) => Err(EngineError::Denied(reason.to_owned())),
        Some(RDKafkaErrorCode::Fatal) => Err(EngineError::Client(reason.to_owned())),
        _ => Ok(()),
    }
}

/// Releases the partitions and completes pending rebalances, even after a panic. Otherwise the consumer could not
/// close, and both the process and its group would hang.
impl Drop for Driver {
    fn drop(&mut self) {
        self.pipeline.partitions.clear();
        for signal in self.signals.try_iter() {
            if let Signal::Rebalance(rebalance) = signal {
                self.membership.enqueue(rebalance);
            }
        }
        self.membership.dismiss_all();
        self.consumer.client().context().close();
        // A closing consumer leaves its group only while it gives up partitions. It has none if its topics are gone, or
        // if it stands by.
        if self.consumer.assignment().is_ok_and(|assigned| assigned.count() == 0) {
            self.consumer.unsubscribe();
        }
    }
}
