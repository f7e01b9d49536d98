//! Transfer of a range's records to another member.
//!
//! A snapshot is a checkpoint's rows, without record data ([`CheckpointRows`](super::checkpoint::CheckpointRows)). The
//! receiver requests the batches between its own log ends and those of the snapshot, chunk by chunk
//! ([`PartitionLog::read_chunk`]).

use super::checkpoint::save_fetched_logs;
use super::machine::{MachineParts, RangeView};
use crate::maintenance::repair::chunk_query;
use bytes::Bytes;
use partition_log::Offset;
use partition_log::{LogCheckpoint, Logs, PartitionLog, has_lost_times};
use prost::Message;
use proto::ChunkQuery;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use storage::ids::{PartitionId, RangeId};
use storage::machine::RangeUsage;
use storage::machine::{BulkFetcher, BulkSource};

/// Approximately how many bytes of batches a member requests at once when it copies a range's records.
pub(super) const CHUNK_BYTES: usize = 2 << 20;

/// When a replica copies the batches for a snapshot, the sending member may have lost their append times. The replica
/// then asks the next member, at most this many times in a row. After that it accepts the batches without times,
/// because all replicas might have lost them.
const MAX_LOST_TIME_RETRIES: u32 = 4;

/// Sends other members the batches of a range's partitions.
pub(super) struct BatchSource {
    pub(super) logs: Arc<Logs>,
    pub(super) view: Arc<RangeView>,
    pub(super) chunk_bytes: usize,
}

impl BulkSource for BatchSource {
    fn read(&self, chunk: &[u8]) -> io::Result<Bytes> {
        let ChunkQuery { topic, index, from, to } = ChunkQuery::decode(chunk)?;
        let id = PartitionId::new(topic, index);
        if self.view.dropped.lock().contains(&id.topic) {
            return Ok(PartitionLog::empty_chunk(Offset(to)));
        }
        let none = || io::Error::new(io::ErrorKind::NotFound, format!("partition {id} is not stored here"));
        self.logs
            .get(id)
            .ok_or_else(none)?
            .read_chunk(Offset(from), Offset(to), self.chunk_bytes)
    }

    fn usage(&self) -> RangeUsage {
        self.view.usage.measure(&self.view)
    }

    fn is_damaged(&self) -> bool {
        let damaged = self.logs.damaged();
        let own = self.view.logs.lock();
        damaged.iter().any(|(log, _)| own.contains_key(&log.id()))
    }
}

/// Completes a snapshot: fetches the record batches that this replica lacks from other members. It saves its progress
/// periodically, so that it can resume after a restart.
pub(super) struct Transfer {
    range: RangeId,
    parts: MachineParts,
    fetch: Box<dyn BulkFetcher>,
    /// The logs that have grown since the transfer's progress was last saved, and their total growth in bytes.
    unsaved: (BTreeMap<PartitionId, Arc<PartitionLog>>, usize),
}

impl Transfer {
    pub fn new(range: RangeId, parts: MachineParts, fetch: Box<dyn BulkFetcher>) -> Self {
        let unsaved = Default::default();
        Self {
            range,
            parts,
            fetch,
            unsaved,
        }
    }

    /// Fetches batches into `log` until it reaches the end offset in `wanted`, the log's state in the snapshot. If the
    /// topic was dropped, skips the missing records instead. Blocks.
    ///
    /// # Errors
    ///
    /// Fails only if the range is stopping or its files can't be written.
    pub fn fetch_missing(&mut self, log: &Arc<PartitionLog>, wanted: &LogCheckpoint) -> io::Result<()> {
        let to = wanted.log_end;
        log.set_clock(wanted.clock.clone());
        let mut retries = 0;
        while log.log_end() < to {
            let at = log.log_end();
            // If the catalog says that the topic was dropped, skip its records instead of fetching them. The snapshot
            // lists the topic until the range has committed the drop too, and the range may have no quorum for that
            // until this replica has caught up.
            let chunk = if (self.parts.was_dropped)(log.id().topic) {
                Some(PartitionLog::empty_chunk(to))
            } else {
                self.fetch.fetch(chunk_query(log.id(), at..to).encode_to_vec().into())?
            };
            let Some(chunk) = chunk else { continue };
            if !has_lost_times(&chunk) {
                retries = 0;
            } else if retries < MAX_LOST_TIME_RETRIES {
                retries += 1;
                self.fetch
                    .refuse(&io::Error::other("the sender has lost the append times"))?;
                continue;
            }
            self.unsaved.1 += chunk.len();
            // If the chunk has a malformed batch, the batches before it stay appended, and the next request continues
            // after them.
            match log.append_chunk(chunk, to) {
                Ok(next) if next > at => {}
                Ok(_) => self
                    .fetch
                    .refuse(&io::Error::other("an empty chunk before the end of the log"))?,
                Err(error) => self.fetch.refuse(&error)?,
            }
            self.unsaved.0.insert(log.id(), log.clone());
            if self.unsaved.1 >= self.parts.transfer_step_bytes {
                self.save_progress()?;
            }
        }
        // Take the log start and the leader epochs from the snapshot. But keep the log's own epochs if it extends past
        // the snapshot's end, as it can after an interrupted transfer of a newer snapshot.
        if log.log_end() == to {
            log.finish_transfer(wanted.log_start, wanted.epochs.clone());
        } else {
            log.trim(wanted.log_start);
        }
        Ok(())
    }

    fn save_progress(&mut self) -> io::Result<()> {
        let MachineParts { logs, meta, stop, .. } = &self.parts;
        let (grown, _) = std::mem::take(&mut self.unsaved);
        let checkpoints: Vec<_> = grown.iter().map(|(id, log)| (*id, log.checkpoint())).collect();
        logs.sync_job(grown.into_keys().collect())()?;
        save_fetched_logs(meta, self.range, &checkpoints, stop)
    }
}
