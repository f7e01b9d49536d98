//! Waits for records in partitions that other members lead. `LocalReader::subscribe` covers the partitions that this
//! node leads.

use super::{FetchFrom, RemoteFetchPart, RemoteFetchRequest, RemoteReader};
use cluster::catalog::Topic;
use futures::future::{BoxFuture, FutureExt, select_all};
use partition_log::Offset;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::{NodeId, PartitionId};

/// The longest time that one request waits for records at a remote leader.
const REQUEST_WAIT: Duration = Duration::from_secs(30);
/// Delay before the next request to an unreachable leader, unless the leader changes.
const UNREACHABLE_DELAY: Duration = Duration::from_millis(200);

impl RemoteReader {
    /// Waits for new records. Each partition comes with the offset of the next record that the caller wants. Resolves
    /// when one of those records may exist, or after `wait`. Each leader gets one request. Partitions that this node
    /// leads are ignored; if no partition has a remote leader, this never resolves.
    pub(crate) async fn wait_for_records(&self, partitions: Vec<(Arc<Topic>, u32, Offset)>, wait: Duration) {
        let mut leaders: BTreeMap<NodeId, Vec<(PartitionId, FetchFrom)>> = BTreeMap::new();
        for (topic, index, offset) in partitions {
            if let Some(node) = self.ranges.remote_leader(&topic, index) {
                let from = FetchFrom {
                    offset,
                    max_bytes: 1,
                    leader_epoch: -1,
                    last_fetched_epoch: -1,
                };
                let partition = PartitionId { topic: topic.id, index };
                leaders.entry(node).or_default().push((partition, from));
            }
        }
        let wait = wait.min(REQUEST_WAIT);
        let requests = leaders.into_iter();
        let waits: Vec<BoxFuture<'_, ()>> = requests
            .map(|(node, parts)| self.wait_at_leader(node, parts, wait).boxed())
            .collect();
        if waits.is_empty() {
            std::future::pending().await
        } else {
            drop(select_all(waits).await)
        }
    }

    /// Waits for records at a remote leader, or pauses if the leader is unreachable. The caller reads the records
    /// afterwards.
    async fn wait_at_leader(&self, node: NodeId, parts: Vec<(PartitionId, FetchFrom)>, wait: Duration) {
        let requested = RemoteFetchRequest {
            wait,
            min_bytes: 1,
            max_bytes: 1,
            // The leader responds as soon as a batch exists, but need not send the batch: the caller reads it
            // afterwards anyway.
            first_whole: false,
            parts,
        };
        match self.fetch(node, requested).await {
            Ok(mut fetch) => loop {
                match fetch.next().await {
                    Ok(Some(RemoteFetchPart::Pass(responses))) if responses.iter().any(Result::is_err) => break,
                    Ok(Some(RemoteFetchPart::Begins(_) | RemoteFetchPart::Pass(_))) => {}
                    Ok(Some(RemoteFetchPart::More(_)) | None) => return,
                    Err(lost) => {
                        tracing::debug!(%node, %lost, "waiting for records");
                        break;
                    }
                }
            },
            Err(lost) => tracing::debug!(%node, %lost, "waiting for records"),
        }
        tokio::time::sleep(UNREACHABLE_DELAY).await;
    }
}
