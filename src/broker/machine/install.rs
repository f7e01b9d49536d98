//! Replaces a replica's state by another member's snapshot.

use super::{LogEnds, MachineParts, PartitionMachine};
use crate::checkpoint::CheckpointRows;
use crate::snapshot::Transfer;
use partition_log::{LogCheckpoint, PartitionLog};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Release;
use storage::ids::PartitionId;
use storage::machine::{BulkFetcher, CheckpointJob};

/// The partition logs of a snapshot that is being installed. Each comes with its checkpoint from the snapshot, which
/// says up to which offset records must be copied from another member.
pub(super) type WantedLogs = Vec<(PartitionId, Arc<PartitionLog>, LogCheckpoint)>;

impl PartitionMachine {
    /// See [`Machine::install`](storage::machine::Machine::install).
    pub(super) fn install_snapshot(
        &mut self,
        snapshot: &[u8],
        marker: Vec<u8>,
        fetch: Box<dyn BulkFetcher>,
    ) -> io::Result<CheckpointJob> {
        let mut rows = CheckpointRows::new(self.range, marker);
        let state = rows.add_snapshot(snapshot, self.parts.meta.version())?;
        self.view.is_installing.store(true, Release);
        // Partitions that were dropped since the last checkpoint still have files, which must be deleted too.
        let mut gone = BTreeSet::from_iter(std::mem::take(&mut self.unsaved).dropped_partitions);
        gone.extend(self.partitions.keys());
        let passed = self.splits.last_child();
        let wanted = self.restore(state);
        self.to_wake = self.partitions.keys().copied().collect();
        let mut ends = LogEnds::new();
        let mut children = self.save_children(&mut rows, &mut ends);
        let child = self.unreleased_child(passed, &mut children)?;
        let mut transfer = Transfer::new(self.range, self.parts.clone(), fetch);
        let MachineParts { logs, meta, stop, .. } = self.parts.clone();
        let view = self.view.clone();
        Ok(Box::new(move || {
            let mut fetch_logs = |rows: &mut CheckpointRows, wanted: WantedLogs| {
                for (id, log, wanted) in wanted {
                    transfer.fetch_missing(&log, &wanted)?;
                    let log_end = log.log_end();
                    rows.log(id, &log.checkpoint());
                    rows.applied_end(id, wanted.log_end, log_end);
                    ends.push((log, log_end));
                }
                io::Result::Ok(())
            };
            fetch_logs(&mut rows, wanted)?;
            if let Some((mut child_rows, wanted)) = child {
                fetch_logs(&mut child_rows, wanted)?;
                rows.append(child_rows);
            }
            logs.sync_job(ends.iter().map(|(log, _)| log.id()).collect())()?;
            gone.extend(rows.replace_all(&meta, &stop)?);
            rows.write(&meta, &stop)?;
            for (log, end) in &ends {
                log.checkpointed(*end);
                gone.remove(&log.id());
            }
            gone.iter().for_each(|id| logs.drop_partition(*id));
            view.is_installing.store(false, Release);
            children.announce();
            Ok(())
        }))
    }
}
