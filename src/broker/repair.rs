//! Repairs the damaged segments of this member from the other copies, and serves batches for their repairs.

use super::Broker;
use super::ranges::LocalRange;
use super::snapshot::CHUNK_BYTES;
use bytes::Bytes;
use cluster::ids::{NodeId, PartitionId, TopicId};
use cluster::peer::proto::{ChunkQuery, peer_answer::Part, peer_request::Request};
use cluster::planted::{self, Bug};
use cluster::threads;
use partition_log::{Logs, Offset, PartitionLog, Repair, RepairStart};
use std::collections::{BTreeSet, HashMap};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Pause before a repair that failed is tried again.
const BACKOFF: Duration = Duration::from_secs(15);

/// How long another member may take to send a chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// The repairs of this member.
#[derive(Default)]
pub(super) struct Repairs {
    /// When the repair at an offset failed.
    failed: HashMap<(PartitionId, Offset), Instant>,
}

impl Repairs {
    /// Tries to repair each segment that is known to be damaged. Must not overlap with a compaction.
    pub async fn run(&mut self, broker: &Broker) {
        self.failed.retain(|_, at| at.elapsed() < BACKOFF);
        for (log, offset) in broker.logs.damaged() {
            let partition = log.id();
            if self.failed.contains_key(&(partition, offset)) {
                continue;
            }
            match repair(broker, log, offset).await {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    tracing::warn!(%partition, offset, %error, "can't repair a damaged segment yet");
                    self.failed.insert((partition, offset), Instant::now());
                }
            }
        }
    }
}

/// Repairs the segment with `offset`, or prepares that for the next run. The last copy is never changed.
async fn repair(broker: &Broker, log: Arc<PartitionLog>, offset: Offset) -> io::Result<()> {
    let (partition, examined) = (log.id(), log.clone());
    if !threads::blocking(move || examined.is_still_damaged(offset)).await? {
        return Ok(());
    }
    let Some((held, sources)) = sources(broker, partition) else {
        return Ok(());
    };
    let pace = broker.rewrite_pace(&held);
    let begin = async |offset| {
        let log = log.clone();
        let RepairStart::Begun(repair) = threads::blocking(move || log.begin_repair(offset)).await?? else {
            held.range.request_checkpoint().await;
            return Ok(None);
        };
        io::Result::Ok(Some(repair))
    };
    // Returns `false`, and changes nothing, if the other copy's batches must not join this copy's earlier ones.
    let complete = async |mut repair: Box<Repair>, keeps_own: bool| loop {
        let copying = pace.clone();
        let (copied, lacking) = step(repair, move |repair| repair.copy_sound(&copying)).await?;
        if lacking.is_empty() {
            threads::blocking(move || copied.commit()).await??;
            return io::Result::Ok(true);
        }
        let query = ChunkQuery {
            topic: partition.topic.0,
            index: partition.index,
            from: lacking.start,
            to: lacking.end,
        };
        let (chunk, pace) = (fetch(broker, &sources, query).await?, pace.clone());
        broker.metrics.repair_fetched_bytes.inc_by(chunk.len() as u64);
        let add = move |repair: &mut Repair| {
            pace(chunk.len())?;
            if keeps_own && repair.is_overtaken_by(chunk.clone())? {
                return Ok(false);
            }
            repair.add_chunk(chunk).map(|()| true)
        };
        match step(copied, add).await? {
            (added, true) => repair = added,
            (_, false) => return Ok(false),
        }
    };
    let Some(mut repair) = begin(offset).await? else {
        return Ok(());
    };
    if planted::has(Bug::RepairsWithoutCopy) {
        (repair, _) = step(repair, Repair::skip_damaged).await?;
    }
    if !complete(repair, true).await? {
        // Oldest first, so that the damage is still there if this is interrupted.
        let mut from = log.log_start();
        while from <= offset {
            let Some(mut repair) = begin(from).await? else {
                return Ok(());
            };
            from = repair.distrust_own();
            complete(repair, false).await?;
        }
    }
    tracing::info!(%partition, offset, "repaired a damaged segment from another copy");
    broker.metrics.repaired_segments.inc();
    Ok(())
}

/// The range of a partition, and its other members. `None` if there are none.
fn sources(broker: &Broker, partition: PartitionId) -> Option<(Arc<LocalRange>, BTreeSet<NodeId>)> {
    let (_, held) = broker.holder_of(partition)?;
    let others = broker.replicas(held.range.id(), &held);
    (!others.is_empty()).then_some((held, others))
}

/// Runs a step of a repair on a blocking thread.
async fn step<T: Send + 'static>(
    mut repair: Box<Repair>,
    step: impl FnOnce(&mut Repair) -> io::Result<T> + Send + 'static,
) -> io::Result<(Box<Repair>, T)> {
    threads::blocking(move || step(&mut repair).map(|result| (repair, result))).await?
}

/// The answer of the first member that has the batches. Members that can't open their folders are asked last.
async fn fetch(broker: &Broker, sources: &BTreeSet<NodeId>, query: ChunkQuery) -> io::Result<Bytes> {
    let (mut refusals, mut absent) = (Vec::new(), Vec::new());
    for node in sources {
        match broker
            .forward
            .request(*node, Request::Chunk(query), CHUNK_TIMEOUT)
            .await
        {
            Ok(Part::Chunk(chunk)) if chunk.is_empty() => refusals.push(format!("node {node} can't read it either")),
            Ok(Part::Chunk(chunk)) => return Ok(chunk),
            Ok(_) => refusals.push(format!("node {node}: an unexpected answer")),
            Err(error) => {
                refusals.push(format!("node {node}: {error}"));
                absent.push(*node);
            }
        }
    }
    let store = broker.catalog.view().store().unwrap_or_default();
    for node in absent {
        match broker.forward.salvage(store, node, query, CHUNK_TIMEOUT).await {
            Ok(chunk) => return Ok(chunk),
            Err(error) => tracing::debug!(%node, %error, "can't read from a damaged folder"),
        }
    }
    Err(io::Error::other(format!(
        "no other copy has offset {}: {}",
        query.from,
        refusals.join("; ")
    )))
}

/// Answers another member's [`ChunkQuery`]. Blocks.
///
/// # Errors
/// These logs don't have the batches, or can't read them.
pub fn read_chunk(logs: &Logs, query: ChunkQuery) -> io::Result<Bytes> {
    let (topic, index) = (TopicId(query.topic), query.index);
    let log = logs.get(PartitionId { topic, index });
    let log = log.ok_or_else(|| io::Error::other("the partition is not stored there"))?;
    log.read_chunk(query.from, query.to, CHUNK_BYTES)
}
