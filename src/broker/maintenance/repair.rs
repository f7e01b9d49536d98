//! Repairs the damaged segments of this member from other replicas, and serves batches for the repairs of other
//! members.
//!
//! A read or the scrubber notes the damage. A repair then builds a new segment from this member's intact batches, and
//! from batches that it fetches from another replica.
//!
//! Repairs and compaction both replace segments, so they take turns: `Compactor::run` calls [`Repairer::run`] before
//! each of its rounds.

use crate::chunk_sources::{SourceSearch, chunk_query};
use crate::maintenance::throttle::Throttle;
use crate::ranges::{LocalRange, Ranges};
use bytes::Bytes;
use cluster::catalog::Catalog;
use cluster::failures::{Failures, Work};
use cluster::forward::Forward;
use metrics::BrokerMetrics;
use partition_log::{Logs, Offset, PartitionLog, Repair, RepairStart, RewriteError, RewriteResult};
use proto::{ChunkQuery, peer_request::Request, peer_response::Part};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::{NodeId, PartitionId};
use storage::planted::{self, Bug};
use storage::threads;

/// Approximately how many bytes of batches a repair gets at once.
const CHUNK_BYTES: usize = 2 << 20;

/// Pause before a repair that failed is tried again.
const BACKOFF: Duration = Duration::from_secs(15);

/// Repairs the replicas on this member.
pub(crate) struct Repairer {
    pub catalog: Catalog,
    pub ranges: Arc<Ranges>,
    pub logs: Arc<Logs>,
    pub forward: Forward,
    pub metrics: Arc<BrokerMetrics>,
    pub throttle: Throttle,
    pub failures: Failures,
}

/// How an attempt to replace a segment has ended.
#[derive(PartialEq, Eq)]
enum Attempt {
    Replaced,
    /// No checkpoint covers the segment yet, so it can't be replaced. A checkpoint was requested, and the repair is
    /// retried later.
    NeedsCheckpoint,
    /// The segment was not replaced, because the replica that supplies the batches is compacted further than this one.
    /// That replica may have removed tombstones for keys that this replica's older segments still have. So those
    /// segments must be replaced too.
    Overtaken,
}

impl Repairer {
    /// Tries to repair each segment that is known to be damaged. Must not overlap with a compaction.
    pub async fn run(&self) {
        let damaged = self.logs.damaged();
        let wanted = BTreeSet::from_iter(damaged.iter().map(|(log, offset)| Work::Repair(log.id(), offset.0)));
        self.failures
            .retain(|work| !matches!(work, Work::Repair(..)) || wanted.contains(&work));
        for (log, offset) in damaged {
            let partition = log.id();
            let work = Work::Repair(partition, offset.0);
            if self.failures.is_paused(work) {
                continue;
            }
            match self.repair(log, offset).await {
                Ok(()) => self.failures.clear(work),
                Err(RewriteError::Interrupted) => {}
                Err(error) => {
                    tracing::warn!(%partition, %offset, %error, "can't repair a damaged segment yet");
                    self.failures.note(work, &error.to_string(), BACKOFF);
                }
            }
        }
    }

    /// Repairs the segment that contains `offset`. If no checkpoint covers the segment yet, only requests one, and a
    /// later call does the repair. Does nothing if there is no other member to copy from.
    async fn repair(&self, log: Arc<PartitionLog>, offset: Offset) -> RewriteResult<()> {
        let partition = log.id();
        let examined = log.clone();
        if !threads::blocking(move || examined.is_still_damaged(offset)).await? {
            return Ok(());
        }
        let holder = self.ranges.topic_and_replica(partition);
        let Some((_, replica)) = holder.filter(|(_, replica)| !self.sources(replica).is_empty()) else {
            return Ok(());
        };
        let mut attempt = match begin(&log, &replica, offset).await? {
            Some(repair) => self.complete(repair, partition, &replica).await?,
            None => Attempt::NeedsCheckpoint,
        };
        if attempt == Attempt::Overtaken {
            attempt = self.replace_up_to(&log, &replica, offset).await?;
        }
        if attempt == Attempt::Replaced {
            tracing::info!(%partition, %offset, "repaired a damaged segment from another replica");
            self.metrics.repaired_segments.inc();
        }
        Ok(())
    }

    /// Replaces the damaged segment, which contains `offset`, and all older segments with batches from other replicas.
    /// Works from oldest to newest. After an interruption, the damaged segment is therefore still there, and triggers
    /// the repair again.
    async fn replace_up_to(
        &self,
        log: &Arc<PartitionLog>,
        replica: &LocalRange,
        offset: Offset,
    ) -> RewriteResult<Attempt> {
        let mut from = log.log_start();
        while from <= offset {
            let Some(mut repair) = begin(log, replica, from).await? else {
                return Ok(Attempt::NeedsCheckpoint);
            };
            from = repair.distrust_own();
            self.complete(repair, log.id(), replica).await?;
        }
        Ok(Attempt::Replaced)
    }

    /// Fills the new segment with this replica's intact batches and with batches from other replicas, and then replaces
    /// the old segment.
    async fn complete(
        &self,
        mut repair: Box<Repair>,
        partition: PartitionId,
        replica: &LocalRange,
    ) -> RewriteResult<Attempt> {
        loop {
            let throttle = self.throttle.steady(replica);
            let (copied, lacking) = step(repair, move |repair| repair.copy_intact(&throttle)).await?;
            if lacking.is_empty() {
                threads::blocking(move || copied.commit()).await??;
                return Ok(Attempt::Replaced);
            }
            let query = chunk_query(partition, lacking);
            let chunk = self.fetch(replica, query).await?;
            let throttle = self.throttle.steady(replica);
            self.metrics.repair_fetched_bytes.inc_by(chunk.len() as u64);
            let add = move |repair: &mut Repair| {
                throttle(chunk.len())?;
                if repair.is_overtaken_by(chunk.clone())? {
                    return Ok(Some(Attempt::Overtaken));
                }
                repair.add_chunk(chunk).map(|()| None)
            };
            match step(copied, add).await? {
                (_, Some(attempt)) => return Ok(attempt),
                (added, None) => repair = added,
            }
        }
    }

    /// The members to ask for intact batches: first the range's own members, then all others, which may still have a
    /// replica from before a reassignment. Copying from such an old replica can't bring back a deleted key, because
    /// compaction keeps tombstones for as long as that replica exists.
    fn sources(&self, replica: &LocalRange) -> Vec<NodeId> {
        let replicas = self.ranges.other_replicas(replica);
        let others = &self.ranges.other_members() - &replicas;
        replicas.into_iter().chain(others).collect()
    }

    /// Fetches the requested batches from the first member that has them. The last resort is a member that can't start:
    /// it is asked to salvage the batches from its damaged data directory.
    async fn fetch(&self, replica: &LocalRange, query: ChunkQuery) -> io::Result<Bytes> {
        let limit = self.forward.timing().bulk_response();
        let mut refusals = Vec::new();
        let mut absent = Vec::new();
        let sources = self.sources(replica);
        let mut search = SourceSearch::default();
        while let Some(node) = search.next_source(&sources) {
            let response = self.forward.request(node, Request::Chunk(query), limit).await;
            let chunk = match &response {
                Ok(Part::Chunk(chunk)) => Some(chunk.clone()),
                _ => None,
            };
            if let Some(chunk) = search.accept(node, chunk) {
                return Ok(chunk);
            }
            match response {
                Ok(_) => refusals.push(format!("node {node} can't read it either")),
                Err(error) => {
                    refusals.push(format!("node {node}: {error}"));
                    absent.push(node);
                }
            }
        }
        let store = self.catalog.view().incarnation().unwrap_or_default();
        for node in absent {
            match self.forward.salvage(store, node, query, limit).await {
                Ok(chunk) => return Ok(chunk),
                Err(error) => tracing::debug!(%node, %error, "can't read from a damaged data directory"),
            }
        }
        Err(io::Error::other(format!(
            "no other replica has offset {}: {}",
            query.from,
            refusals.join("; ")
        )))
    }
}

/// Begins the repair of the segment that contains `offset`. If no checkpoint covers the segment yet, requests one and
/// returns `None`.
async fn begin(log: &Arc<PartitionLog>, replica: &LocalRange, offset: Offset) -> RewriteResult<Option<Box<Repair>>> {
    let log = log.clone();
    let RepairStart::Begun(repair) = threads::blocking(move || log.begin_repair(offset)).await?? else {
        replica.range.request_checkpoint().await;
        return Ok(None);
    };
    if planted::has(Bug::RepairsWithoutReplica) {
        return Ok(Some(step(repair, Repair::skip_damaged).await?.0));
    }
    Ok(Some(repair))
}

/// Runs a step of a repair on a blocking thread.
async fn step<T: Send + 'static>(
    mut repair: Box<Repair>,
    step: impl FnOnce(&mut Repair) -> RewriteResult<T> + Send + 'static,
) -> RewriteResult<(Box<Repair>, T)> {
    threads::blocking(move || step(&mut repair).map(|result| (repair, result))).await?
}

/// Reads the batches that another member has requested with `query`. Blocks on the disk.
///
/// # Errors
/// `logs` does not have the batches, or can't read them.
pub fn read_chunk(logs: &Logs, query: ChunkQuery) -> io::Result<Bytes> {
    let log = logs.get(PartitionId::new(query.topic, query.index));
    let log = log.ok_or_else(|| io::Error::other("the partition is not stored there"))?;
    // If this replica is behind, serve the part of the requested offsets that it has.
    let to = Offset(query.to)
        .min(log.log_end())
        .max(Offset(query.from.saturating_add(1)));
    log.read_chunk(Offset(query.from), to, CHUNK_BYTES)
}
