//! Offset queries (ListOffsets, OffsetForLeaderEpoch), answered by the partition's leader.

use super::{AccessError, Broker, PartitionOffsets};
use cluster::catalog::Topic;
use partition_log::Offset;
use std::sync::Arc;

/// What to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetQuery {
    /// Only the partition's own offsets.
    Marks,
    /// The log start, and the epoch of its record.
    Earliest,
    /// The first record at or after a timestamp.
    ByTimestamp(i64),
    /// The record with the largest timestamp.
    MaxTimestamp,
    /// The largest epoch not above this one, and the first offset after it (KIP-320).
    EpochEnd(i32),
    /// The record at this offset or, if it is not stored, the nearest one. Its timestamp is the append time. Nothing is
    /// found if the index has lost that.
    AppendTime(Offset),
    /// The first record appended at this time or later, in milliseconds since the epoch.
    Since(i64),
}

impl OffsetQuery {
    /// Whether it may read from disk and decompress a batch.
    fn is_slow(self) -> bool {
        match self {
            Self::Marks | Self::Earliest | Self::EpochEnd(_) => false,
            Self::ByTimestamp(_) | Self::MaxTimestamp | Self::AppendTime(_) | Self::Since(_) => true,
        }
    }
}

/// The result of an [`OffsetQuery`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetQueryResult {
    /// The partition's own offsets, taken before the search.
    pub marks: PartitionOffsets,
    /// (offset, timestamp or -1, leader epoch), if found.
    pub found: Option<(Offset, i64, i32)>,
}

/// An [`OffsetQuery`] for one partition.
#[derive(Clone, Debug)]
pub struct PartitionQuery {
    /// The partition's topic.
    pub topic: Arc<Topic>,
    /// The partition's number.
    pub index: u32,
    /// What to find.
    pub query: OffsetQuery,
}

impl Broker {
    /// Runs queries on the leaders of their partitions, and returns the results in order. Queries for the same remote
    /// leader share a request. Never waits for an election: a partition without a leader gives
    /// [`AccessError::NotLeader`].
    pub async fn query_offsets(
        self: &Arc<Self>,
        queries: Vec<PartitionQuery>,
    ) -> Vec<Result<OffsetQueryResult, AccessError>> {
        let slow = queries
            .iter()
            .any(|partition| partition.query.is_slow() && self.leads(&partition.topic, partition.index));
        let answers = match slow {
            false => queries
                .iter()
                .map(|partition| self.query_offset_local(partition))
                .collect(),
            true => {
                let (broker, all) = (self.clone(), queries.clone());
                let read = move || {
                    all.iter()
                        .map(|partition| broker.query_offset_local(partition))
                        .collect()
                };
                match cluster::threads::blocking(read).await {
                    Ok(answers) => answers,
                    // The task panicked; the panic hook has logged it.
                    Err(_) => return queries.iter().map(|_| Err(AccessError::NotLeader)).collect(),
                }
            }
        };
        self.query_remote(&queries, answers).await
    }

    /// [`Broker::query_offsets`] for one partition.
    pub async fn query_offset(
        self: &Arc<Self>,
        topic: &Arc<Topic>,
        index: u32,
        query: OffsetQuery,
    ) -> Result<OffsetQueryResult, AccessError> {
        let topic = topic.clone();
        let mut answers = self.query_offsets(vec![PartitionQuery { topic, index, query }]).await;
        answers.pop().unwrap_or(Err(AccessError::NotLeader))
    }

    /// Runs a query on a partition that this node leads.
    pub(super) fn query_offset_local(&self, partition: &PartitionQuery) -> Result<OffsetQueryResult, AccessError> {
        let PartitionQuery { topic, index, query } = partition;
        let marks = self.marks(topic, *index)?;
        let found = match *query {
            OffsetQuery::Marks => None,
            OffsetQuery::Earliest => Some((marks.log_start, -1, self.epoch_of_start(topic, *index)?)),
            OffsetQuery::ByTimestamp(timestamp) => self.offset_by_timestamp(topic, *index, timestamp)?,
            OffsetQuery::MaxTimestamp => self.offset_of_max_timestamp(topic, *index)?,
            OffsetQuery::EpochEnd(epoch) => {
                let end = self.epoch_end(topic, *index, epoch)?;
                end.map(|(epoch, offset)| (offset, -1, epoch))
            }
            OffsetQuery::AppendTime(offset) => {
                let offset = offset.min(marks.high_watermark - 1).max(marks.log_start);
                let append_ms = self.append_ms(topic, *index, offset)?;
                append_ms.map(|append_ms| (offset, append_ms, -1))
            }
            OffsetQuery::Since(append_ms) => {
                let found = self.offset_since(topic, *index, append_ms)?;
                found.map(|offset| (offset, append_ms, -1))
            }
        };
        Ok(OffsetQueryResult { marks, found })
    }
}
