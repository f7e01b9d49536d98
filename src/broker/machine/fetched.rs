//! Keeps the records of an unfinished snapshot after a forced recovery.
//!
//! A partition log that is ahead of the applied state expects the entries that have appended its records. After a
//! forced recovery they never come. New batches would get the offsets of the fetched records, and would not be stored.

use super::PartitionMachine;
use cluster::raft::{HostError, RangeHost};
use partition_log::UNKNOWN_TIME;
use storage::machine::Machine;

impl PartitionMachine {
    /// Whether a partition's log has fetched records whose entries are not applied.
    pub fn has_unapplied_records(&self) -> bool {
        self.partitions
            .values()
            .any(|partition| partition.end < partition.log.log_end())
    }

    /// If this node is the range's only member, applies its whole Raft log, and lets each partition continue at the
    /// end of its fetched records. Call it before the range starts. Blocks on file I/O.
    ///
    /// # Errors
    /// The Raft log can't be read, or the checkpoint can't be written. The next start then tries again.
    pub fn adopt_records_if_alone(mut self, host: &RangeHost) -> Result<Self, HostError> {
        let Some(marker) = host.marker_beyond_log(self.range, self.marker.as_deref())? else {
            return Ok(self);
        };
        self.is_adopting = true;
        host.apply_all(self.range, &mut self)?;
        self.is_adopting = false;
        for (id, partition) in &mut self.partitions {
            // The producers' sequences don't describe the fetched records. A retry that they took for a duplicate would
            // be acknowledged, although its records may not be stored.
            if partition.was_ahead {
                self.producers -= partition.producers.len();
                partition.producers.shrink(0, 0);
                self.unsaved.partitions.entry(*id).or_default().has_producers = true;
            }
            let fetched = partition.log.checkpoint();
            if partition.end < fetched.log_end {
                if fetched.last_append_ms != UNKNOWN_TIME {
                    partition.log.advance_clock(partition.end, fetched.last_append_ms);
                }
                partition.end = fetched.log_end;
                self.unsaved.partitions.entry(*id).or_default();
            }
        }
        self.checkpoint(marker.clone())()?;
        self.marker = Some(marker);
        tracing::warn!(range = %self.range, "the range continues after the records of an unfinished snapshot");
        Ok(self)
    }
}
