//! Fetches that a follower serves from its replica. [`FollowerReads`](crate::FollowerReads) says when their results may
//! be sent.
//!
//! A replica has only committed records, so whatever it returns is correct. But it may be behind, so it never decides
//! that an offset is out of range or that an epoch diverges: either would reset the consumer. The leader serves such
//! fetches.

use crate::reads::fetch::check_epochs;
use crate::reads::local::ServedPartition;
use crate::{AccessError, DiskAccess, FetchFrom, Fetched, LocalReader, ReadLimit};
use storage::ids::PartitionId;

impl LocalReader {
    /// This node's replica of a partition that another member leads. `None` if the replica lags or is damaged, or if
    /// the partition is moving to another range.
    pub(crate) fn followed_partition(&self, id: PartitionId) -> Option<ServedPartition> {
        let replica = self.ranges.followed(id)?;
        (!self.logs.is_damaged(id)).then(|| self.served(id, replica.leadership().term))
    }

    fn followed(&self, id: PartitionId, from: &FetchFrom) -> Option<ServedPartition> {
        let partition = self.followed_partition(id)?;
        let offsets = partition.offsets();
        let has_offset = (offsets.log_start..=offsets.log_end).contains(&from.offset);
        (has_offset && matches!(check_epochs(&partition, from), Ok(None))).then_some(partition)
    }

    /// Whether this node follows the partition's leader, and can serve this fetch instead of the leader.
    pub fn follows(&self, id: PartitionId, from: &FetchFrom) -> bool {
        self.followed(id, from).is_some()
    }

    /// Whether this node follows the partition's leader, but its replica ends before the offset of this fetch.
    pub fn is_replica_behind(&self, id: PartitionId, from: &FetchFrom) -> bool {
        self.followed_partition(id)
            .is_some_and(|partition| partition.offsets().log_end < from.offset)
    }

    /// Like [`Self::fetch`], from a follower's replica.
    ///
    /// # Errors
    /// Only [`AccessError::NotLeader`]: the leader must serve the fetch.
    pub fn fetch_followed(
        &self,
        id: PartitionId,
        from: &FetchFrom,
        limit: ReadLimit,
        disk: DiskAccess,
    ) -> Result<Option<Fetched>, AccessError> {
        let partition = self.followed(id, from).ok_or(AccessError::NotLeader)?;
        self.fetch_records(&partition, from, limit, disk)
            .or(Err(AccessError::NotLeader))
    }
}
