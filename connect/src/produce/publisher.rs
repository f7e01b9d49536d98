//! An idempotent producer that is replaced after a fatal error.

use super::response::Persisted;
use super::{OutgoingRecord, PublishError};
use crate::config::{ConfigError, KafkaProperties, Purpose};
use crate::engine::EngineError;
use crate::inspector::ClusterInspector;
use crate::watchdog::Watchdog;
use futures::FutureExt;
use librdkafka::{error_message, is_authentication_failure};
use parking_lot::{Mutex, RwLock};
use rdkafka::Message;
use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, DeliveryResult, Producer, ProducerContext, ThreadedProducer};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::oneshot;

/// How long to pause before submitting a record again after the producer's queue was full.
const QUEUE_PAUSE: Duration = Duration::from_millis(10);

/// The maximum size of a batch with several records, in bytes, if the topic's limit is unknown. This is the default of
/// Java's producer, so nearly all topics accept it.
const SMALL_BATCH_BYTES: usize = 16 << 10;
/// The same if the topic allows more.
const LARGE_BATCH_BYTES: usize = 1_000_000;

/// Where a record was stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stored {
    pub partition: i32,
    pub offset: i64,
}

/// Writes records with an idempotent producer, acknowledged by all in-sync replicas.
///
/// A producer that reports a fatal error is replaced. Each record that it still had in flight gets its own outcome, and
/// is not sent again.
#[derive(derive_more::Debug)]
#[debug("Publisher {{ .. }}")]
pub struct Publisher {
    kafka: KafkaProperties,
    batching: Batching,
    current: RwLock<Arc<Client>>,
}

/// How a producer forms batches. A topic's size limit applies to a whole batch, after compression.
#[derive(Debug, Clone, Copy)]
pub(super) enum Batching {
    /// A batch of several records has at most this many bytes.
    UpTo(usize),
    /// Each record is sent in its own batch, compressed with this codec at the highest level.
    Alone(&'static str),
}

type Client = ThreadedProducer<Callbacks>;
type Outcome = Result<Stored, PublishError>;

/// A future that resolves to the outcome of a submitted record.
#[derive(Debug)]
pub struct Receipt(oneshot::Receiver<Outcome>);

impl Future for Receipt {
    type Output = Result<Stored, PublishError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll_unpin(context).map(|r| r.unwrap_or_else(|_| Err(lost())))
    }
}

/// Creates a `Receipt` that resolves to `outcome` immediately.
#[cfg(test)]
pub(super) fn receipt(outcome: Outcome) -> Receipt {
    let (sender, receiver) = oneshot::channel();
    let _ = sender.send(outcome);
    Receipt(receiver)
}

fn lost() -> PublishError {
    PublishError::Unknown("the producer ended before the cluster responded".into())
}

impl Publisher {
    /// Creates a publisher for the Kafka cluster that `kafka` describes. Connects in the background.
    pub fn new(kafka: &KafkaProperties) -> Result<Self, ConfigError> {
        Self::with_batching(kafka, Batching::UpTo(SMALL_BATCH_BYTES))
    }

    /// Like [`Publisher::new`], but first asks the cluster how large the batches for `topics` may be. A batch that is
    /// too large fails as a whole, and sending its records again would change their order.
    pub async fn for_topics(kafka: &KafkaProperties, topics: &[String]) -> Result<Self, ConfigError> {
        let configured = kafka.get("batch.size").and_then(|text| text.parse().ok());
        let query = {
            let kafka = kafka.clone();
            let topics = topics.to_vec();
            move || {
                let cluster = ClusterInspector::connect(&kafka).ok()?;
                let limit = |topic| cluster.topic_setting(topic, "max.message.bytes")?.parse::<usize>().ok();
                // Compression enlarges random data a little.
                let sizes = topics
                    .iter()
                    .map(|topic| limit(topic).map(|limit| (limit - limit / 10).max(1)));
                sizes.map(|size| size.or(configured).unwrap_or(SMALL_BATCH_BYTES)).min()
            }
        };
        let allowed = tokio::task::spawn_blocking(query).await.ok().flatten();
        let bytes = allowed.or(configured).unwrap_or(SMALL_BATCH_BYTES);
        Self::with_batching(
            kafka,
            Batching::UpTo(bytes.min(configured.unwrap_or(LARGE_BATCH_BYTES))),
        )
    }

    pub(super) fn with_batching(kafka: &KafkaProperties, batching: Batching) -> Result<Self, ConfigError> {
        let client = connect(kafka, batching).map_err(|e| ConfigError(format!("[kafka]: {e}")))?;
        Ok(Self {
            kafka: kafka.clone(),
            batching,
            current: RwLock::new(client),
        })
    }

    /// Queues a record. Fails with [`PublishError::QueueFull`] if the producer's queue is full.
    ///
    /// Records of one partition are written in the order of these calls.
    pub fn submit(&self, topic: &str, record: &OutgoingRecord) -> Result<Receipt, PublishError> {
        // The loop below makes a second attempt only if the producer was replaced after a fatal error.
        let mut failure = lost();
        for _ in 0..2 {
            let client = self.current.read().clone();
            let (sender, receiver) = oneshot::channel();
            let mut message = BaseRecord::<[u8], [u8], _>::with_opaque_to(topic, Box::new(sender));
            message.key = record.key.as_deref();
            message.payload = record.value.as_deref();
            message.partition = record.partition;
            message.timestamp = record.timestamp;
            if !record.headers.is_empty() {
                message.headers = Some(headers(record));
            }
            let Err((error, _)) = client.send(message) else {
                return Ok(Receipt(receiver));
            };
            let code = error.rdkafka_error_code();
            let fatal = self.replace_if_fatal(&client);
            failure = match code {
                Some(RDKafkaErrorCode::QueueFull) if client.in_flight_count() == 0 => {
                    return Err(PublishError::TooLarge(
                        "it does not fit into the producer's queue".into(),
                    ));
                }
                Some(RDKafkaErrorCode::QueueFull) => return Err(PublishError::QueueFull),
                Some(code) => PublishError::of(code, Persisted::No, error_message(code)),
                None => PublishError::Invalid(error.to_string()),
            };
            if !fatal {
                break;
            }
        }
        Err(failure)
    }

    /// Adds a record to the producer's queue. If the queue is full, first waits until it has room.
    pub async fn submit_when_possible(&self, topic: &str, record: &OutgoingRecord) -> Result<Receipt, PublishError> {
        loop {
            match self.submit(topic, record) {
                Err(PublishError::QueueFull) => tokio::time::sleep(QUEUE_PAUSE).await,
                result => return result,
            }
        }
    }

    /// Replaces `client` if it has reported a fatal error. Returns whether it had such an error.
    fn replace_if_fatal(&self, client: &Arc<Client>) -> bool {
        let Some((_, reason)) = client.client().fatal_error() else {
            return false;
        };
        let mut current = self.current.write();
        if Arc::ptr_eq(&current, client) {
            match connect(&self.kafka, self.batching) {
                Ok(new) => {
                    tracing::warn!("the producer failed ({reason}); a new one takes its place");
                    let old = std::mem::replace(&mut *current, new);
                    // Drop the old producer on another thread, because dropping it may take a while. Its records in
                    // flight are abandoned.
                    std::thread::spawn(move || drop(old));
                }
                Err(e) => tracing::error!("cannot create a new producer: {e}"),
            }
        }
        true
    }
}

fn connect(kafka: &KafkaProperties, batching: Batching) -> Result<Arc<Client>, KafkaError> {
    let mut config = kafka.client(Purpose::Produce);
    // Let the cluster enforce the size limit. The client's default limit is below what Kafka allows.
    config.set("message.max.bytes", "100000000");
    // How long the client waits for a newly created topic to appear in the metadata. The default is 30 seconds.
    config.set("topic.metadata.propagation.max.ms", "5000");
    if kafka.get("message.timeout.ms").is_none() && kafka.get("delivery.timeout.ms").is_none() {
        config.set("message.timeout.ms", "30000");
    }
    match batching {
        Batching::UpTo(bytes) => {
            config.set("batch.size", bytes.to_string());
        }
        Batching::Alone(codec) => {
            // librdkafka has two names for some properties. Remove the alternative names, which the user's
            // configuration may have set, so that they cannot override the values set here.
            config.remove("compression.codec").set("compression.type", codec);
            config
                .remove("max.in.flight.requests.per.connection")
                .set("max.in.flight", "1");
            config.set("compression.level", "12").set("batch.num.messages", "1");
        }
    }
    let client: Client = config.create_with_context(Callbacks {
        trouble: Mutex::default(),
        watchdog: Watchdog::start("the Kafka producer"),
    })?;
    Ok(kafka.share(client, |client| client.client()))
}

fn headers(record: &OutgoingRecord) -> OwnedHeaders {
    let empty = OwnedHeaders::new_with_capacity(record.headers.len());
    record.headers.iter().fold(empty, |headers, (key, value)| {
        headers.insert(Header {
            key,
            value: value.as_ref(),
        })
    })
}

/// Receives librdkafka's callbacks, on the producer's own thread.
#[derive(Debug)]
struct Callbacks {
    /// The client's last connection error. It explains why records time out or are purged.
    trouble: Mutex<Option<(RDKafkaErrorCode, String)>>,
    watchdog: Watchdog,
}

impl ClientContext for Callbacks {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        librdkafka::log(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        // Do not remember "all brokers are down": librdkafka reports it after a more specific connection error, which
        // it would overwrite.
        if let Some(code) = error
            .rdkafka_error_code()
            .filter(|code| *code != RDKafkaErrorCode::AllBrokersDown)
        {
            *self.trouble.lock() = Some((code, reason.to_owned()));
        }
    }

    fn stats_raw(&self, _: &[u8]) {
        self.watchdog.heartbeat();
    }
}

impl ProducerContext for Callbacks {
    type DeliveryOpaque = Box<oneshot::Sender<Outcome>>;

    fn delivery(&self, result: &DeliveryResult<'_>, sender: Self::DeliveryOpaque) {
        let outcome = match result {
            Ok(message) => {
                *self.trouble.lock() = None;
                Ok(Stored {
                    partition: message.partition(),
                    offset: message.offset(),
                })
            }
            Err((error, message)) => {
                let persisted = if librdkafka::may_be_persisted(message) {
                    Persisted::Possibly
                } else {
                    Persisted::No
                };
                let code = error.rdkafka_error_code().unwrap_or(RDKafkaErrorCode::Fail);
                let has_cause = matches!(code, RDKafkaErrorCode::MessageTimedOut | RDKafkaErrorCode::PurgeQueue);
                Err(match self.trouble.lock().clone().filter(|_| has_cause) {
                    Some((cause, why))
                        if persisted == Persisted::No
                            && (EngineError::is_denial(cause) || is_authentication_failure(cause, &why)) =>
                    {
                        PublishError::Denied(why)
                    }
                    Some((_, why)) => PublishError::of(code, persisted, format!("{}: {why}", error_message(code))),
                    None => PublishError::of(code, persisted, error_message(code)),
                })
            }
        };
        // Ignore a send error: it means that the record's submitter no longer waits for the outcome.
        let _ = sender.send(outcome);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ConnectorConfig;
    use bytes::Bytes;
    use rdkafka::mocking::MockCluster;

    fn record(partition: i32) -> OutgoingRecord {
        OutgoingRecord {
            value: Some(Bytes::from_static(b"1")),
            partition: Some(partition),
            ..OutgoingRecord::default()
        }
    }

    #[tokio::test]
    async fn a_producer_that_failed_for_good_is_replaced() {
        let cluster = MockCluster::new(1).unwrap();
        cluster.create_topic("t", 1, 1).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("c.toml");
        let servers = cluster.bootstrap_servers();
        let file = format!("[kafka]\nbootstrap.servers = \"{servers}\"\n[produce]\ntopics = [\"t\"]\n");
        std::fs::write(&path, file).unwrap();
        let publisher = Publisher::new(&ConnectorConfig::load(&path).unwrap().kafka).unwrap();
        let stored = |offset| Ok(Stored { partition: 0, offset });
        assert_eq!(publisher.submit("t", &record(0)).unwrap().await, stored(0));

        let client = publisher.current.read().clone();
        librdkafka::raise_fatal_error(client.client());
        drop(client);
        assert_eq!(publisher.submit("t", &record(0)).unwrap().await, stored(1));
    }
}
