//! The engine: joins the group, hands records to the handler, and commits what was accepted.
//!
//! - `partitions` reads records from librdkafka, and keeps a ledger of each partition's unfinished records.
//! - `dispatcher` decodes and delivers the records, or writes their dead letters, on the async runtime. It notes the
//!   outcomes in the ledgers. `schemas` gets the schemas that records wait for.
//! - `committer` commits offsets from the ledgers.
//! - `membership` adds and removes partitions.
//! - `driver` runs all these parts on one thread.

mod committer;
mod dispatcher;
mod driver;
mod group;
mod item;
mod losses;
mod membership;
mod monitor;
mod partition;
mod partitions;
mod payload_memory;
mod probes;
mod schemas;
mod snapshot;
mod starts;
mod work;

pub use item::{Item, Traced};
pub use membership::COMMIT_TIMEOUT;
pub use work::{StepOutcome, Work};

use crate::config::{Batch, Deliver, KafkaProperties, Purpose, Retry, Source};
use crate::observe::Observer;
use driver::{Driver, Signal};
use group::{Callbacks, ConnectorConsumer};
use librdkafka::error_message;
use monitor::Monitor;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::sync::oneshot;

/// Why the engine failed.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// The cluster refuses the connector's user, or its permissions do not suffice.
    #[error("the cluster refuses this connector: {0}")]
    Denied(String),
    /// The Kafka client has failed.
    #[error("kafka client: {0}")]
    Client(String),
    /// The engine stopped as requested, but the last offsets could not be committed.
    #[error("the last offsets were not committed, so their records will be delivered again: {0}")]
    Uncommitted(String),
}

impl EngineError {
    /// Whether `code` is an authentication or authorization failure.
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

impl From<KafkaError> for EngineError {
    fn from(e: KafkaError) -> Self {
        match e.rdkafka_error_code() {
            Some(code) if Self::is_denial(code) => Self::Denied(error_message(code)),
            Some(code) => Self::Client(error_message(code)),
            None => Self::Client(e.to_string()),
        }
    }
}

/// The settings and handles that all parts of the engine share.
#[derive(Clone)]
struct Environment {
    source: Arc<Source>,
    retry: Retry,
    batch: Batch,
    observer: Arc<Observer>,
    uses_consumer_protocol: bool,
    /// Sends notifications from any thread to the engine's event loop (`Driver`).
    signals: mpsc::Sender<Signal>,
}

/// The handle of a started engine, used to stop it and to wait for its end.
#[derive(Debug)]
pub struct RunningEngine {
    signals: mpsc::Sender<Signal>,
    work: Arc<Work>,
    monitor_ended: oneshot::Receiver<()>,
    ended: oneshot::Receiver<Result<(), EngineError>>,
}

impl RunningEngine {
    /// Starts the engine on its own thread, where it joins the group. Must be called within an async runtime.
    pub fn start(
        kafka: &KafkaProperties,
        source: &Source,
        deliver: &Deliver,
        work: Arc<Work>,
        observer: Arc<Observer>,
    ) -> Result<Self, EngineError> {
        let (sender, signals) = mpsc::channel();
        let mut group: ConnectorConsumer = kafka
            .client(Purpose::Consume)
            // Lost records are detected by a warning of librdkafka, so the filter of the log must not turn it off.
            .set_log_level(RDKafkaLogLevel::Debug)
            .create_with_context(Callbacks::new(sender.clone()))?;
        let events = sender.clone();
        group.set_nonempty_callback(move || drop(events.send(Signal::Events)));

        let (monitor, monitor_ended) = Monitor::start(kafka, &work.origin.cluster, &source.topics, sender.clone())?;
        let environment = Environment {
            source: Arc::new(source.clone()),
            retry: deliver.retry.clone(),
            batch: deliver.batch.unwrap_or(Batch::SINGLE),
            observer,
            uses_consumer_protocol: kafka.uses_consumer_protocol(),
            signals: sender.clone(),
        };
        let consumer = kafka.share(group, |group| group.client());
        let driver = Driver::new(environment, signals, consumer, monitor, work.clone());
        Ok(Self {
            signals: sender,
            work,
            monitor_ended,
            ended: spawn("engine", move || driver.run())?,
        })
    }

    /// Returns a function that stops the engine gracefully: the engine finishes its deliveries in flight, commits their
    /// offsets, and leaves the consumer group.
    pub fn stopper(&self) -> impl FnOnce() + use<> {
        let signals = self.signals.clone();
        move || drop(signals.send(Signal::Stop))
    }

    /// Waits until the engine has left the group, and the handler's command, if any, has exited.
    pub async fn ended(self) -> Result<(), EngineError> {
        let result = self.ended.await;
        self.work.run.close().await;
        // Wait for the topic monitor's thread to close its Kafka client before the process exits. The wait is limited,
        // so that an unresponsive cluster can't delay the exit.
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
