//! Builds the Raft commands that change a queue's window. `proto/tessaridb/queues/v1/windows.proto` defines them.

use super::generated::{AcknowledgedRun, Change};
use super::{Acknowledgement, Acknowledgements, OffsetRun, QueuePartition, WindowChange, Worker};
use crate::entry_ids::{EntryId, offset_of};
use cluster::catalog::Queue;
use crc_fast::CrcAlgorithm;
use std::ops::Range;
use storage::ids::{PartitionId, QueueId};

impl QueuePartition {
    /// Partition number `index` of a queue.
    pub fn new(queue: &Queue, index: u32) -> Self {
        Self {
            topic: queue.topic.0,
            index,
            queue: queue.id.0,
        }
    }

    /// The id of the topic's partition.
    pub fn partition(self) -> PartitionId {
        PartitionId::new(self.topic, self.index)
    }

    pub fn queue(self) -> QueueId {
        QueueId(self.queue)
    }
}

impl Worker {
    /// The worker for TessariQL. TessariQL's statements name only the group, so all its clients count as one worker.
    pub fn unnamed() -> Self {
        Self::default()
    }

    /// A hash of the worker's name, which identifies the worker in a [`Span`](super::Span). The hash need not be
    /// cryptographic: a client that wants to impersonate a worker can simply use its name.
    pub fn key(&self) -> u64 {
        crc_fast::checksum(CrcAlgorithm::Crc64Nvme, self.name.as_bytes())
    }
}

impl From<WindowChange> for Change {
    fn from(change: WindowChange) -> Self {
        Self { kind: Some(change) }
    }
}

impl OffsetRun {
    pub fn offsets(&self) -> Range<i64> {
        self.start..self.end
    }
}

impl Acknowledgements {
    /// Acknowledges all `offsets` with one `outcome`.
    pub fn of(outcome: Acknowledgement, offsets: impl IntoIterator<Item = Range<i64>>) -> Self {
        let mut all = Self::default();
        offsets.into_iter().for_each(|offsets| all.push(outcome, offsets));
        all
    }

    /// Acknowledges the held records that have these Redis entry ids, with the outcome `Accept`.
    pub fn accept_ids(ids: &[EntryId]) -> Self {
        let runs = ids.iter().filter_map(|id| {
            let start = offset_of(*id)?.0;
            Some(AcknowledgedRun {
                start,
                end: start + 1,
                outcome: Acknowledgement::Accept.into(),
                id_ms: Some(id.ms.try_into().ok()?),
            })
        });
        Self {
            runs: runs.collect(),
            delay_ms: 0,
        }
    }

    /// Adds an outcome for a range of offsets. If the previously added range ends at `start` and has the same outcome,
    /// the two are merged.
    pub fn push(&mut self, outcome: Acknowledgement, Range { start, end }: Range<i64>) {
        match self.runs.last_mut() {
            Some(last) if last.end == start && last.outcome() == outcome => last.end = end,
            _ => self.runs.push(AcknowledgedRun {
                start,
                end,
                outcome: outcome.into(),
                id_ms: None,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_key_of_a_worker_has_its_released_form() {
        let worker = Worker {
            name: "123456789".into(),
            ..Worker::default()
        };
        assert_eq!(worker.key(), 0xae8b_1486_0a79_9888);
    }
}
