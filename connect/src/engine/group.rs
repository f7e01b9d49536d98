//! The consumer group's side of the engine: librdkafka's callbacks become signals to the driver.
//!
//! A rebalance callback only records the request. The driver answers it later, once deliveries have drained, so that no
//! callback ever blocks librdkafka.

use super::driver::Signal;
use crate::librdkafka::{self, error_message};
use crate::watchdog::Watchdog;
use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext, RebalanceProtocol};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::types::{RDKafkaErrorCode, RDKafkaRespErr};
use rdkafka::{Offset, TopicPartitionList, bindings};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::time::Duration;

/// Time limit for a query of offsets.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The consumer of a connector.
pub(super) type ConnectorConsumer = BaseConsumer<Callbacks>;

/// Receives librdkafka's callbacks, on the thread that polls the consumer.
#[derive(Debug)]
pub(super) struct Callbacks {
    signals: Sender<Signal>,
    /// The driver is gone: rebalances are answered here, so that the consumer can close.
    closing: AtomicBool,
    pub watchdog: Watchdog,
}

/// What a rebalance asks for. Partitions stay as they are until the driver answers it.
#[derive(Debug)]
pub(super) enum Rebalance {
    /// Begin with these partitions.
    Assign(TopicPartitionList),
    /// Give these partitions up.
    Revoke(TopicPartitionList),
    /// The same, but they may have another owner already.
    Lost(TopicPartitionList),
}

impl Rebalance {
    /// Answers at once: gives the partitions up, or accepts none.
    pub fn dismiss(self, consumer: &ConnectorConsumer) {
        let responded = match (self, consumer.rebalance_protocol()) {
            (Self::Assign(_), _) => accept(consumer, &TopicPartitionList::new()),
            (Self::Revoke(given) | Self::Lost(given), RebalanceProtocol::Cooperative) => {
                consumer.incremental_unassign(&given)
            }
            _ => consumer.unassign(),
        };
        if let Err(e) = responded {
            tracing::warn!("a rebalance could not be handled: {e}");
        }
    }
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

impl Callbacks {
    pub fn new(signals: Sender<Signal>) -> Self {
        Self {
            signals,
            closing: AtomicBool::new(false),
            watchdog: Watchdog::start("the Kafka consumer"),
        }
    }

    /// From now on, rebalances are answered at once.
    pub fn close(&self) {
        self.closing.store(true, Ordering::Relaxed);
    }

    fn signal(&self, signal: Signal) {
        // Fails only when the driver has ended.
        let _ = self.signals.send(signal);
    }
}

impl ClientContext for Callbacks {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        librdkafka::write(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.signal(Signal::Trouble {
            code: error.rdkafka_error_code(),
            reason: reason.to_owned(),
        });
    }

    fn stats_raw(&self, json: &[u8]) {
        self.watchdog.heartbeat();
        // librdkafka does not escape its strings, such as `client.id`. The driver needs the signal even without
        // figures.
        let statistics = serde_json::from_slice(json).unwrap_or_else(|_| {
            let reason = "the client's statistics are unreadable, so the lag may be unknown".into();
            self.signal(Signal::Trouble { code: None, reason });
            Box::default()
        });
        self.signal(Signal::Statistics(statistics));
    }
}

impl ConsumerContext for Callbacks {
    fn rebalance(&self, consumer: &BaseConsumer<Self>, what: RDKafkaRespErr, partitions: &mut TopicPartitionList) {
        let rebalance = match what {
            RDKafkaRespErr::RD_KAFKA_RESP_ERR__ASSIGN_PARTITIONS => Rebalance::Assign(partitions.clone()),
            _ if consumer.assignment_lost() => Rebalance::Lost(partitions.clone()),
            _ => Rebalance::Revoke(partitions.clone()),
        };
        if self.closing.load(Ordering::Relaxed) {
            rebalance.dismiss(consumer);
        } else {
            self.signal(Signal::Rebalance(rebalance));
        }
    }

    fn commit_callback(&self, result: KafkaResult<()>, offsets: &TopicPartitionList) {
        let each = || offsets.elements().iter().try_for_each(|p| p.error());
        let response = match result.and_then(|()| each()) {
            Ok(()) => Committed::Stored,
            Err(e) => match e.rdkafka_error_code() {
                // There was nothing to commit.
                Some(RDKafkaErrorCode::NoOffset) => Committed::Stored,
                Some(RDKafkaErrorCode::RebalanceInProgress | RDKafkaErrorCode::IllegalGeneration) => {
                    Committed::Rebalancing
                }
                Some(code) => Committed::Failed(error_message(code)),
                None => Committed::Failed(e.to_string()),
            },
        };
        self.signal(Signal::Committed(response));
    }
}

/// Commits offsets, and has the response signalled. The asynchronous commit of `rdkafka` reports no response.
pub(super) fn commit(consumer: &ConnectorConsumer, offsets: &TopicPartitionList) -> KafkaResult<()> {
    let client = consumer.client().native_ptr();
    // SAFETY: the client lives as long as `consumer`, the list is copied, and the reference to the queue is given back.
    let result = unsafe {
        let queue = bindings::rd_kafka_queue_get_consumer(client);
        if queue.is_null() {
            return Err(KafkaError::ConsumerCommit(RDKafkaErrorCode::UnknownGroup));
        }
        let result = bindings::rd_kafka_commit_queue(client, offsets.ptr(), queue, None, std::ptr::null_mut());
        bindings::rd_kafka_queue_destroy(queue);
        result
    };
    match RDKafkaErrorCode::from(result) {
        RDKafkaErrorCode::NoError => Ok(()),
        code => Err(KafkaError::ConsumerCommit(code)),
    }
}

/// The group's commits of these partitions. Blocks.
pub(super) fn committed(
    consumer: &ConnectorConsumer,
    partitions: TopicPartitionList,
) -> KafkaResult<TopicPartitionList> {
    let commits = consumer.committed_offsets(partitions, QUERY_TIMEOUT)?;
    commits.elements().iter().try_for_each(|commit| commit.error())?;
    Ok(commits)
}

/// The offset behind the last record or transaction marker that a poll of this partition has passed. Unlike
/// [`Consumer::position`], this does not wait for librdkafka's thread.
pub(super) fn position(consumer: &ConnectorConsumer, topic: &str, partition: i32) -> Option<i64> {
    let mut list = TopicPartitionList::with_capacity(1);
    list.add_partition(topic, partition);
    // SAFETY: the client and the list outlive the call. If it fails, the offset in the list stays invalid.
    unsafe { bindings::rd_kafka_position(consumer.client().native_ptr(), list.ptr()) };
    offset(list.find_partition(topic, partition)?.offset())
}

/// Accepts partitions, with the offsets to begin at.
pub(super) fn accept(consumer: &ConnectorConsumer, partitions: &TopicPartitionList) -> KafkaResult<()> {
    match consumer.rebalance_protocol() {
        RebalanceProtocol::Cooperative => consumer.incremental_assign(partitions),
        _ => consumer.assign(partitions),
    }
}

/// The offset where a partition of the list begins, if it is a real one.
pub(super) fn offset(of: Offset) -> Option<i64> {
    match of {
        Offset::Offset(offset) => Some(offset),
        _ => None,
    }
}
