//! Reads from any partition: each query is tried here first, and then sent to the member that leads its partition.

use crate::{
    AccessError, BatchQuery, BatchRun, LocalReader, OffsetQuery, OffsetQueryResult, PartitionQuery, RemoteReader,
};
use cluster::catalog::Topic;
use partition_log::{Offset, ReadError};
use std::fmt::Display;
use std::sync::Arc;

/// Reads offsets and batches, whichever member leads their partitions. Cheap to clone.
#[derive(Clone)]
pub struct Queries {
    pub(crate) local: Arc<LocalReader>,
    pub(crate) remote: RemoteReader,
}

impl Queries {
    /// Runs queries on the leaders of their partitions, and returns the results in order. Queries for the same remote
    /// leader share a request. Never waits for an election: a partition without a leader gives
    /// [`AccessError::NotLeader`].
    pub async fn query_offsets(&self, queries: Vec<PartitionQuery>) -> Vec<Result<OffsetQueryResult, AccessError>> {
        let slow = queries
            .iter()
            .any(|partition| partition.query.is_slow() && self.local.leads(&partition.topic, partition.index));
        let by_id: Vec<_> = queries
            .iter()
            .map(|partition| (partition.id(), partition.query))
            .collect();
        let unconfirmed = self.local.unconfirmed(&by_id).await;
        let answers = if slow {
            let (local, all) = (self.local.clone(), queries.clone());
            let read = move || {
                all.iter()
                    .map(|partition| local.query_offset(partition, &unconfirmed))
                    .collect()
            };
            match storage::threads::blocking(read).await {
                Ok(answers) => answers,
                Err(error) => return all_failed(queries.len(), &error),
            }
        } else {
            queries
                .iter()
                .map(|partition| self.local.query_offset(partition, &unconfirmed))
                .collect()
        };
        self.remote.query_offsets(&queries, answers).await
    }

    /// [`Self::query_offsets`] for one partition.
    pub async fn query_offset(
        &self,
        topic: &Arc<Topic>,
        index: u32,
        query: OffsetQuery,
    ) -> Result<OffsetQueryResult, AccessError> {
        let mut answers = self.query_offsets(vec![PartitionQuery::new(topic, index, query)]).await;
        answers.pop().unwrap_or(Err(AccessError::NotLeader))
    }

    /// Runs reads on the leaders of their partitions, with one request to each of them. Returns the results in order.
    /// Once a leader has read more bytes than all its reads ask for, the rest of them returns no batches, though there
    /// are some.
    pub async fn read_batch_runs(&self, queries: Vec<BatchQuery>) -> Vec<Result<BatchRun, AccessError>> {
        let (local, all) = (self.local.clone(), queries.iter().cloned().map(Ok).collect());
        let answers = storage::threads::blocking(move || local.read_batch_runs(all)).await;
        let answers = answers.unwrap_or_else(|error| all_failed(queries.len(), &error));
        self.remote.read_batch_runs(&queries, answers).await
    }

    /// [`Self::read_batch_runs`] for the batches of one partition from `offset` on.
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

/// The answers to reads whose thread has panicked.
fn all_failed<T>(count: usize, error: &impl Display) -> Vec<Result<T, AccessError>> {
    let failed = || ReadError::Storage {
        file: "the partition's log".to_owned(),
        position: 0,
        why: error.to_string(),
    };
    (0..count).map(|_| Err(failed().into())).collect()
}
