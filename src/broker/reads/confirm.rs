//! Confirms a lead before a client is told that it has read too far.
//!
//! A leader that is cut off serves reads until it notices. All that it returns is committed, but its successor may have
//! more. If it called that offset out of range, or ended an epoch before it, the consumer would be reset.

use crate::{LocalReader, OffsetQuery};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use storage::ids::{PartitionId, RangeId};
use tokio::time::timeout;

/// A lead that no majority confirms within this time counts as lost. The client then asks again.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

impl LocalReader {
    /// Those of the partitions that this node surely leads. Their logs now have all that was committed before this call.
    pub(crate) async fn confirm_leads(&self, partitions: &BTreeSet<PartitionId>) -> BTreeSet<PartitionId> {
        let mut by_range: BTreeMap<RangeId, Vec<PartitionId>> = BTreeMap::new();
        for &id in partitions {
            if let Some(range) = self.ranges.current(id) {
                by_range.entry(range).or_default().push(id);
            }
        }
        let barriers = by_range.into_iter().map(|(range, partitions)| async move {
            let held = self.ranges.get(range)?;
            let passed = timeout(CONFIRM_TIMEOUT, held.range.read_barrier()).await;
            matches!(passed, Ok(Ok(()))).then_some(partitions)
        });
        join_all(barriers).await.into_iter().flatten().flatten().collect()
    }

    /// The partitions that must refuse their queries: these ask for the end of an epoch, and the lead is in doubt.
    pub(crate) async fn unconfirmed(&self, queries: &[(PartitionId, OffsetQuery)]) -> BTreeSet<PartitionId> {
        let epoch_ends = queries
            .iter()
            .filter(|(_, query)| matches!(query, OffsetQuery::EpochEnd(_)));
        let partitions: BTreeSet<_> = epoch_ends.map(|(id, _)| *id).collect();
        &partitions - &self.confirm_leads(&partitions).await
    }
}
