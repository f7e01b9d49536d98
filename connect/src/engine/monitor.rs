//! Polls the cluster for two facts that the consumer does not report.
//!
//! - A topic was deleted and created again. librdkafka reads the new topic from the old offset, which skips records.
//!   Only the topic's id shows the change (KIP-516).
//! - The end of a partition whose fetches rest. Without it, the lag would stand still while the run is down.

use super::EngineError;
use super::driver::Signal;
use crate::config::KafkaProperties;
use crate::inspector::{ClusterInspector, TopicId};
use crate::scheduler::Assignment;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, SyncSender, sync_channel};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Shortest time between two polls.
const INTERVAL: Duration = Duration::from_millis(1500);

/// A partition with fetched records that the engine has not read.
pub(super) struct Backlog {
    pub assignment: Assignment,
    pub topic: Arc<str>,
    pub number: i32,
}

/// The handle of the monitor's thread. Dropping it ends the thread.
pub(super) struct Monitor {
    requests: SyncSender<Vec<Backlog>>,
    due: Instant,
}

impl Monitor {
    /// Starts to watch `topics`. The returned receiver is ready when the thread has closed its client.
    pub fn start(
        kafka: &KafkaProperties,
        topics: &[String],
        signals: Sender<Signal>,
    ) -> Result<(Self, oneshot::Receiver<()>), EngineError> {
        let poller = Poller {
            cluster: ClusterInspector::new(kafka)?,
            ids: topics.iter().map(|name| (name.clone(), HashSet::new())).collect(),
            signals,
        };
        let (requests, receiver) = sync_channel(0);
        let ended = super::spawn("monitor", move || poller.run(&receiver))?;
        let due = Instant::now();
        Ok((Self { requests, due }, ended))
    }

    /// Starts a poll, unless the last one is recent or still runs. Its results arrive as signals.
    pub fn poll(&mut self, backlogs: Vec<Backlog>) {
        let now = Instant::now();
        if now >= self.due && self.requests.try_send(backlogs).is_ok() {
            self.due = now + INTERVAL;
        }
    }
}

struct Poller {
    cluster: ClusterInspector,
    /// All ids that each topic has had. A broker that is behind may report a former one again.
    ids: HashMap<String, HashSet<TopicId>>,
    signals: Sender<Signal>,
}

impl Poller {
    // Failures are not logged: the consumer meets and reports the same ones.
    fn run(mut self, requests: &Receiver<Vec<Backlog>>) {
        self.check_ids();
        for backlogs in requests {
            self.check_ids();
            for backlog in backlogs {
                if let Ok(end) = self.cluster.end_offset(&backlog.topic, backlog.number) {
                    let _ = self.signals.send(Signal::EndOffset(backlog.assignment, end));
                }
            }
        }
    }

    fn check_ids(&mut self) {
        let names: Vec<&str> = self.ids.keys().map(String::as_str).collect();
        for (name, topic) in self.cluster.topics(&names).unwrap_or_default() {
            if let (Some(id), Some(known)) = (topic.id, self.ids.get_mut(&name))
                && known.insert(id)
            {
                tracing::info!("topic {name} has id {id:032x}");
                if known.len() > 1 {
                    let _ = self.signals.send(Signal::Recreated(name));
                }
            }
        }
    }
}
