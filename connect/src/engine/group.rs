//! The consumer group's side of the engine: librdkafka's callbacks become signals to the driver.
//!
//! A rebalance callback only queues the request. The driver completes the rebalance later, once deliveries have
//! drained, so that no callback ever blocks librdkafka.

use super::driver::Signal;
use super::losses::OffsetReset;
use crate::watchdog::Watchdog;
use librdkafka::error_message;
use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext, RebalanceProtocol};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::types::{RDKafkaErrorCode, RDKafkaRespErr};
use rdkafka::{Offset, TopicPartitionList};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::time::Duration;

/// Time limit for a query of offsets.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) type ConnectorConsumer = BaseConsumer<Callbacks>;

/// Receives librdkafka's callbacks, on the thread that polls the consumer.
#[derive(Debug)]
pub(super) struct Callbacks {
    signals: Sender<Signal>,
    /// Set once the engine's event loop has ended. The rebalance callback then completes rebalances itself, so that the
    /// consumer can close.
    closing: AtomicBool,
    pub watchdog: Watchdog,
}

/// The change that a rebalance requests. The assignment stays unchanged until the driver completes the rebalance.
#[derive(Debug)]
pub(super) enum Rebalance {
    /// Start consuming these partitions.
    Assign(TopicPartitionList),
    /// Give these partitions up.
    Revoke(TopicPartitionList),
    /// Give these partitions up. Unlike with `Revoke`, they may already have another owner.
    Lost(TopicPartitionList),
}

impl Rebalance {
    /// Completes the rebalance at once: gives up the revoked partitions, and does not take any of the newly assigned
    /// partitions.
    pub fn dismiss(self, consumer: &ConnectorConsumer) {
        let result = match (self, consumer.rebalance_protocol()) {
            (Self::Assign(_), _) => accept(consumer, &TopicPartitionList::new()),
            (Self::Revoke(given) | Self::Lost(given), RebalanceProtocol::Cooperative) => {
                consumer.incremental_unassign(&given)
            }
            _ => consumer.unassign(),
        };
        if let Err(e) = result {
            tracing::warn!("a rebalance could not be handled: {e}");
        }
    }
}

/// The outcome of a commit.
#[derive(Debug)]
pub(super) enum Committed {
    /// The offsets are stored.
    Stored,
    /// The group is rebalancing, and accepts no commits until it has its new generation.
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

    /// From now on, the rebalance callback completes each rebalance itself, without waiting for the engine's event loop
    /// (`Driver`).
    pub fn close(&self) {
        self.closing.store(true, Ordering::Relaxed);
    }

    fn signal(&self, signal: Signal) {
        // Ignore a send error: it means that the engine's event loop has ended, and needs no more signals.
        let _ = self.signals.send(signal);
    }
}

impl ClientContext for Callbacks {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        librdkafka::log(level, facility, message);
        if matches!(level, RDKafkaLogLevel::Warning)
            && let Some(reset) = OffsetReset::parse(message)
        {
            self.signal(Signal::OffsetReset(reset));
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.signal(Signal::Trouble {
            code: error.rdkafka_error_code(),
            reason: reason.to_owned(),
        });
    }

    fn stats_raw(&self, json: &[u8]) {
        self.watchdog.heartbeat();
        // Parsing can fail because librdkafka does not escape strings such as `client.id`. Send empty statistics then,
        // because the engine's event loop relies on getting this signal regularly.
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

/// Fetches the group's committed offsets of these partitions. Blocks the thread.
pub(super) fn committed(
    consumer: &ConnectorConsumer,
    partitions: TopicPartitionList,
) -> KafkaResult<TopicPartitionList> {
    let commits = consumer.committed_offsets(partitions, QUERY_TIMEOUT)?;
    commits.elements().iter().try_for_each(|commit| commit.error())?;
    Ok(commits)
}

/// Accepts the partitions that a rebalance has assigned to this consumer. `partitions` also gives the offsets to begin
/// at.
pub(super) fn accept(consumer: &ConnectorConsumer, partitions: &TopicPartitionList) -> KafkaResult<()> {
    match consumer.rebalance_protocol() {
        RebalanceProtocol::Cooperative => consumer.incremental_assign(partitions),
        _ => consumer.assign(partitions),
    }
}

/// The offset at which to read, or `None` for a negative value such as `Invalid` or `End`. The exception is `Beginning`
/// (-2), which some tools commit to reset a group to the oldest record.
pub(super) fn offset(of: Offset) -> Option<i64> {
    match of {
        Offset::Beginning => Some(0),
        Offset::Offset(offset @ 0..) => Some(offset),
        _ => None,
    }
}
