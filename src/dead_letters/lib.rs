//! Writes the dead letters of the queues whose partitions this node leads.
//!
//! ```text
//!   rejected or exhausted --> read the records --> append their dead letters --> archive them in the window
//! ```
//!
//! A crash between the last two steps duplicates a dead letter, but never loses one. While dead letters can't be
//! written, their records stay unfinished, so a queue stops when its window is full of such records.
//!
//! The writer checks no user's permissions: they were checked when the dead-letter topic was configured.

mod format;

use auth::Auth;
use auth::topic_names::TopicNames;
use broker::queues::{Acknowledgement, Acknowledgements, QueueError, QueuePartition};
use broker::{AppendError, Broker};
use cluster::catalog::DeadLetterFault;
use connections::rate_limited_log::RateLimitedLog;
use format::DeadLetterFormat;
use futures::StreamExt;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::DatabaseId;
use tokio::time::{sleep, timeout};

/// How many bytes of batches are read from the source partition in one attempt to write dead letters.
const READ_BYTES: usize = 1 << 20;
/// The maximum number of partitions whose dead letters are written concurrently.
const PARALLEL_PARTITIONS: usize = 16;

/// How long the writer pauses before it retries, if it has made no progress in any partition.
const PAUSE: Duration = Duration::from_millis(200);

/// Why dead letters were not written. The writer retries after every error.
#[derive(Debug, thiserror::Error)]
enum DeadLetterError {
    #[error(transparent)]
    Topic(#[from] DeadLetterFault),
    #[error("the database of the dead-letter topic is above its quota")]
    AboveQuota,
    #[error(transparent)]
    Queue(#[from] QueueError),
    #[error(transparent)]
    Append(#[from] AppendError),
}

/// The background task that writes the dead letters of the partitions that this node leads.
pub struct DeadLetterWriter {
    pub broker: Arc<Broker>,
    /// Provides the quotas that dead letters are charged to.
    pub auth: Arc<Auth>,
    /// How Kafka clients name topics.
    pub names: TopicNames,
    /// The maximum size of a message in bytes, for topics without a limit of their own.
    pub max_message_bytes: u32,
}

impl DeadLetterWriter {
    /// Writes dead letters until the future is dropped. While there are none to write, it waits for a queue to change
    /// instead of polling.
    pub async fn run(self) {
        let mut changes = self.broker.queues.changes();
        let log = RateLimitedLog::every(Duration::from_secs(60));
        loop {
            changes.mark_unchanged();
            let targets = self.broker.queues.with_dead_records();
            let is_idle = targets.is_empty();
            let attempts = futures::stream::iter(targets).map(|target| self.attempt(target, &log));
            let archived: Vec<i64> = attempts.buffer_unordered(PARALLEL_PARTITIONS).collect().await;
            if archived.iter().all(|count| *count == 0) {
                sleep(PAUSE).await;
            }
            if is_idle && changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Tries once to write a queue partition's pending dead letters, and to archive the original records. Logs any
    /// error. Returns the number of archived records.
    async fn attempt(&self, target: QueuePartition, log: &RateLimitedLog) -> i64 {
        let result = timeout(self.broker.timing().failover(), self.archive(target)).await;
        result
            .unwrap_or_else(|_| Err(QueueError::Unknown.into()))
            .unwrap_or_else(|error| {
                if let Some(queue) = self
                    .broker
                    .catalog()
                    .view()
                    .queue(target.partition().topic, target.queue())
                {
                    log.log_limited(|more| {
                        tracing::warn!(group = ?queue.group, %error, more, "can't write dead letters, will retry");
                    });
                }
                0
            })
    }

    async fn archive(&self, target: QueuePartition) -> Result<i64, DeadLetterError> {
        let queues = &self.broker.queues;
        let state = self.broker.catalog().view();
        let source = state.topic_by_id(target.partition().topic).ok_or(QueueError::Dropped)?;
        let queue = state.queue(source.id, target.queue()).ok_or(QueueError::Dropped)?;
        let offsets = match state.queue_rules(queue).dead_letters {
            Some(chosen) => {
                let topic = chosen.find(&state, source.id)?;
                let format = DeadLetterFormat::new(self, &state, queue, (source, target.index), topic);
                self.write(target, format, topic.database).await?
            }
            None => {
                // The queue seems to have no dead-letter topic: either the setting was removed, or this node's catalog
                // is outdated. Check again after a read barrier, before archiving records without dead letters.
                self.broker
                    .catalog()
                    .read_barrier()
                    .await
                    .map_err(|_| QueueError::NotLeader)?;
                let newest = self.broker.catalog().view();
                let queue = newest.queue(source.id, target.queue()).ok_or(QueueError::Dropped)?;
                if newest.queue_rules(queue).dead_letters.is_some() {
                    return Ok(0);
                }
                queues.dead_records(target)?.iter().map(|span| span.offsets()).collect()
            }
        };
        let archived = Acknowledgements::of(Acknowledgement::Archive, offsets);
        loop {
            match queues.acknowledge(target, archived.clone()).await {
                // The dead letters are written, but the disk is too full to archive their records. Retry this step
                // until the attempt times out, because a new attempt would write the dead letters again.
                Err(QueueError::NoSpace) => sleep(PAUSE).await,
                result => return Ok(result?),
            }
        }
    }

    /// Appends one batch of dead letters for a partition's records that were rejected or have used up their deliveries,
    /// lowest offsets first. Returns the offsets that can now be archived.
    async fn write(
        &self,
        target: QueuePartition,
        format: DeadLetterFormat,
        payer: DatabaseId,
    ) -> Result<Vec<std::ops::Range<i64>>, DeadLetterError> {
        let queues = &self.broker.queues;
        // Dead letters count against the database's write quota, but the writer does not wait for the throttle delay. A
        // producer that uses the whole quota keeps that delay above zero, so the wait might never end. Instead, the
        // write fails if the database is far above its quota.
        if self.auth.quotas.admit_database(payer).is_err() {
            return Err(DeadLetterError::AboveQuota);
        }
        let spans = queues.dead_records(target)?;
        let found = queues.read(target, spans.clone(), READ_BYTES).await?;
        let runs = found.runs.clone();
        let encoded = storage::threads::blocking(move || format.encode(&found, &spans)).await;
        let (batch, end) = encoded.map_err(|_| QueueError::Unreadable)??;
        if let Some(batch) = batch {
            let bytes = batch.bytes.len();
            self.broker.appender.append(vec![batch]).await.await.remove(0)?;
            self.auth.quotas.charge_database(payer, bytes);
        }
        let covered = runs.iter().filter(|run| run.start < end);
        Ok(covered.map(|run| run.start..run.end.min(end)).collect())
    }
}
