//! The engine: joins the group, hands records to the run, and commits what was accepted.
//!
//! ```text
//!   librdkafka --records--> partitions --> dispatcher --steps--> async runtime: decode, deliver, dead letter
//!        ^                   ledgers <--------/  ^-------ends-------/
//!        \--- committer <------/
//! ```
//!
//! `membership` adds and removes partitions. `driver` runs all parts on one thread.

mod committer;
mod dispatcher;
mod driver;
mod group;
mod item;
mod membership;
mod monitor;
mod partitions;
mod snapshot;
mod starts;

pub use item::{Item, StepOutcome, Work};

use crate::config::{From, Order, Purpose, Retry};
use crate::librdkafka::sentence;
use crate::observe::Observer;
use driver::{Driver, Signal};
use group::{Callbacks, ConnectorConsumer};
use monitor::Monitor;
use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::sync::oneshot;

/// Why the engine ended by itself.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// The cluster refuses the connector's user, or its rights do not suffice.
    #[error("the cluster refuses this connector: {0}")]
    Denied(String),
    /// The Kafka client cannot go on.
    #[error("kafka client: {0}")]
    Client(String),
    /// It stopped as requested, but the cluster did not take the last offsets.
    #[error("the last offsets were not committed, so their records will be delivered again: {0}")]
    Uncommitted(String),
}

impl EngineError {
    /// Whether the cluster refuses the connector's user, or what it wants to do.
    pub(crate) fn is_denial(code: RDKafkaErrorCode) -> bool {
        use RDKafkaErrorCode::{
            ClusterAuthorizationFailed, GroupAuthorizationFailed, SaslAuthenticationFailed, TopicAuthorizationFailed,
            UnsupportedSASLMechanism,
        };
        matches!(
            code,
            GroupAuthorizationFailed
                | TopicAuthorizationFailed
                | ClusterAuthorizationFailed
                | SaslAuthenticationFailed
                | UnsupportedSASLMechanism
        )
    }
}

impl std::convert::From<KafkaError> for EngineError {
    fn from(e: KafkaError) -> Self {
        match e.rdkafka_error_code() {
            Some(code) if Self::is_denial(code) => Self::Denied(sentence(code)),
            Some(code) => Self::Client(sentence(code)),
            None => Self::Client(e.to_string()),
        }
    }
}

/// What the connector file says to the engine.
#[derive(Debug)]
pub struct EngineSettings {
    /// The id of the cluster that `[kafka]` names.
    pub cluster: String,
    /// `source.topics`
    pub topics: Vec<String>,
    /// `source.from`
    pub from: From,
    /// `source.order`
    pub order: Order,
    /// `source.concurrency`
    pub concurrency: usize,
    /// `source.buffer`, in bytes.
    pub buffer: usize,
    /// `source.drain`
    pub drain: Duration,
    /// `deliver.retry`
    pub retry: Retry,
}

/// What each part of the engine is given.
#[derive(Clone)]
struct Environment {
    settings: Arc<EngineSettings>,
    observer: Arc<Observer>,
    /// Reaches the driver from any thread.
    signals: mpsc::Sender<Signal>,
}

/// A running engine.
#[derive(Debug)]
pub struct RunningEngine {
    signals: mpsc::Sender<Signal>,
    work: Arc<Work>,
    monitor_ended: oneshot::Receiver<()>,
    ended: oneshot::Receiver<Result<(), EngineError>>,
}

/// Stops an engine from another thread.
#[derive(Debug, Clone)]
pub struct Stop(mpsc::Sender<Signal>);

impl Stop {
    /// Finishes what is in flight, commits, leaves the group. Has no effect the second time.
    pub fn stop(&self) {
        let _ = self.0.send(Signal::Stop);
    }
}

impl RunningEngine {
    /// Joins the group, and works on a thread of its own. Must be called within an async runtime.
    pub fn start(
        kafka: &crate::config::KafkaProperties,
        settings: EngineSettings,
        work: Arc<Work>,
        observer: Arc<Observer>,
    ) -> Result<Self, EngineError> {
        let (sender, signals) = mpsc::channel();
        let mut group: ConnectorConsumer = kafka
            .client(Purpose::Consume)
            .create_with_context(Callbacks::new(sender.clone()))?;
        let events = sender.clone();
        group.set_nonempty_callback(move || drop(events.send(Signal::Events)));

        let (monitor, monitor_ended) = Monitor::start(kafka, &settings, sender.clone())?;
        let environment = Environment {
            settings: Arc::new(settings),
            observer,
            signals: sender.clone(),
        };
        let consumer = kafka.share(group, |group| group.client().native_ptr());
        let driver = Driver::new(environment, signals, consumer, monitor, work.clone());
        Ok(Self {
            signals: sender,
            work,
            monitor_ended,
            ended: spawn("engine", move || driver.run())?,
        })
    }

    /// A handle that ends the engine.
    pub fn stopper(&self) -> Stop {
        Stop(self.signals.clone())
    }

    /// Waits until the engine has left the group, and the run has ended.
    pub async fn ended(self) -> Result<(), EngineError> {
        let result = self.ended.await;
        self.work.close().await;
        // A client should be closed before the process exits, but a cluster that does not answer must not delay that.
        let _ = tokio::time::timeout(Duration::from_secs(1), self.monitor_ended).await;
        result.unwrap_or_else(|_| Err(EngineError::Client("the engine failed".into())))
    }
}

/// Runs `job` on a new thread. The receiver gets its result.
fn spawn<T: Send + 'static>(
    name: &str,
    job: impl FnOnce() -> T + Send + 'static,
) -> Result<oneshot::Receiver<T>, EngineError> {
    let (end, ended) = oneshot::channel();
    std::thread::Builder::new()
        .name(name.into())
        .spawn(move || drop(end.send(job())))
        .map_err(|e| EngineError::Client(format!("no thread for the {name}: {e}")))?;
    Ok(ended)
}
