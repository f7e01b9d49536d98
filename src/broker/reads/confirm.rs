//! Confirms leadership before a client learns where a partition begins or ends.
//!
//! A leader that is cut off serves reads until it notices. Everything that it returns is committed, but the new leader
//! may have more records. Without the confirmation, two things could go wrong:
//!
//! - A consumer has already read some of those records. The old leader reports the consumer's offset as out of range,
//!   or as beyond the end of its epoch, and the consumer resets its offset.
//! - A client asks for the log end and reads up to it. The old leader's log end is too low, so the client misses
//!   acknowledged records.

use crate::{LocalReader, OffsetQuery};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::{PartitionId, RangeId};
use storage::planted::{self, Bug};
use tokio::time::timeout;

impl LocalReader {
    /// Returns the subset of `partitions` that this node certainly leads. Their logs then have everything that was
    /// committed before this call.
    pub(crate) async fn confirm_leaderships(&self, partitions: &BTreeSet<PartitionId>) -> BTreeSet<PartitionId> {
        let mut by_range: BTreeMap<RangeId, Vec<PartitionId>> = BTreeMap::new();
        for &id in partitions {
            if let Some(range) = self.ranges.current(id) {
                by_range.entry(range).or_default().push(id);
            }
        }
        let barriers = by_range.into_iter().map(|(range, mut partitions)| async move {
            let replica = self.ranges.get(range)?;
            let passed = timeout(replica.range.timing().synced_response(), replica.range.read_barrier()).await;
            // Leave out the partitions that a split has moved to another range during the read barrier. The barrier
            // says nothing about that range's leader.
            partitions.retain(|id| self.ranges.current(*id) == Some(range));
            matches!(passed, Ok(Ok(()))).then_some(partitions)
        });
        join_all(barriers).await.into_iter().flatten().flatten().collect()
    }

    /// The partitions whose queries must be refused, because this node's leadership could not be confirmed.
    pub(crate) async fn unconfirmed(&self, queries: &[(PartitionId, OffsetQuery)]) -> BTreeSet<PartitionId> {
        let needs_barrier = |query| match query {
            OffsetQuery::Unconfirmed | OffsetQuery::UnconfirmedFromId(_) => false,
            OffsetQuery::EpochEnd(_) => true,
            _ => !planted::has(Bug::UnconfirmedOffsets),
        };
        let queries = queries.iter().filter(|(_, query)| needs_barrier(*query));
        let partitions: BTreeSet<_> = queries.map(|(id, _)| *id).collect();
        &partitions - &self.confirm_leaderships(&partitions).await
    }
}
