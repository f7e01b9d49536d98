//! Transfer of a range's records to another member.
//!
//! A snapshot is a checkpoint's rows, without record data ([`CheckpointRows`](super::checkpoint::CheckpointRows)). The
//! receiver requests the batches between its own log ends and those of the snapshot, chunk by chunk
//! ([`PartitionLog::read_chunk`]). A request names many partitions, and several requests are in flight. A partition is
//! in only one of them, because its next chunk begins where the previous one ends.

use super::checkpoint::save_fetched_logs;
use super::machine::{MachineParts, RangeView};
use crate::chunk_sources::{SourceSearch, chunk_query};
use bytes::Bytes;
use cluster::raft::Diverged;
use partition_log::{Logs, Offset, PartitionLog, decode_chunk};
use prost::Message;
use proto::ChunkQuery;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use storage::ids::{NodeId, PartitionId, RangeId};
use storage::machine::{BulkFetcher, BulkSource, MAX_CHUNK_QUERIES, RangeUsage};

/// The most requests that one transfer has in flight.
const MAX_REQUESTS: usize = 4;

/// Sends other members the batches of a range's partitions.
pub(super) struct BatchSource {
    pub(super) logs: Arc<Logs>,
    pub(super) view: Arc<RangeView>,
    pub(super) chunk_bytes: usize,
}

impl BulkSource for BatchSource {
    fn read(&self, query: &[u8], max_bytes: usize) -> io::Result<Bytes> {
        let ChunkQuery { topic, index, from, to } = ChunkQuery::decode(query)?;
        let id = PartitionId::new(topic, index);
        if self.view.dropped.lock().contains(&id.topic) {
            return Ok(PartitionLog::empty_chunk(Offset(to)));
        }
        let none = || io::Error::new(io::ErrorKind::NotFound, format!("partition {id} is not stored here"));
        self.logs
            .get(id)
            .ok_or_else(none)?
            .read_chunk(Offset(from), Offset(to), max_bytes.min(self.chunk_bytes))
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

/// A log that must be extended to the offset `end`.
struct IncompleteLog {
    log: Arc<PartitionLog>,
    end: Offset,
    search: SourceSearch,
}

impl IncompleteLog {
    fn query(&self) -> Bytes {
        chunk_query(self.log.id(), self.log.log_end()..self.end)
            .encode_to_vec()
            .into()
    }
}

/// Fetches the record batches that this replica lacks for a snapshot from other members. It saves its progress
/// periodically, so that it can resume after a restart.
pub(super) struct Transfer {
    range: RangeId,
    parts: MachineParts,
    fetch: Box<dyn BulkFetcher>,
    /// The incomplete logs that no request names.
    waiting: VecDeque<IncompleteLog>,
    /// The source and the logs of each request in flight, by its id.
    in_flight: BTreeMap<u64, (NodeId, Vec<IncompleteLog>)>,
    next_id: u64,
    /// How often all sources have failed to deliver a chunk since a log last grew.
    failures: u32,
    /// The logs that have changed since the progress was last saved.
    unsaved: BTreeMap<PartitionId, Arc<PartitionLog>>,
    unsaved_bytes: usize,
}

impl Transfer {
    pub fn new(range: RangeId, parts: MachineParts, fetch: Box<dyn BulkFetcher>) -> Self {
        Self {
            range,
            parts,
            fetch,
            waiting: VecDeque::new(),
            in_flight: BTreeMap::new(),
            next_id: 0,
            failures: 0,
            unsaved: BTreeMap::new(),
            unsaved_bytes: 0,
        }
    }

    /// Makes the transfer extend `log` to the offset `end`.
    pub fn add(&mut self, log: &Arc<PartitionLog>, end: Offset) {
        if log.log_end() < end {
            self.waiting.push_back(IncompleteLog {
                log: log.clone(),
                end,
                search: SourceSearch::default(),
            });
        }
    }

    /// Makes the transfer save the state of `log` before it fetches anything.
    pub fn save_first(&mut self, log: &Arc<PartitionLog>) {
        self.unsaved.insert(log.id(), log.clone());
    }

    /// Fetches all missing batches, and makes them durable. Blocks.
    ///
    /// # Errors
    /// `Interrupted` if the fetcher gives up. Any other error means that the files can't be written, or that a log
    /// has [diverged] from the leader's.
    pub fn run(mut self) -> io::Result<()> {
        self.save_progress()?;
        loop {
            while self.in_flight.len() < MAX_REQUESTS
                && let Some(first) = self.waiting.pop_front()
            {
                self.request(first)?;
            }
            if self.in_flight.is_empty() {
                return self.save_progress();
            }
            match self.fetch.receive()? {
                Some((id, chunks)) => self.handle_response(id, chunks)?,
                None => self.abandon_dropped(),
            }
            if self.unsaved_bytes >= self.parts.transfer_step_bytes {
                self.save_progress()?;
            }
        }
    }

    /// Requests the next chunk of `first`, and of a share of the waiting logs.
    fn request(&mut self, mut first: IncompleteLog) -> io::Result<()> {
        // If the catalog says that the topic was dropped, skip its records instead of fetching them. The snapshot lists
        // the topic until the range has committed the drop too, and the range may have no quorum for that until this
        // replica has caught up.
        let was_dropped = |wanted: &IncompleteLog| (self.parts.was_dropped)(wanted.log.id().topic);
        if was_dropped(&first) {
            first.log.skip_to(first.end);
            self.unsaved.insert(first.log.id(), first.log);
            return Ok(());
        }
        let Some(source) = first.search.next_source(&self.fetch.sources()) else {
            first.search = SourceSearch::default();
            self.waiting.push_back(first);
            self.failures += 1;
            return self.fetch.back_off(self.failures);
        };
        let share = self.waiting.len() / (MAX_REQUESTS - self.in_flight.len());
        let candidates = self.waiting.iter().take(share.min(MAX_CHUNK_QUERIES - 1));
        let count = candidates
            .take_while(|next| !next.search.has_asked(source) && !was_dropped(next))
            .count();
        let mut logs = vec![first];
        logs.extend(self.waiting.drain(..count));
        self.fetch
            .send(self.next_id, source, logs.iter().map(IncompleteLog::query).collect());
        self.in_flight.insert(self.next_id, (source, logs));
        self.next_id += 1;
        Ok(())
    }

    /// Stops waiting for requests that name only dropped topics. The rate limit might delay them for ever.
    fn abandon_dropped(&mut self) {
        self.in_flight.retain(|_, (_, logs)| {
            if logs
                .iter()
                .all(|wanted| (self.parts.was_dropped)(wanted.log.id().topic))
            {
                self.waiting.extend(logs.drain(..));
            }
            !logs.is_empty()
        });
    }

    fn handle_response(&mut self, id: u64, chunks: Vec<Bytes>) -> io::Result<()> {
        let Some((source, mut logs)) = self.in_flight.remove(&id) else {
            return Ok(());
        };
        if chunks.is_empty() {
            logs[0].search.accept(source, None);
        }
        for (wanted, chunk) in logs.iter_mut().zip(chunks) {
            if let Some(chunk) = wanted.search.accept(source, Some(chunk)) {
                self.append(wanted, source, chunk)?;
            }
        }
        // Continue with the same logs, so that few files are read and written at a time.
        for wanted in logs
            .into_iter()
            .rev()
            .filter(|wanted| wanted.log.log_end() < wanted.end)
        {
            self.waiting.push_front(wanted);
        }
        Ok(())
    }

    fn append(&mut self, wanted: &mut IncompleteLog, source: NodeId, chunk: Bytes) -> io::Result<()> {
        let partition = wanted.log.id();
        let before = wanted.log.log_end();
        let bytes = chunk.len();
        // If the chunk has a malformed batch, the batches before it stay appended.
        if let Err(error) = wanted.log.append_chunk(chunk.clone(), wanted.end) {
            // Replicas have the same batch boundaries. A source that does not lead may itself be the one that differs.
            if self.fetch.leader() == Some(source) && begins_below(chunk, before) {
                return Err(diverged(partition));
            }
            tracing::warn!(%partition, %source, %error, "bad snapshot data; trying another member");
        }
        if wanted.log.log_end() > before {
            wanted.search = SourceSearch::default();
            self.failures = 0;
            self.unsaved.insert(partition, wanted.log.clone());
            self.unsaved_bytes += bytes;
        }
        Ok(())
    }

    fn save_progress(&mut self) -> io::Result<()> {
        if self.unsaved.is_empty() {
            return Ok(());
        }
        let MachineParts { logs, meta, stop, .. } = &self.parts;
        let grown = std::mem::take(&mut self.unsaved);
        self.unsaved_bytes = 0;
        let checkpoints: Vec<_> = grown.iter().map(|(id, log)| (*id, log.checkpoint())).collect();
        logs.sync_job(grown.into_keys().collect())()?;
        save_fetched_logs(meta, self.range, &checkpoints, stop)
    }
}

/// Whether the first batch of `chunk` is intact, and begins below `offset`.
fn begins_below(chunk: Bytes, offset: Offset) -> bool {
    let first = decode_chunk(chunk).ok().and_then(|(_, mut batches)| batches.next());
    matches!(first, Some(Ok(batch)) if batch.base_offset < offset)
}

/// The fatal error for a partition whose records differ from the leader's.
pub(super) fn diverged(partition: PartitionId) -> io::Error {
    io::Error::other(format!("partition {partition}: {Diverged}"))
}
