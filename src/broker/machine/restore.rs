//! Applies batches from a backup or from Kafka. They keep their own offsets, leader epochs and append times.

use super::append::IncomingBatch;
use super::{Partition, PartitionMachine};
use crate::checkpoint::decode_clock;
use crate::command::{AppendItem, RestoreBatches};
use bytes::BytesMut;
use partition_log::{Offset, StampedBatch};
use record::HEADER_LEN;
use storage::ids::PartitionId;
use storage::machine::{EntryPosition, Payload};

impl PartitionMachine {
    /// Appends restored batches, and returns the partition's end offset. Returns `None` if the range does not have the
    /// partition, or if the range's Raft term is not above `restore.min_term`. The restored batches keep their leader
    /// epochs, and new batches get the term as their epoch, so a low term would make the epochs go backwards.
    pub(super) fn restore_batches(
        &mut self,
        at: EntryPosition,
        restore: &RestoreBatches,
        payload: &Payload,
    ) -> Option<Offset> {
        let id = PartitionId::new(restore.topic, restore.index);
        if at.term <= restore.min_term || self.has_given_away(id) || self.view.dropped.lock().contains(&id.topic) {
            return None;
        }
        let batches = take_batches(payload, restore.append_ms.len())?;
        let start = Offset(restore.start);
        let first = batches.first().map_or(start, |batch| batch.header.base_offset);
        let end = self.partitions.get(&id).map_or(Offset(0), |partition| partition.end);
        let is_query = batches.is_empty() && start <= end;
        if is_query || first > start.max(end) {
            return Some(end);
        }

        let partition = self
            .partitions
            .entry(id)
            .or_insert_with(|| Partition::create(id, &self.parts.logs, &self.view));
        partition.log.skip_to(first);
        partition.end = end.max(first);
        let mut heads = BytesMut::with_capacity(HEADER_LEN * batches.len());
        for (batch, mut append_ms) in batches.into_iter().zip(restore.append_ms.iter().copied()) {
            let header = batch.header;
            if header.base_offset != partition.end {
                continue;
            }
            partition.end += header.offset_count();
            if restore.clock.is_none() {
                append_ms = append_ms.max(partition.log.clock().last_ms);
                partition.log.advance_clock(header.base_offset, append_ms);
            }
            // Append only the offsets that the log lacks. A log that was copied from another member may already have
            // the batch.
            let missing = partition.log.log_end()..partition.end;
            if missing.start == header.base_offset {
                partition.log.roll_if(append_ms, restore.segment_ms, None);
                partition
                    .log
                    .append(batch.stamp(header.base_offset, header.leader_epoch, append_ms, &mut heads));
            } else {
                partition.log.note_epoch(header.leader_epoch, header.base_offset);
                // A log copied from another member may end with a filler that covers only part of this batch's offsets.
                // The batch can't be appended then, so cover its remaining offsets with fillers too.
                StampedBatch::fillers(missing, append_ms).for_each(|filler| partition.log.append(filler));
            }
        }
        // Restore the state that assigns the partition's append times only if the command has added records. Otherwise
        // a late retry of the command could set these times back.
        if partition.end > end
            && let Some(clock) = &restore.clock
        {
            partition.log.set_clock(decode_clock(clock));
        }
        partition.log.trim(start.min(partition.end));
        self.unsaved.partitions.entry(id).or_default();
        self.to_wake.push(id);
        Some(partition.end)
    }
}

/// Takes `count` batches from the payload. Each batch has two parts: its header, and its records.
fn take_batches(payload: &Payload, count: usize) -> Option<Vec<IncomingBatch>> {
    let item = AppendItem {
        has_separate_header: true,
        ..AppendItem::default()
    };
    let mut parts = payload.parts.iter();
    let mut stored = payload.stored;
    (0..count)
        .map(|_| IncomingBatch::take(&item, &mut parts, &mut stored))
        .collect()
}
