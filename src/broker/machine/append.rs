//! Applies an append: checks each batch against its producer, assigns its offsets, and stores it.

use super::{Partition, PartitionMachine};
use crate::command::{Append, AppendItem, BatchVerdict};
use crate::producers::{BatchSequence, ProducerTable, SequenceVerdict};
use bytes::{Bytes, BytesMut};
use metrics::BrokerMetrics;
use partition_log::{ClientTraffic, Offset, StampedBatch};
use proto::TopicOwner;
use record::{BatchHeader, HEADER_LEN, TimestampType, restamp_header};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use storage::ids::PartitionId;
use storage::machine::{EntryPosition, Payload, StoredParts};
use storage::planted::{self, Bug};
use storage::wal::Extent;

/// What the batches of one command have in common.
struct AppendContext<'c> {
    append: &'c Append,
    leader_epoch: i32,
    /// Whether this member leads the range, and so counts the batches in its metrics.
    leads: bool,
    /// One buffer for the headers of all batches in the command. Each header is copied here, so that its offset and
    /// leader epoch can be filled in.
    heads: BytesMut,
}

impl PartitionMachine {
    /// Applies an append command, whose batches are in `payload`. Returns a verdict for each batch.
    pub(super) fn append(&mut self, at: EntryPosition, append: &Append, payload: &Payload) -> Vec<BatchVerdict> {
        let mut context = AppendContext {
            append,
            leader_epoch: i32::try_from(at.term).unwrap_or(i32::MAX),
            leads: self.view.leads(at.term),
            heads: BytesMut::with_capacity(HEADER_LEN * append.items.len()),
        };
        let mut parts = payload.parts.iter();
        let mut stored = payload.stored;
        let verdicts = append.items.iter().map(|item| {
            let Some(batch) = IncomingBatch::take(item, &mut parts, &mut stored) else {
                return BatchVerdict::Unreadable;
            };
            // `min.insync.replicas` is checked when the command is applied, not when it is proposed. The voters may
            // change in between, and only the Raft log shows which voters committed the entry.
            if at.quorum < item.min_in_sync {
                return BatchVerdict::NotEnoughReplicas;
            }
            match self.verdict_without_storing(&batch, &context) {
                Some(verdict) => verdict,
                None => self.store(batch, item, &mut context),
            }
        });
        let verdicts = verdicts.collect();
        self.bound_producers(append.max_producers as usize, append.append_ms);
        verdicts
    }

    /// Returns the outcome for a batch that must not be stored, because it is a retry or is refused. Returns `None` if
    /// the batch must be stored. Does not create the partition's state, because a partition must have none until its
    /// first record is stored.
    fn verdict_without_storing(&self, batch: &IncomingBatch, context: &AppendContext<'_>) -> Option<BatchVerdict> {
        let known = self.partitions.get(&batch.id);
        let is_dropped = known.is_none() && self.view.dropped.lock().contains(&batch.id.topic);
        if is_dropped || self.view.is_closed(batch.id.topic) {
            return Some(BatchVerdict::Gone);
        }
        if known.is_none() && self.has_given_away(batch.id) {
            return Some(BatchVerdict::Moved);
        }
        let claim = batch.claim?;
        let none = ProducerTable::default();
        let producers = known.map_or(&none, |partition| &partition.producers);
        Some(
            match producers.judge(claim, context.append.append_ms, context.append.producer_expiry_ms) {
                SequenceVerdict::Accept => return None,
                SequenceVerdict::Repeat { base_offset, append_ms } => {
                    self.parts.metrics.duplicate_batches.inc_by(context.leads.into());
                    BatchVerdict::Stored {
                        base_offset,
                        append_ms,
                        id_ms: known.map_or(append_ms, |partition| partition.log.id_ms(base_offset, append_ms)),
                        log_start: known.map_or(Offset(0), |partition| partition.log.log_start()),
                        repeat: true,
                    }
                }
                SequenceVerdict::TooOld => BatchVerdict::TooOld,
                SequenceVerdict::OutOfOrder { expected } => BatchVerdict::OutOfOrder {
                    expected,
                    got: claim.first,
                },
                SequenceVerdict::Fenced { current } => BatchVerdict::Fenced {
                    current,
                    got: claim.epoch,
                },
            },
        )
    }

    fn store(&mut self, mut batch: IncomingBatch, item: &AppendItem, context: &mut AppendContext<'_>) -> BatchVerdict {
        let id = batch.id;
        let partition = self
            .partitions
            .entry(id)
            .or_insert_with(|| Partition::create(id, &self.parts.logs, &self.view));
        if let Some(first) = item.first_offset.map(Offset).filter(|first| *first > partition.end) {
            partition.log.skip_to(first);
            partition.end = first;
        }
        let (log_start, log_end) = partition.log.bounds();
        let base_offset = partition.end;
        let append_ms = partition.log.advance_clock(base_offset, context.append.append_ms);
        if append_ms != context.append.append_ms {
            batch.correct_time(append_ms);
        }
        partition.end += batch.header.offset_count();
        if let Some(claim) = batch.claim {
            partition.producers.owner = item.owner.or(partition.producers.owner);
            let before = partition.producers.len();
            partition
                .producers
                .record(claim, base_offset, append_ms, context.append.producer_expiry_ms);
            self.producers = self.producers + partition.producers.len() - before;
        }
        if context.leads {
            batch.count(&self.parts.metrics, &partition.log.traffic);
        }
        self.unsaved.partitions.entry(id).or_default().has_producers |= batch.claim.is_some();
        // Append the batch unless the log already has it, as it may if it was copied from another member.
        if base_offset >= log_end {
            let mut epoch = context.leader_epoch;
            if self.is_adopting {
                epoch = epoch.max(partition.log.latest_epoch().unwrap_or(epoch));
            }
            let stamped = batch.stamp(base_offset, epoch, append_ms, &mut context.heads);
            partition.log.append(stamped);
        } else {
            if !self.is_adopting {
                partition.log.note_epoch(context.leader_epoch, base_offset);
            }
            // A forced recovery also applies entries that a later leader had replaced. Such a batch was never
            // acknowledged, and may reach beyond the copied records.
            StampedBatch::fillers(log_end..partition.end, append_ms).for_each(|filler| partition.log.append(filler));
        }
        let is_silent = planted::has(Bug::SilentAppend) && rand::random_ratio(1, 4);
        if self.to_wake.last() != Some(&id) && !is_silent {
            self.to_wake.push(id);
        }
        BatchVerdict::Stored {
            base_offset,
            append_ms,
            id_ms: partition.log.id_ms(base_offset, append_ms),
            log_start,
            repeat: false,
        }
    }

    /// Evicts idempotent producers until at most `most` pairs of producer and partition remain in the range.
    ///
    /// Each step picks the namespace with the most producers, and then that namespace's database with the most
    /// producers. This way, a tenant that creates very many producers does not evict those of other tenants.
    ///
    /// In that database, the step picks the partitions with the most producers. Each loses the half of its producers
    /// that was least recently active. Evicting so many at once keeps evictions rare.
    ///
    /// Every replica counts the early evictions. Producers retry when a leader dies, so the warning must outlive it.
    fn bound_producers(&mut self, most: usize, now_ms: i64) {
        while self.producers > most {
            let partitions = self.partitions.iter_mut();
            let mut tables: Vec<_> = partitions
                .map(|(id, partition)| (*id, &mut partition.producers))
                .collect();
            keep_largest_owner(&mut tables, |owner| owner.namespace);
            keep_largest_owner(&mut tables, |owner| owner.database);
            let Some(largest) = tables.iter().map(|(_, table)| table.len()).max() else {
                return;
            };
            tables.retain(|(_, table)| table.len() > largest / 2);
            for (id, table) in tables {
                let before = table.len();
                let early = table.shrink(before / 2, now_ms);
                self.parts.metrics.early_producer_evictions.inc_by(early);
                self.unsaved.partitions.entry(id).or_default().has_producers = true;
                self.producers -= before - table.len();
            }
        }
    }
}

/// Finds the owner whose `tables` have the most producers in total, and removes the tables of all other owners from the
/// list. An owner is a namespace or a database, depending on which id `id_of` returns. The result does not depend on
/// the order of the tables.
fn keep_largest_owner(tables: &mut Vec<(PartitionId, &mut ProducerTable)>, id_of: fn(TopicOwner) -> u32) {
    let mut counts = BTreeMap::<_, usize>::new();
    for (_, table) in tables.iter() {
        *counts.entry(table.owner.map(id_of)).or_default() += table.len();
    }
    if let Some((largest, _)) = counts.into_iter().max_by_key(|(_, count)| *count) {
        tables.retain(|(_, table)| table.owner.map(id_of) == largest);
    }
}

/// A batch as received: its header, and the bytes after it.
pub(super) struct IncomingBatch {
    id: PartitionId,
    pub(super) header: BatchHeader,
    head: [u8; HEADER_LEN],
    rest: Bytes,
    /// The location in the write-ahead log of the batch's bytes after the header.
    extent: Option<Extent>,
    /// The batch's producer id, epoch and sequence. Set only if the producer is idempotent.
    claim: Option<BatchSequence>,
}

impl IncomingBatch {
    /// Takes the next batch, which `item` describes, from the `parts` of a command's payload. A batch is one part, or
    /// two if its header is stored separately. Returns `None` if the parts are not a whole batch. `stored` tracks where
    /// the remaining parts lie in the write-ahead log, and is advanced past this batch.
    pub(super) fn take(
        item: &AppendItem,
        parts: &mut std::slice::Iter<'_, Bytes>,
        stored: &mut Option<StoredParts>,
    ) -> Option<Self> {
        let first = parts.next()?;
        let second = if item.has_separate_header { parts.next() } else { None };
        if let Some(stored) = stored {
            stored.position += (first.len() + second.map_or(0, Bytes::len)) as u32;
        }
        let head = *first.first_chunk::<HEADER_LEN>()?;
        let rest = if item.has_separate_header {
            second?.clone()
        } else {
            first.slice(HEADER_LEN..)
        };
        let extent = stored.map(|next| Extent {
            segment: next.segment,
            position: next.position - rest.len() as u32,
            len: rest.len() as u32,
        });
        let header = BatchHeader::parse(&head).ok()?;
        let whole = header.batch_len() == (HEADER_LEN + rest.len()) as i64;
        let claim = BatchSequence {
            producer_id: header.producer_id,
            epoch: header.producer_epoch,
            first: header.base_sequence,
            delta: header.last_offset_delta,
            resumes: item.resumes,
        };
        (whole && header.last_offset_delta >= 0).then_some(Self {
            header,
            head,
            rest,
            extent,
            id: PartitionId::new(item.topic, item.index),
            claim: Some(claim).filter(|claim| claim.producer_id >= 0),
        })
    }

    /// For a topic with `LogAppendTime`, sets the header's timestamp to the final `append_ms`. Until now it had a
    /// provisional time from the member that received the batch.
    fn correct_time(&mut self, append_ms: i64) {
        if self.header.timestamp_type() == TimestampType::LogAppendTime {
            restamp_header(&mut self.head, &self.rest, append_ms);
            self.header.max_timestamp = append_ms;
        }
    }

    /// Fills in the header fields that the broker assigns. The memory for the new header is taken from the buffer
    /// `heads`.
    pub(super) fn stamp(
        mut self,
        base_offset: Offset,
        leader_epoch: i32,
        append_ms: i64,
        heads: &mut BytesMut,
    ) -> StampedBatch {
        self.head[..8].copy_from_slice(&base_offset.0.to_be_bytes());
        self.head[12..16].copy_from_slice(&leader_epoch.to_be_bytes());
        heads.extend_from_slice(&self.head);
        StampedBatch {
            head: heads.split().freeze(),
            rest: self.rest,
            base_offset,
            last_offset: base_offset + i64::from(self.header.last_offset_delta),
            leader_epoch,
            append_ms,
            max_timestamp: self.header.max_timestamp,
            extent: self.extent,
        }
    }

    /// Adds the batch to the metrics of appended data.
    fn count(&self, metrics: &BrokerMetrics, traffic: &ClientTraffic) {
        let bytes = (HEADER_LEN + self.rest.len()) as u64;
        let records = self.header.record_count.max(0) as u64;
        metrics.appended_bytes.inc_by(bytes);
        metrics.appended_records.inc_by(records);
        metrics.appended_batches.inc();
        traffic.appended_records.fetch_add(records, Relaxed);
        traffic.appended_bytes.fetch_add(bytes, Relaxed);
    }
}
