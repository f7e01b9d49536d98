//! The tail of a partition: appended batches that are not in a file yet.

use super::format::SegmentId;
use super::partition::Cursor;
use super::{Offset, Piece, ReadLimit, Slice, StampedBatch};
use std::collections::VecDeque;

/// Memory of a batch in the tail, beyond its bytes.
const OVERHEAD_BYTES: usize = 128;

/// Capacity to keep once the tail is empty.
const IDLE_CAPACITY: usize = 16;

pub(super) struct TailBatch {
    pub batch: StampedBatch,
    /// Base offset of its segment.
    pub segment: Offset,
    /// Its position in the segment.
    pub position: u64,
}

impl TailBatch {
    /// Bytes charged against the limit on unwritten bytes.
    pub fn cost(&self) -> usize {
        self.batch.len() + OVERHEAD_BYTES
    }
}

/// Batches in offset order, without gaps, up to the log end.
#[derive(Default)]
pub(super) struct Tail {
    batches: VecDeque<TailBatch>,
}

impl Tail {
    pub fn push(&mut self, batch: TailBatch) {
        self.batches.push_back(batch);
    }

    /// Offset of the first record in the tail.
    pub fn first(&self) -> Option<Offset> {
        self.batches.front().map(|tail| tail.batch.base_offset)
    }

    /// The batches from the one that contains `offset` on. Empty if `offset` is before the tail.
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

    /// Adds batches from `slice.next` on to `slice`, within `limit`. Returns the end of the last added batch, or `None`
    /// if no batch was added.
    pub fn read(&self, slice: &mut Slice, limit: ReadLimit) -> Option<Cursor> {
        let mut end = None;
        for tail in self.from(slice.next) {
            let batch = &tail.batch;
            if !slice.admits(batch.len(), limit) {
                break;
            }
            slice.push(Piece::Memory(batch.head.clone()));
            slice.push(Piece::Memory(batch.rest.clone()));
            slice.next = batch.last_offset + 1;
            end = Some(Cursor {
                offset: slice.next,
                segment: SegmentId::appended(tail.segment),
                position: tail.position + batch.file_len() as u64,
            });
        }
        end
    }

    /// Removes batches from the front while `gone` returns true. Returns their cost, which the caller releases from the
    /// limit on unwritten bytes.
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
