//! Replaces a replica's state by another member's snapshot.

use super::{LogEnds, MachineParts, Partition, PartitionMachine};
use crate::checkpoint::CheckpointRows;
use crate::snapshot::{Transfer, diverged};
use partition_log::{LogCheckpoint, PartitionLog};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Release;
use storage::ids::{PartitionId, RangeId};
use storage::machine::{BulkFetcher, CheckpointJob};

/// The partition logs of a snapshot that is being installed. Each comes with its checkpoint from the snapshot, which
/// says up to which offset records must be copied from another member.
pub(super) type WantedLogs = Vec<(PartitionId, Arc<PartitionLog>, LogCheckpoint)>;

impl PartitionMachine {
    /// See [`Machine::prefetch`](storage::machine::Machine::prefetch). The logs get ahead of the applied state, just as
    /// they are after a restart during a transfer.
    pub(super) fn prefetch_records(
        &mut self,
        snapshot: &[u8],
        applied_term: u64,
        fetch: Box<dyn BulkFetcher>,
    ) -> io::Result<CheckpointJob> {
        let version = self.parts.meta.version();
        let mut rows = CheckpointRows::new(self.range, Vec::new());
        let mut state = rows.add_snapshot(snapshot, version)?;
        // The partitions of a child belong to this replica until it has passed the split.
        if RangeId(state.splits.last_child) > self.splits.last_child() && !state.splits.child_marker.is_empty() {
            let child = rows.add_snapshot(&state.splits.child_snapshot, version)?;
            state.partitions.extend(child.partitions);
        }
        for (id, (wanted, _)) in &state.partitions {
            if self
                .partitions
                .get(id)
                .is_some_and(|own| !continues(wanted, own, applied_term))
            {
                return Err(diverged(*id));
            }
        }
        self.view.is_installing.store(true, Release);
        let mut transfer = Transfer::new(self.range, self.parts.clone(), fetch);
        for (id, (wanted, _)) in state.partitions {
            let create = || Partition::create(id, &self.parts.logs, &self.view);
            let partition = self.partitions.entry(id).or_insert_with(create);
            // Free the space of expired records first. Also save what a transfer that gave up has left unsaved: it
            // could not write any more, because its range might have stopped.
            let (log_start, log_end) = partition.log.bounds();
            if log_start < wanted.log_start.min(log_end) || partition.end < log_end {
                partition.log.trim(wanted.log_start);
                partition.was_ahead = true;
                transfer.save_first(&partition.log);
            }
            partition.was_ahead |= partition.end < wanted.log_end;
            transfer.add(&partition.log, wanted.log_end);
        }
        let view = self.view.clone();
        Ok(Box::new(move || {
            let fetched = transfer.run();
            view.is_installing.store(false, Release);
            fetched
        }))
    }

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
        for (_, log, checkpoint) in wanted.iter().chain(child.iter().flat_map(|(_, wanted)| wanted)) {
            transfer.add(log, checkpoint.log_end);
        }
        let MachineParts { logs, meta, stop, .. } = self.parts.clone();
        let view = self.view.clone();
        Ok(Box::new(move || {
            transfer.run()?;
            let mut add_logs = |rows: &mut CheckpointRows, wanted: WantedLogs| {
                for (id, log, wanted) in wanted {
                    let log_end = log.log_end();
                    log.set_clock(wanted.clock);
                    // Take the log start and the leader epochs from the snapshot. But keep the log's own epochs if it
                    // extends past the snapshot's end, as it can after an interrupted transfer of a newer snapshot.
                    if log_end == wanted.log_end {
                        log.finish_transfer(wanted.log_start, wanted.epochs);
                    } else {
                        log.trim(wanted.log_start);
                    }
                    rows.log(id, &log.checkpoint());
                    rows.applied_end(id, wanted.log_end, log_end);
                    ends.push((log, log_end));
                }
            };
            add_logs(&mut rows, wanted);
            if let Some((mut child_rows, wanted)) = child {
                add_logs(&mut child_rows, wanted);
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

/// Whether a snapshot's `log` can be a later state of the partition `own`, whose entries have terms up to
/// `applied_term`. Leaders of later terms can only have written beyond its end.
///
/// The partition's own epochs alone would not do: records that were copied from a compacted log may lack theirs.
fn continues(log: &LogCheckpoint, own: &Partition, applied_term: u64) -> bool {
    let applied_epoch = i32::try_from(applied_term).unwrap_or(i32::MAX);
    let known = own.log.latest_epoch().unwrap_or(0).max(applied_epoch);
    log.log_end >= own.end
        && !log
            .epochs
            .iter()
            .any(|(epoch, first)| *epoch > known && *first < own.end)
}
