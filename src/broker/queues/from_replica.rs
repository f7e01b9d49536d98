//! Reads the batches of a queue's records from this member's replica, so that the leader needs to send only their
//! offsets.
//!
//! No read barrier is needed. The leader has selected the offsets for this very request, and the replica only supplies
//! the committed records at them.

use super::generated::queue_partition_response::Outcome;
use super::generated::queue_request::Operation;
use super::generated::{QueuePartitionResponse, QueueRequest, ReadRequest};
use super::selection::Selection;
use super::{AcquireLimits, Acquired, FoundRecords, QueueError, QueuePartition, QueueResult, Queues, Records};
use crate::StoredBatch;
use crate::follower_reads::MAX_LAG;
use futures::future::{BoxFuture, join_all};
use partition_log::DiskAccess;
use storage::ids::{NodeId, PartitionId};
use storage::threads;
use tokio::time::{Instant, timeout_at};

impl QueuePartitionResponse {
    pub(super) fn records(&mut self) -> Option<&mut Records> {
        match &mut self.outcome {
            Some(Outcome::Acquire(Acquired { records, .. }) | Outcome::Read(FoundRecords { records, .. })) => {
                Some(records)
            }
            _ => None,
        }
    }

    /// Removes the batches from the response, because the requesting member reads them from its own replica.
    pub(super) fn omit_batches(&mut self) {
        if let Some(records) = self.records() {
            let bytes = (!records.is_empty()).then(|| records.bytes() as u64);
            records.batches.clear();
            self.omitted_bytes = bytes;
        }
    }
}

/// Limits that are just large enough to read all of `records`: their count, and no limit on bytes.
fn limits_for(records: &Records) -> AcquireLimits {
    AcquireLimits {
        records: records.count(),
        bytes: i64::MAX,
        ..AcquireLimits::default()
    }
}

impl Queues {
    /// Sends `request` to `node`, the leader of its partitions. If the request acquires or reads records, completes the
    /// response with batches from this member's own replica.
    pub(super) fn ask_leader(
        &self,
        node: NodeId,
        mut request: QueueRequest,
    ) -> BoxFuture<'_, QueueResult<Vec<QueuePartitionResponse>>> {
        Box::pin(async move {
            if !matches!(request.operation, Some(Operation::Acquire(_) | Operation::Read(_))) {
                return self.ask_member(node, &request).await;
            }
            for target in &request.targets {
                let replica = self.leader.local.followed_partition(target.partition());
                request.has_replica.push(replica.is_some());
            }
            let responses = self.ask_member(node, &request).await?;
            let mut completed = Vec::new();
            for (target, response) in request.targets.iter().zip(responses) {
                completed.push(self.add_batches(node, *target, response));
            }
            Ok(join_all(completed).await)
        })
    }

    async fn add_batches(
        &self,
        node: NodeId,
        target: QueuePartition,
        mut response: QueuePartitionResponse,
    ) -> QueuePartitionResponse {
        let (Some(bytes), Some(records)) = (response.omitted_bytes, response.records()) else {
            return response;
        };
        if let Some(batches) = self.read_replica(target.partition(), records, bytes).await {
            records.batches = batches;
            self.leader.local.count_sent(target.partition(), records.bytes());
            return response;
        }
        match self.read_at_leader(node, target, records).await {
            // The local replica could not supply the records, so use the leader's. Records that were deleted since the
            // first request are missing from the result.
            Some(found) => *records = found,
            // The batches could not be read. Records that the request has acquired stay held by the worker, as if the
            // response were lost.
            None => response.outcome = Some(Outcome::Error(QueueError::Unknown.into())),
        }
        response
    }

    /// Reads the batches of these records from the local replica. `max_bytes` is their size on the leader. Returns
    /// `None` if a record is missing or the batches are larger, which happens if the replica lags, is damaged, or is
    /// compacted differently.
    async fn read_replica(&self, id: PartitionId, records: &Records, max_bytes: u64) -> Option<Vec<StoredBatch>> {
        let local = &self.leader.local;
        let end = records.spans.last()?.end;
        let deadline = Instant::now() + MAX_LAG;
        let mut appends = local.subscribe(&[id]);
        while local.followed_partition(id)?.offsets().log_end.0 < end {
            if timeout_at(deadline, appends.changed()).await.is_err() {
                self.follower_reads.note_lag_of(id);
                return None;
            }
        }
        let log = local.followed_partition(id)?.log?;
        let spans = records.spans.clone();
        let mut limits = limits_for(records);
        limits.bytes = max_bytes.try_into().ok()?;
        let read = threads::blocking(move || {
            let has_ids = false;
            let mut selection = Selection::new(log, limits, has_ids, DiskAccess::Wait);
            spans.into_iter().for_each(|span| selection.take(span));
            selection.finish()
        });
        let found = read.await.ok()?.ok()?.records;
        let is_complete = found.count() == records.count() && found.batches.iter().all(|batch| batch.id_ms.is_some());
        (is_complete && found.bytes() as u64 <= max_bytes).then_some(found.batches)
    }

    async fn read_at_leader(&self, node: NodeId, target: QueuePartition, records: &Records) -> Option<Records> {
        let read = ReadRequest {
            spans: records.spans.clone(),
            limits: limits_for(records),
        };
        let request = QueueRequest {
            targets: vec![target],
            operation: Some(Operation::Read(read)),
            has_replica: Vec::new(),
        };
        let mut response = self.ask_member(node, &request).await.ok()?.pop()?;
        response.records().map(std::mem::take)
    }
}
