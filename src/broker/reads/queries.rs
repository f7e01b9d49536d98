//! Reads from any partition. Each query is tried on this node first, and otherwise sent to the partition's leader.

use crate::entry_ids::{EntryId, first_from};
use crate::work::{self, LOOKUP_BYTES};
use crate::{
    AccessError, BatchQuery, BatchRun, FollowerReads, LocalReader, OffsetMatch, OffsetQuery, OffsetQueryResult,
    PartitionQuery, RemoteReader,
};
use cluster::catalog::Topic;
use futures::future::BoxFuture;
use partition_log::{DiskAccess, Offset, ReadError};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;
use storage::ids::{PartitionId, RangeId};

/// The largest read of batches that is tried without a blocking thread.
pub(crate) const MAX_INLINE_BYTES: usize = 64 << 10;

/// Reads offsets and batches, whichever member leads their partitions. Cheap to clone.
#[derive(Clone)]
pub struct Queries {
    pub(crate) local: Arc<LocalReader>,
    pub(crate) follower_reads: Arc<FollowerReads>,
    pub(crate) remote: RemoteReader,
}

impl Queries {
    /// Runs queries on the leaders of their partitions, and returns the results in order. Queries for the same remote
    /// leader share a request. Never waits for an election: a partition without a leader gives
    /// [`AccessError::NotLeader`].
    pub fn query_offsets(
        &self,
        queries: Vec<PartitionQuery>,
    ) -> BoxFuture<'_, Vec<Result<OffsetQueryResult, AccessError>>> {
        Box::pin(async move {
            work::count(|work| work.loaded += queries.len() * LOOKUP_BYTES);
            let by_id: Vec<_> = queries.iter().map(|at| (at.id(), at.query)).collect();
            let unconfirmed = self.local.unconfirmed(&by_id).await;
            let at_once = |at| self.local.query_offset_at_once(at, &unconfirmed);
            let results = if let Some(results) = queries.iter().map(at_once).collect() {
                results
            } else {
                let local = self.local.clone();
                let all = queries.clone();
                let read = move || all.iter().map(|at| local.query_offset(at, &unconfirmed)).collect();
                match storage::threads::blocking(read).await {
                    Ok(results) => results,
                    Err(error) => return all_failed(queries.len(), &error),
                }
            };
            self.remote.query_offsets(&queries, results).await
        })
    }

    /// [`Self::query_offsets`] for one partition.
    pub async fn query_offset(
        &self,
        topic: &Arc<Topic>,
        index: u32,
        query: OffsetQuery,
    ) -> Result<OffsetQueryResult, AccessError> {
        if let OffsetQuery::UnconfirmedFromId(id) = query
            && let Some(found) = self.find_in_replica(PartitionId { topic: topic.id, index }, id).await
        {
            return Ok(found);
        }
        let mut results = self.query_offsets(vec![PartitionQuery::new(topic, index, query)]).await;
        results.pop().unwrap_or(Err(AccessError::NotLeader))
    }

    /// Searches this node's follower replica for the first offset whose Redis id is at least `id`. `None` if this node
    /// does not follow the partition, or the replica has no such record.
    async fn find_in_replica(&self, partition: PartitionId, id: EntryId) -> Option<OffsetQueryResult> {
        let replica = self.local.followed_partition(partition)?;
        let offsets = replica.offsets();
        let log = replica.log?;
        let offset = storage::threads::blocking(move || first_from(&log, id))
            .await
            .ok()?
            .ok()?;
        let found = Some(OffsetMatch::at(offset));
        let is_served = self.local.followed_partition(partition).is_some();
        (is_served && offset < offsets.log_end).then_some(OffsetQueryResult { offsets, found })
    }

    /// Runs each query on this node's replica if possible, and otherwise sends it to the partition's leader. Each
    /// leader gets one request. The results are in the order of `queries`.
    ///
    /// The queries that one member serves share a budget: the sum of their `max_bytes`. A batch that exceeds its
    /// query's limit takes budget from later queries. Once the budget is used up, the remaining queries return no
    /// batches, even if batches exist.
    pub fn read_batch_runs(&self, queries: Vec<BatchQuery>) -> BoxFuture<'_, Vec<Result<BatchRun, AccessError>>> {
        Box::pin(async move {
            let results = self.read_current(&queries).await;
            self.local.count_runs(queries.iter().map(BatchQuery::id), &results);
            let results = self.remote.read_batch_runs(&queries, results).await;
            work::count(|work| work.loaded += results.iter().flatten().map(BatchRun::bytes).sum::<usize>());
            results
        })
    }

    /// Reads the partitions that this node leads, and those for which its follower replica is sufficiently up to date.
    async fn read_current(&self, queries: &[BatchQuery]) -> Vec<Result<BatchRun, AccessError>> {
        let followed: BTreeSet<RangeId> = queries
            .iter()
            .filter_map(|query| Some(self.local.ranges.followed(query.id())?.range.id()))
            .collect();
        if followed.iter().all(|range| self.follower_reads.has_lease(*range)) {
            let results = self.read_here(queries, followed.clone()).await;
            if followed.is_empty() || self.use_leases(queries, &results) {
                return results;
            }
        }
        let current = Box::pin(self.follower_reads.catch_up(&followed)).await;
        let results = self.read_here(queries, current).await;
        // Request read leases, so that the next reads of a backlog need no round trip to the leader.
        self.use_leases(queries, &results);
        results
    }

    /// Returns whether every result that was read from a follower replica is covered by a read lease. Also requests the
    /// read leases that are missing or need renewal.
    fn use_leases(&self, queries: &[BatchQuery], results: &[Result<BatchRun, AccessError>]) -> bool {
        let mut is_covered = true;
        for (query, result) in queries.iter().zip(results) {
            let Ok(run) = result else { continue };
            let led = self.local.offsets(&query.topic, query.index);
            if !led.is_ok_and(|led| led.leader_epoch == run.offsets.leader_epoch) {
                is_covered &= self.follower_reads.covers(query.id(), &run.offsets, run.end(query));
            }
        }
        is_covered
    }

    async fn read_here(
        &self,
        queries: &[BatchQuery],
        followed_ranges: BTreeSet<RangeId>,
    ) -> Vec<Result<BatchRun, AccessError>> {
        // A small read from memory takes less time than a change of threads.
        if let [query] = queries
            && !query.backwards
            && query.max_bytes <= MAX_INLINE_BYTES
        {
            let results = self
                .local
                .read_batch_runs(vec![Ok(query.clone())], &followed_ranges, DiskAccess::Avoid);
            if results.iter().all(Result::is_ok) {
                tokio::task::consume_budget().await;
                return results;
            }
        }
        let local = self.local.clone();
        let all = queries.iter().cloned().map(Ok).collect();
        let read = move || local.read_batch_runs(all, &followed_ranges, DiskAccess::Wait);
        let results = storage::threads::blocking(read).await;
        results.unwrap_or_else(|error| all_failed(queries.len(), &error))
    }

    /// Reads the batches of one partition from `offset` on. This is [`Self::read_batch_runs`] with a single query.
    pub async fn read_batches(
        &self,
        topic: &Arc<Topic>,
        index: u32,
        offset: Offset,
        max_bytes: usize,
    ) -> Result<BatchRun, AccessError> {
        let query = BatchQuery {
            topic: topic.clone(),
            index,
            offset,
            max_bytes,
            backwards: false,
        };
        let run = self.read_batch_runs(vec![query]).await.pop();
        run.unwrap_or(Err(AccessError::NotLeader))
    }
}

/// Returns `count` errors, for reads whose thread has panicked.
fn all_failed<T>(count: usize, error: &impl Display) -> Vec<Result<T, AccessError>> {
    let failed = || ReadError::Storage {
        file: "the partition's log".to_owned(),
        position: 0,
        why: error.to_string(),
    };
    (0..count).map(|_| Err(failed().into())).collect()
}
