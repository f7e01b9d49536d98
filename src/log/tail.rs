//! The tail of a partition: appended batches that are not in a file yet.

use super::format::SegmentId;
use super::partition::Cursor;
use super::{Offset, Piece, ReadLimit, Slice, StampedBatch};
use record::HEADER_LEN;
use std::collections::VecDeque;

/// The bookkeeping memory, in bytes, that is charged for each unwritten batch in addition to the batch's size.
const OVERHEAD_BYTES: usize = 128;

/// When all batches are written, the queue of unwritten batches shrinks to this capacity, so that idle partitions use
/// little memory.
const IDLE_CAPACITY: usize = 16;

pub(super) struct TailBatch {
    pub batch: StampedBatch,
    /// The base offset of the segment to which the batch will be written.
    pub segment: Offset,
    /// The byte position that the batch will have in the segment file.
    pub position: u64,
}

impl TailBatch {
    /// The bytes that this batch counts towards the limit on data that is not yet written to segment files.
    pub fn cost(&self) -> usize {
        self.batch.len() + OVERHEAD_BYTES
    }
}

/// The appended batches of a partition that are not yet written to a segment file. They are in offset order, without
/// gaps, up to the log end.
#[derive(Default)]
pub(super) struct Tail {
    batches: VecDeque<TailBatch>,
}

impl Tail {
    pub fn push(&mut self, batch: TailBatch) {
        self.batches.push_back(batch);
    }

    /// Offset of the first record that is not yet written to a file.
    pub fn first(&self) -> Option<Offset> {
        self.batches.front().map(|tail| tail.batch.base_offset)
    }

    /// The unwritten batches, beginning with the one that contains `offset`. Empty if `offset` is before the first
    /// unwritten batch.
    pub fn from(&self, offset: Offset) -> impl Iterator<Item = &TailBatch> {
        let at = match self.first() {
            Some(first) if first <= offset => self.batches.partition_point(|tail| tail.batch.last_offset < offset),
            _ => self.batches.len(),
        };
        self.batches.range(at..)
    }

    pub fn iter(&self) -> impl Iterator<Item = &TailBatch> {
        self.batches.iter()
    }

    /// Adds batches that are not yet written to a segment file to `slice`. Begins at the offset `slice.next`, and
    /// continues as long as they fit within `limit`. Skips fillers. Returns a cursor that points after the last batch
    /// that was added or skipped, or `None` if there was none.
    pub fn read(&self, slice: &mut Slice, limit: ReadLimit) -> Option<Cursor> {
        let mut end = None;
        for tail in self.from(slice.next) {
            let batch = &tail.batch;
            if slice.bytes > 0 && slice.bytes >= limit.max_bytes {
                break;
            }
            let is_filler = batch.len() == HEADER_LEN && batch.has_gaps();
            if !is_filler {
                if !slice.admits(batch.len(), limit) {
                    break;
                }
                slice.push(Piece::Memory(batch.head.clone()));
                slice.push(Piece::Memory(batch.rest.clone()));
            }
            slice.ends_in_gap = is_filler;
            slice.next = batch.last_offset + 1;
            end = Some(Cursor {
                offset: slice.next,
                segment: SegmentId::appended(tail.segment),
                position: tail.position + batch.file_len() as u64,
            });
        }
        end
    }

    /// Removes batches from the front while `gone` returns true. Returns how many bytes they added to the node's count
    /// of unwritten bytes. The caller must subtract that number from the count.
    pub fn drop_while(&mut self, gone: impl Fn(&TailBatch) -> bool) -> usize {
        let mut cost = 0;
        while let Some(batch) = self.batches.front().filter(|batch| gone(batch)) {
            cost += batch.cost();
            self.batches.pop_front();
        }
        if self.batches.is_empty() && self.batches.capacity() > IDLE_CAPACITY {
            self.batches = VecDeque::new();
        }
        cost
    }
}
