//! What a scan leaves to the next read. The pages of a read have the same messages, in the same order, as one
//! response without limits would have.

use super::{PartitionScan, Scan};
use crate::exec::Cut;
use partition_log::Offset;
use std::ops::Range;

impl PartitionScan {
    fn leave_unread(&mut self, offset: Offset, newest: bool) {
        let other = self.dropped.unwrap_or(offset);
        self.dropped = Some(if newest { other.max(offset) } else { other.min(offset) });
    }
}

impl Scan {
    /// How many more messages the scan's limit allows.
    pub(in crate::exec) fn missing(&self) -> usize {
        self.limit - self.found.len()
    }

    /// Why the scan has fewer messages than requested. `None` if its result is complete.
    pub(in crate::exec) fn why_partial(&self) -> Option<Cut> {
        if self.is_unfinished {
            return Some(Cut::Search);
        }
        (self.cut.is_some() && self.missing() > 0).then_some(Cut::Size)
    }

    /// The offsets of the partition that the result does not cover.
    pub(in crate::exec) fn unread(&self, part: &PartitionScan) -> Range<Offset> {
        if self.newest {
            part.floor
                ..part
                    .dropped
                    .map_or(part.at, |dropped| part.at.max(dropped + 1))
                    .max(part.floor)
        } else {
            part.dropped.map_or(part.at, |dropped| dropped.min(part.at))..part.end
        }
    }

    pub(in crate::exec) fn has_unread(&self) -> bool {
        self.partitions.iter().any(|part| !self.unread(part).is_empty())
    }

    /// Leaves the message at `offset` to the next read, with all that follow it in the direction of the scan.
    pub(super) fn leave_unread(&mut self, partition_index: usize, offset: Offset) {
        self.partitions[partition_index].leave_unread(offset, self.newest);
    }

    /// Keeps a search from reading on in partitions that have a match which it can't return yet. If the search ended
    /// before the other partitions caught up, the next page would repeat that work. `wanted` must be in sort order.
    pub(super) fn postpone_partitions_ahead(&self, wanted: &mut Vec<usize>) {
        if let (Some(_), Some(&first)) = (&self.filter, wanted.first()) {
            let frontier = Some(self.next_rank(&self.partitions[first]));
            wanted.retain(|index| *index == first || self.partitions[*index].last_found < frontier);
        }
    }

    /// Drops the matches of an unfinished search that an unread message of another partition may precede. Keeps one if
    /// the next read would otherwise begin where this one did, which can happen if append times were lost.
    pub(super) fn hold_back_early_matches(&mut self) {
        let Some(&first) = self.wanted().first() else { return };
        let frontier = self.next_rank(&self.partitions[first]);
        while let Some((rank, message)) = self.found.last_key_value() {
            let advances_without_it = |mut part: PartitionScan| {
                if part.partition == message.partition {
                    part.leave_unread(message.offset, self.newest);
                }
                self.unread(&part) != (part.floor..part.end)
            };
            let can_drop = self.found.len() > 1 || self.partitions.iter().copied().any(advances_without_it);
            if *rank < frontier || !can_drop {
                break;
            }
            self.drop_last();
        }
    }
}
