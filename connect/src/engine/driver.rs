//! The engine's thread: it owns the consumer, the ledgers and the scheduler, so none of them needs a lock.
//!
//! Everything that happens on other threads (callbacks of librdkafka, deliveries on the async runtime) reaches it as a
//! [`Signal`]. It never waits for a run, so the group's heartbeat and poll deadlines hold however slow the run is.

use super::group::{ConnectorConsumer, Rebalance};
use super::item::{Item, ItemStep, Job, StepOutcome, Work};
use super::monitor::{Backlog, Monitor, TopicStatus};
use super::partition::Partition;
use super::rebalance::Leaving;
use super::starts::Starts;
use super::{EngineError, EngineSettings};
use crate::deliver::{Breaker, Refusals};
use crate::observe::Observer;
use crate::scheduler::{Assignment, Scheduler};
use futures::FutureExt;
use rdkafka::consumer::Consumer;
use rdkafka::statistics::Statistics;
use rdkafka::types::RDKafkaErrorCode;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// Longest time between two looks at the consumer and at what is due.
const TICK: Duration = Duration::from_millis(100);

/// Something that the driver must look at.
#[derive(Debug)]
pub(super) enum Signal {
    /// A partition has records to read.
    Readable(Assignment),
    /// The consumer has events.
    Events,
    /// The group moves partitions.
    Rebalance(Rebalance),
    /// The cluster answered a commit.
    Committed(Committed),
    /// The client has trouble with the cluster.
    Trouble {
        code: Option<RDKafkaErrorCode>,
        reason: String,
    },
    /// The client's own figures, once a second.
    Statistics(Box<Statistics>),
    /// The cluster reported the end of a partition.
    EndOffset(Assignment, i64),
    /// The cluster described a topic.
    Topic(String, TopicStatus),
    /// A step of a record has ended.
    Finished(Box<Finished>),
    /// Finish what is in flight, and end.
    Stop,
}

/// What the cluster answered to a commit.
#[derive(Debug)]
pub(super) enum Committed {
    /// The offsets are stored.
    Stored,
    /// The group is about to have a new generation, and takes no commits until then.
    Rebalancing,
    /// The offsets are not stored, for this reason.
    Failed(String),
}

/// The end of a step.
#[derive(Debug)]
pub(super) struct Finished {
    pub job: Job,
    pub outcome: StepOutcome,
    pub took: Duration,
}

/// The engine's state.
pub(super) struct Driver {
    pub settings: EngineSettings,
    pub monitor: Monitor,
    pub group: Arc<ConnectorConsumer>,
    pub work: Arc<Work>,
    pub observer: Arc<Observer>,
    pub runtime: Handle,
    pub sender: Sender<Signal>,
    pub signals: Receiver<Signal>,
    /// The consumer has events that were not polled.
    pub events: bool,
    pub polled: Instant,

    pub topics: HashMap<String, TopicStatus>,
    pub partitions: HashMap<Assignment, Partition>,
    pub next_assignment: u64,
    pub scheduler: Scheduler<Item>,
    /// Partitions whose queue is not known to be empty.
    pub readable: BTreeSet<Assignment>,
    pub breaker: Breaker,
    pub refusals: Refusals,
    /// Refused records that wait until it is known whose fault that is.
    pub undecided: Vec<Job>,
    pub in_flight: usize,

    /// `None` until the consumer has subscribed.
    pub starts: Option<Starts>,
    /// Rebalances that are not answered.
    pub rebalances: VecDeque<Rebalance>,
    /// The group has answered which partitions are this process's, maybe none.
    pub assigned: bool,
    pub leaving: Option<Leaving>,
    /// After a failed attempt to begin with partitions.
    pub assign_again: Instant,
    /// Commits that the cluster has not answered.
    pub commits: usize,
    pub commit_due: Instant,
    pub observe_due: Instant,
    pub stopping: bool,
    pub fatal: Option<EngineError>,
}

impl Driver {
    /// Works until a stop is requested or it cannot continue.
    pub fn run(mut self) -> Result<(), EngineError> {
        loop {
            self.poll_events();
            self.subscribe();
            self.advance_rebalance();
            self.read();
            self.dispatch();
            self.commit_if_due();
            self.observe_if_due();
            if let Some(fatal) = self.fatal.take() {
                self.close();
                return Err(fatal);
            }
            let left = self.partitions.is_empty() && self.leaving.is_none() && self.rebalances.is_empty();
            if self.stopping && left && self.commits == 0 {
                self.close();
                return Ok(());
            }
            let pause = self.pause();
            if let Ok(signal) = self.signals.recv_timeout(pause) {
                self.handle(signal);
                while let Ok(signal) = self.signals.try_recv() {
                    self.handle(signal);
                }
            }
        }
    }

    fn handle(&mut self, signal: Signal) {
        match signal {
            Signal::Readable(assignment) => drop(self.readable.insert(assignment)),
            Signal::Events => self.events = true,
            Signal::Rebalance(rebalance) => self.rebalances.push_back(rebalance),
            Signal::Committed(answer) => self.committed(answer),
            Signal::Trouble { code, reason } => self.trouble(code, &reason),
            Signal::Statistics(statistics) => self.take_statistics(&statistics),
            Signal::EndOffset(assignment, end) => {
                if let Some(partition) = self.partitions.get_mut(&assignment) {
                    partition.end = Some(end);
                }
            }
            Signal::Topic(name, status) => self.take_topic(name, status),
            Signal::Finished(finished) => self.finished(*finished),
            Signal::Stop => self.stopping = true,
        }
    }

    /// Lets the consumer call its callbacks. Each poll serves one event.
    fn poll_events(&mut self) {
        const AT_ONCE: usize = 16;
        // Polled at each tick, too: this is the sign of life that `max.poll.interval.ms` asks for.
        if !std::mem::take(&mut self.events) && self.polled.elapsed() < TICK {
            return;
        }
        self.polled = Instant::now();
        for _ in 0..AT_ONCE {
            if let Some(Err(e)) = self.group.poll(Duration::ZERO) {
                self.judge(e.rdkafka_error_code(), &e.to_string());
            }
        }
    }

    fn pause(&mut self) -> Duration {
        let now = Instant::now();
        self.scheduler.wake(now);
        let probe = self.breaker.next_probe().filter(|_| self.scheduler.is_ready());
        let due = [self.scheduler.next_wake(), probe].into_iter().flatten().min();
        due.map_or(TICK, |due| {
            due.saturating_duration_since(now).clamp(Duration::from_millis(1), TICK)
        })
    }

    /// Starts deliveries as long as there are records, room, and a run that answers.
    fn dispatch(&mut self) {
        let now = Instant::now();
        self.scheduler.wake(now);
        while self.in_flight < self.settings.concurrency && self.scheduler.is_ready() && self.breaker.admit(now) {
            let Some((assignment, ordering_key, item)) = self.scheduler.take() else {
                self.breaker.abandoned();
                return;
            };
            self.start(Job {
                assignment,
                ordering_key,
                item,
            });
        }
        if self.in_flight == 0 && !self.scheduler.is_ready() {
            self.blame_undecided();
        }
    }

    /// Starts the next step of a record. Its queue rests until the step has finished.
    pub fn start(&mut self, mut job: Job) {
        let Some(partition) = self.partitions.get_mut(&job.assignment) else {
            return;
        };
        if job.item.step == ItemStep::Deliver {
            job.item.attempts = job.item.attempts.saturating_add(1);
        }
        let (work, sender, ordering_key) = (self.work.clone(), self.sender.clone(), job.ordering_key);
        let task = self.runtime.spawn(async move {
            let started = Instant::now();
            // A defect that one record lays bare must not stop the others.
            let step = AssertUnwindSafe(work.step(&mut job.item)).catch_unwind().await;
            let outcome =
                step.unwrap_or_else(|_| StepOutcome::Undecodable("the connector failed on this record".into()));
            let took = started.elapsed();
            let _ = sender.send(Signal::Finished(Box::new(Finished { job, outcome, took })));
        });
        partition.in_flight.insert(ordering_key, task.abort_handle());
        self.in_flight += 1;
    }

    fn trouble(&mut self, code: Option<RDKafkaErrorCode>, reason: &str) {
        self.judge(code, reason);
        if self.fatal.is_none() {
            self.observer.cluster_trouble(reason);
        }
    }

    /// Ends the engine at an error that does not pass by itself.
    fn judge(&mut self, code: Option<RDKafkaErrorCode>, reason: &str) {
        match code {
            Some(code) if EngineError::is_denial(code) => self.fatal = Some(EngineError::Denied(reason.to_owned())),
            Some(RDKafkaErrorCode::Fatal) => self.fatal = Some(EngineError::Client(reason.to_owned())),
            _ => {}
        }
    }

    fn take_statistics(&mut self, statistics: &Statistics) {
        let mut backlogs = Vec::new();
        for (assignment, partition) in &mut self.partitions {
            // A wake-up that was lost would otherwise leave the partition unread for ever.
            self.readable.insert(*assignment);
            let topic = statistics.topics.get(&*partition.topic);
            let Some(seen) = topic.and_then(|t| t.partitions.get(&partition.number)) else {
                continue;
            };
            let end = Some(seen.ls_offset).filter(|end| *end >= 0);
            if seen.fetchq_cnt > 0 {
                // The client knows the end only as of its last fetch, which may be long ago.
                partition.end = partition.end.max(end);
                backlogs.push(Backlog {
                    assignment: *assignment,
                    topic: partition.topic.clone(),
                    number: partition.number,
                });
            } else {
                partition.end = end.or(partition.end);
            }
            partition.at_end = seen.fetchq_cnt == 0 && end.is_some_and(|end| seen.next_offset >= end);
            if partition.lag() == Some(0) {
                partition.progress = Instant::now();
            }
        }
        self.monitor.poll(backlogs);
    }

    fn observe_if_due(&mut self) {
        let now = Instant::now();
        if now >= self.observe_due {
            self.observe_due = now + Duration::from_millis(250);
            self.observer.show(self.snapshot());
        }
    }

    /// Commits what is finished and lets go of all partitions.
    fn close(&mut self) {
        self.commit(&self.partitions.keys().copied().collect::<Vec<_>>());
        self.partitions.clear();
        self.observer.show(self.snapshot());
    }
}

/// After a panic, too, the consumer must be able to close, or the process would hang, and the group with it.
impl Drop for Driver {
    fn drop(&mut self) {
        self.partitions.clear();
        self.answer_all();
        self.group.client().context().close();
    }
}
