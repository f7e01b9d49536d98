//! Confirms a leadership before a client is told where a partition begins or ends.
//!
//! A leader that is cut off serves reads until it notices. All that it returns is committed, but its successor may have
//! more. If it called that offset out of range, or ended an epoch before it, the consumer would be reset. If it
//! named its own end, a client that reads up to there would miss acknowledged records.

use crate::{LocalReader, OffsetQuery};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::{PartitionId, RangeId};
use storage::planted::{self, Bug};
use tokio::time::timeout;

impl LocalReader {
    /// Those of the partitions that this node surely leads. Their logs now have all that was committed before this
    /// call.
    pub(crate) async fn confirm_leaderships(&self, partitions: &BTreeSet<PartitionId>) -> BTreeSet<PartitionId> {
        let mut by_range: BTreeMap<RangeId, Vec<PartitionId>> = BTreeMap::new();
        for &id in partitions {
            if let Some(range) = self.ranges.current(id) {
                by_range.entry(range).or_default().push(id);
            }
        }
        let barriers = by_range.into_iter().map(|(range, mut partitions)| async move {
            let replica = self.ranges.get(range)?;
            let passed = timeout(self.ranges.wait, replica.range.read_barrier()).await;
            // A split may have moved a partition meanwhile.
            partitions.retain(|id| self.ranges.current(*id) == Some(range));
            matches!(passed, Ok(Ok(()))).then_some(partitions)
        });
        join_all(barriers).await.into_iter().flatten().flatten().collect()
    }

    /// The partitions that must refuse their queries, because the leadership is in doubt.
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
