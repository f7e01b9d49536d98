//! Polls the cluster for facts that the consumer does not report.
//!
//! - A topic is still missing. librdkafka reports that only once.
//! - A topic was deleted and created again. librdkafka reads the new topic from the old offset, which skips records.
//!   Only the topic's id shows the change (KIP-516).
//! - The end offset of a partition that is not being fetched. Without it, the lag would stand still while the handler
//!   is down.

use super::EngineError;
use super::driver::Signal;
use crate::config::KafkaProperties;
use crate::exit::ExitOnPanic;
use crate::inspector::{ClusterInspector, ReportedAccess, TopicId};
use crate::ledger::TopicTag;
use crate::scheduler::Assignment;
use rdkafka::error::RDKafkaErrorCode;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, SyncSender, sync_channel};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Shortest time between two polls of the cluster for topic ids and end offsets.
const POLL_INTERVAL: Duration = Duration::from_millis(1500);

/// A partition whose fetched records are still queued in librdkafka. librdkafka may have paused its fetches, which
/// normally report the partition's end offset. The monitor therefore queries that offset.
pub(super) struct Backlog {
    pub assignment: Assignment,
    pub topic: Arc<str>,
    pub number: i32,
}

/// The state of a topic at the monitor's last check.
#[derive(Debug, Clone, Copy)]
pub(super) struct TopicStatus {
    pub tag: TopicTag,
    pub partitions: usize,
    /// Whether the topic was deleted and created again while this process ran.
    pub recreated: bool,
}

/// The handle of the monitor's thread. Dropping it ends the thread.
pub(super) struct Monitor {
    requests: SyncSender<Vec<Backlog>>,
    due: Instant,
}

impl Monitor {
    /// Starts a thread that watches `topics`. The returned receiver resolves when that thread has closed its Kafka
    /// client.
    pub fn start(
        kafka: &KafkaProperties,
        cluster_id: &str,
        topics: &[String],
        signals: Sender<Signal>,
    ) -> Result<(Self, oneshot::Receiver<()>), EngineError> {
        let poller = Poller {
            cluster: ClusterInspector::new(kafka)?,
            cluster_id: cluster_id.to_owned(),
            ids: topics.iter().map(|name| (name.clone(), Vec::new())).collect(),
            signals,
        };
        let (requests, receiver) = sync_channel(0);
        let ended = super::spawn("monitor", move || poller.run(&receiver))?;
        let due = Instant::now();
        Ok((Self { requests, due }, ended))
    }

    /// Starts to poll the cluster, unless the last poll was recent or is still running. The results arrive as
    /// `Signal`s.
    pub fn poll(&mut self, backlogs: Vec<Backlog>) {
        let now = Instant::now();
        if now >= self.due && self.requests.try_send(backlogs).is_ok() {
            self.due = now + POLL_INTERVAL;
        }
    }
}

struct Poller {
    cluster: ClusterInspector,
    cluster_id: String,
    /// All ids that each topic has had, oldest first. A lagging broker may still report an old id, which must not be
    /// mistaken for another recreation of the topic.
    ids: HashMap<String, Vec<TopicId>>,
    signals: Sender<Signal>,
}

impl Poller {
    // Failures are not logged here, because the consumer runs into the same failures and reports them.
    fn run(mut self, requests: &Receiver<Vec<Backlog>>) {
        let _guard = ExitOnPanic("the monitor of topics");
        self.report_topics();
        for backlogs in requests {
            self.report_topics();
            let mut reported = Instant::now();
            for backlog in backlogs {
                let end = self.cluster.end_offset(&backlog.topic, backlog.number);
                if end.is_ok_and(|end| self.signals.send(Signal::EndOffset(backlog.assignment, end)).is_err()) {
                    return;
                }
                // Querying the end offsets of many partitions takes long. Keep checking the topic ids meanwhile, so
                // that a recreated topic is noticed promptly.
                if reported.elapsed() >= POLL_INTERVAL {
                    self.report_topics();
                    reported = Instant::now();
                }
            }
        }
    }

    fn report_topics(&mut self) {
        let names: Vec<&str> = self.ids.keys().map(String::as_str).collect();
        for (name, topic) in self.cluster.topics(&names).unwrap_or_default() {
            if matches!(
                topic.access,
                ReportedAccess::Refused(RDKafkaErrorCode::UnknownTopicOrPartition)
            ) {
                let _ = self.signals.send(Signal::MissingTopic(name));
                continue;
            }
            let (Some(id), Some(known)) = (topic.id, self.ids.get_mut(&name)) else {
                continue;
            };
            if !known.contains(&id) {
                if !known.is_empty() {
                    tracing::warn!("{name} was deleted and created again; its offsets start over");
                }
                known.push(id);
            }
            if known.last() == Some(&id) {
                let status = TopicStatus {
                    tag: TopicTag::new(&self.cluster_id, id),
                    partitions: topic.partitions,
                    recreated: known.len() > 1,
                };
                let _ = self.signals.send(Signal::Topic(name, status));
            }
        }
    }
}
