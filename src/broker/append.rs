//! Append: groups the batches of a call by range and submits one command per range, in call order.

use super::command::{Append, AppendItem, BatchVerdict, RangeCommand, RangeResponse};
use super::ranges::{Ranges, not_leader};
use super::{AppendBatch, AppendError, Appended, BrokerParts, StorageUse};
use arc_swap::ArcSwap;
use bytes::Bytes;
use cluster::catalog::Topic;
use cluster::raft::ProposeError;
use metrics::{BrokerMetrics, InProgress, Timer};
use proto::TopicOwner;
use record::{Restamped, TimestampType, restamp_time};
use smallvec::SmallVec;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use storage::clock::Clock;
use storage::ids::RangeId;
use storage::machine::Payload;
use tokio::time::Instant;

/// Default for how far a timestamp may be ahead of the node's clock. One hour, as in Kafka (KIP-937): a record from the
/// far future would prevent the deletion of its segment and mislead lookups by time.
pub const MAX_AHEAD_MS: u64 = 3_600_000;
/// A partition forgets producers that have not written to it for 24 hours.
const PRODUCER_EXPIRY_MS: i64 = 24 * 60 * 60 * 1000;
/// No producer expires for this long after the node's start or a jump of the clock. By default, clients retry a batch
/// for five minutes at most.
const MAX_RETRY_TIME: Duration = Duration::from_secs(60 * 60);

type AppendResult = Result<Appended, AppendError>;

/// Totals of the successful appends that clients have sent through this node since its start, whichever member stores
/// the records.
#[derive(Debug, Default)]
pub struct AppendTotals {
    pub appends: AtomicU64,
    /// The sum of the times from each append to its result, in microseconds.
    pub micros: AtomicU64,
}

/// The batches of one `Appender::append` call that go to the same range.
struct RangeAppend {
    range: RangeId,
    append: Append,
    parts: Vec<Bytes>,
    slots: Vec<ResultSlot>,
}

/// Where a batch's result goes: its index in the list that `Appender::append` returns.
#[derive(Clone, Copy)]
struct ResultSlot {
    index: u32,
    log_append_time: bool,
}

impl RangeAppend {
    fn push(&mut self, index: u32, batch: AppendBatch, append_ms: i64, min_in_sync: u32, topic: Option<&Topic>) {
        self.slots.push(ResultSlot {
            index,
            log_append_time: batch.log_append_time,
        });
        let restamped = if batch.log_append_time {
            restamp_time(&batch.bytes, TimestampType::LogAppendTime, append_ms).ok()
        } else {
            None
        };
        self.append.items.push(AppendItem {
            topic: batch.partition.topic.0,
            index: batch.partition.index,
            has_separate_header: restamped.is_some(),
            resumes: batch.resumes,
            min_in_sync,
            owner: topic.map(|topic| TopicOwner {
                namespace: topic.namespace.0,
                database: topic.database.0,
            }),
            first_offset: topic
                .map(|topic| topic.gaps.first_offset(batch.partition.index))
                .filter(|first| *first > 0),
        });
        match restamped {
            Some(Restamped { head, rest }) => self.parts.extend([Bytes::copy_from_slice(&head), rest]),
            None => self.parts.push(batch.bytes),
        }
    }
}

/// Appends batches to their partitions, whichever member leads them.
pub struct Appender {
    ranges: Arc<Ranges>,
    clock: Arc<Clock>,
    metrics: Arc<BrokerMetrics>,
    max_producer_pairs: u32,
    pub(super) storage: Arc<ArcSwap<StorageUse>>,
    /// Counts the appends that succeeded.
    pub totals: Arc<AppendTotals>,
}

impl Appender {
    pub(super) fn new(parts: &BrokerParts, ranges: Arc<Ranges>, metrics: Arc<BrokerMetrics>) -> Self {
        let totals = Arc::default();
        Self {
            ranges,
            clock: parts.clock.clone(),
            metrics,
            max_producer_pairs: parts.config.max_producer_pairs,
            storage: Arc::default(),
            totals,
        }
    }

    /// Submits batches. Returns a future with one result per batch, in the order given. The future resolves once the
    /// batches are durable on a majority of the range's members and applied.
    ///
    /// Once this function has returned the future, the order is fixed: the caller's next call appends after these
    /// batches. The function waits while a range has too many bytes in flight, and briefly for a range that is
    /// starting. If a range applies nothing for a while, its batches are refused ([`ProposeError::Stalled`]).
    ///
    /// Dropping the future abandons the batches that are still on their way to a leader. Batches that have reached a
    /// leader are still applied, and count towards the range's bytes in flight until then.
    pub async fn append(&self, batches: Vec<AppendBatch>) -> impl Future<Output = Vec<AppendResult>> + Send + use<> {
        let timer = Timer::new(self.metrics.append_seconds.clone());
        self.clock.confirmed().await;
        let count = batches.len();
        let begun = Instant::now();
        let totals = self.totals.clone();
        let bytes = batches.iter().map(|b| b.bytes.len()).sum();
        let in_flight = InProgress::new(&self.metrics.append_in_flight_bytes, bytes);
        let mut results: Vec<Option<AppendResult>> = vec![None; count];
        let mut pending = SmallVec::<_, 2>::new();
        for group in self.group(batches, &mut results) {
            if self.ranges.awaits_term(group.range) {
                refuse(&mut results, &group.slots, &not_leader(group.range, None));
                continue;
            }
            let command = Payload::new(RangeCommand::Append(group.append).encode(), group.parts);
            match self.ranges.submit(group.range, command).await {
                Ok(response) => pending.push((group.range, group.slots, response)),
                Err(error) => refuse(&mut results, &group.slots, &error),
            }
        }
        async move {
            for (range, slots, response) in pending {
                match response.await {
                    Ok(response) => read_results(range, &response, &slots, &mut results),
                    Err(error) => refuse(&mut results, &slots, &error),
                }
            }
            drop((in_flight, timer));
            let unreadable = || Err(ProposeError::Unknown("the range's response cannot be read").into());
            let results: Vec<AppendResult> = results.into_iter().map(|a| a.unwrap_or_else(unreadable)).collect();
            if results.iter().all(Result::is_ok) {
                totals.appends.fetch_add(1, Relaxed);
                totals.micros.fetch_add(begun.elapsed().as_micros() as u64, Relaxed);
            }
            results
        }
    }

    /// How long a producer must have been idle at `append_ms` to be forgotten. A wrong clock must not shorten that
    /// time, because the retry of a forgotten producer is stored twice.
    fn producer_expiry_ms(&self, append_ms: i64) -> i64 {
        if self.clock.steady_for() < MAX_RETRY_TIME {
            return i64::MAX;
        }
        let passed_ms = self.clock.surely_passed_ms();
        let expiry_ms = self.clock.expiry_ms(passed_ms, PRODUCER_EXPIRY_MS.unsigned_abs());
        // If clocks disagree or have jumped, `append_ms` may be ahead of the true time by this much.
        let ahead_ms = append_ms.saturating_sub(expiry_ms).max(0);
        PRODUCER_EXPIRY_MS.saturating_add(ahead_ms)
    }

    /// Groups the batches by range. A batch that exceeds a storage quota joins no group, and gets its error in
    /// `results`.
    fn group(&self, batches: Vec<AppendBatch>, results: &mut [Option<AppendResult>]) -> SmallVec<RangeAppend, 2> {
        let append_ms = self.clock.now_ms();
        let producer_expiry_ms = self.producer_expiry_ms(append_ms);
        let count = batches.len();
        let mut groups = SmallVec::<RangeAppend, 2>::new();
        let catalog = self.ranges.catalog.view();
        let storage = self.storage.load();
        for (index, batch) in batches.into_iter().enumerate() {
            let topic = catalog.topic_by_id(batch.partition.topic);
            if topic.is_some_and(|topic| storage.refuses(topic, &catalog)) {
                results[index] = Some(Err(AppendError::StorageQuota));
                continue;
            }
            // Look up the partition's range again, because a split may have moved the partition since the caller's
            // lookup.
            let current = topic.and_then(|topic| topic.partitions.get(batch.partition.index as usize));
            let range = current.copied().unwrap_or(batch.range);
            let min_in_sync = topic.and_then(|topic| catalog.min_in_sync(topic)).unwrap_or(0);
            let at = match groups.iter().position(|g| g.range == range) {
                Some(at) => at,
                None => {
                    groups.push(RangeAppend {
                        range,
                        append: Append {
                            append_ms,
                            producer_expiry_ms,
                            items: Vec::with_capacity(count),
                            max_producers: self.max_producer_pairs,
                        },
                        parts: Vec::with_capacity(count),
                        slots: Vec::with_capacity(count),
                    });
                    groups.len() - 1
                }
            };
            groups[at].push(index as u32, batch, append_ms, min_in_sync, topic.map(Arc::as_ref));
        }
        groups
    }
}

fn refuse(results: &mut [Option<AppendResult>], slots: &[ResultSlot], error: &ProposeError) {
    for slot in slots {
        results[slot.index as usize] = Some(Err(error.clone().into()));
    }
}

/// Decodes a range's response into `results`. If the outcome of a batch can't be decoded, its entry stays `None`.
fn read_results(range: RangeId, response: &[u8], slots: &[ResultSlot], results: &mut [Option<AppendResult>]) {
    for (slot, verdict) in slots.iter().zip(RangeResponse::decode(response).verdicts) {
        results[slot.index as usize] = Some(match verdict {
            BatchVerdict::Stored {
                base_offset,
                append_ms,
                id_ms,
                log_start,
                repeat: _,
            } => Ok(Appended {
                base_offset,
                log_append_time: if slot.log_append_time { append_ms } else { -1 },
                append_ms,
                id_ms,
                log_start,
            }),
            BatchVerdict::OutOfOrder { expected, got } => Err(AppendError::OutOfOrderSequence { expected, got }),
            BatchVerdict::Fenced { current, got } => Err(AppendError::InvalidProducerEpoch { current, got }),
            BatchVerdict::TooOld => Err(AppendError::DuplicateSequence),
            BatchVerdict::Gone => Err(AppendError::Gone),
            BatchVerdict::Moved => Err(not_leader(range, None).into()),
            BatchVerdict::NotEnoughReplicas => Err(AppendError::NotEnoughReplicas),
            BatchVerdict::Unreadable => continue,
        });
    }
}
