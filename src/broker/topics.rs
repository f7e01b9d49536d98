//! Operations on whole topics and log starts, and allocation of producer ids.

use super::command::{RangeAnswer, RangeCommand};
use super::{AccessError, Broker, DeleteError, OffsetQuery};
use cluster::catalog::{CatalogCommand, CatalogFailure, CatalogReply, Requester, Topic};
use cluster::ids::{PartitionId, RangeId, TopicId};
use cluster::raft::ProposeError;
use partition_log::Offset;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Number of producer ids allocated from the catalog at a time.
const PRODUCER_ID_BLOCK: u32 = 1000;

impl Broker {
    /// Raises the log start to `to` (`None`: the high watermark) and returns the new log start. Above the high
    /// watermark: `ReadError::OutOfRange`.
    pub async fn delete_records(
        self: &Arc<Self>,
        topic: &Arc<Topic>,
        index: u32,
        to: Option<Offset>,
    ) -> Result<Offset, DeleteError> {
        let marks = self.query_offset(topic, index, OffsetQuery::Marks).await?.marks;
        let to = to.unwrap_or(marks.high_watermark);
        if to < 0 || to > marks.high_watermark {
            return Err(marks.out_of_range(to).into());
        }
        let range = topic.partitions.get(index as usize).ok_or(AccessError::NotLeader)?;
        let partition = PartitionId { topic: topic.id, index };
        let log_starts = self.trim(*range, vec![(partition, to)]).await?;
        match log_starts.first() {
            Some(Some(log_start)) => Ok(*log_start),
            _ => Err(DeleteError::Access(AccessError::NotLeader)),
        }
    }

    /// Raises log starts in a range. Returns each partition's log start, `None` for a dropped one.
    pub(super) async fn trim(
        &self,
        range: RangeId,
        trims: Vec<(PartitionId, Offset)>,
    ) -> Result<Vec<Option<Offset>>, ProposeError> {
        let count = trims.len();
        let answer = self.propose(range, &RangeCommand::TrimLogStart(trims)).await?;
        match RangeAnswer::decode(&answer) {
            Ok(RangeAnswer::TrimLogStart(log_starts)) if log_starts.len() == count => Ok(log_starts),
            _ => Err(ProposeError::Unknown("the range's answer cannot be read")),
        }
    }

    /// Issues a unique producer id, from a block that is allocated in the catalog.
    pub async fn producer_id(&self) -> Result<i64, ProposeError> {
        let mut block = self.producer_ids.lock().await;
        if block.is_empty() {
            let command = CatalogCommand::AllocateProducerIds {
                count: PRODUCER_ID_BLOCK,
            };
            let first = match self.catalog.propose(command).await {
                Ok(CatalogReply::ProducerIds(first)) => first,
                Ok(_) => return Err(ProposeError::Unknown("unexpected answer from the catalog")),
                Err(CatalogFailure::Range(error)) => return Err(error),
                Err(CatalogFailure::Refused(why)) => return Err(ProposeError::Fatal(why.to_string())),
            };
            *block = first..first.saturating_add(i64::from(PRODUCER_ID_BLOCK));
        }
        block.next().ok_or(ProposeError::Unknown("no producer ids are left"))
    }

    /// The next producer id to be issued: all issued ids are below it. If the local catalog does not know `wanted` yet,
    /// this waits until it has caught up, for `range_wait` at most.
    pub async fn next_producer_id(&self, wanted: i64) -> i64 {
        let next = || self.catalog.view().next_producer_id();
        if self.forward.reaches_others() {
            let mut changed = self.catalog.changed();
            let caught_up = async { while next() <= wanted && changed.changed().await.is_ok() {} };
            // After a timeout, the local catalog decides.
            let _ = tokio::time::timeout(self.config.range_wait, caught_up).await;
        }
        next()
    }

    /// Drops a topic: first the catalog row, then its data and positions in each range. If a range can't be reached,
    /// its leader removes them later, also after a crash. Answers once no live member knows the topic any more.
    ///
    /// `by`: the drop is refused if this user's rights have changed. `None`: no rights are checked.
    pub async fn drop_topic(&self, topic: Arc<Topic>, by: Option<Requester>) -> Result<(), CatalogFailure> {
        let coordinator_range = self
            .catalog
            .view()
            .namespace_by_id(topic.namespace)
            .map(|n| n.coordinator);
        let command = CatalogCommand::DropTopic { topic: topic.id };
        // Use the final row: the caller's may be outdated and have fewer partitions.
        let (reply, declared) = self.declare_local(command.on_behalf_of(by)).await?;
        let last = match reply {
            CatalogReply::Topic(last) => last,
            _ => topic,
        };
        let ranges: BTreeSet<RangeId> = last.partitions.iter().copied().chain(coordinator_range).collect();
        let drops = ranges.into_iter().map(|range| self.drop_in_range(range, last.id));
        tokio::join!(futures::future::join_all(drops), self.wait_for_members(declared));
        Ok(())
    }

    /// Removes a dropped topic's data and positions from a range.
    pub(super) async fn drop_in_range(&self, range: RangeId, topic: TopicId) {
        if let Err(error) = self.propose(range, &RangeCommand::DropTopic(topic)).await {
            tracing::info!(%range, %topic, %error, "can't remove the dropped topic from a range yet, will retry");
        }
    }
}
