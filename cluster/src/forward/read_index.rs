//! Gets a read index from a range's leader, on this member or on another one.

use super::{Forward, RETRY_DELAY};
use crate::peer::Class;
use crate::peer::proto::ReadIndexRequest;
use crate::peer::proto::forward_client::ForwardClient;
use storage::ids::{NodeId, RangeId};
use storage::machine::LogIndex;
use tokio::time::sleep;

impl Forward {
    /// An index that covers all entries that were committed before this call. It waits for elections, so the caller
    /// must set a deadline. `None`: this member has no majority.
    pub(crate) async fn read_index(&self, range: RangeId) -> Option<LogIndex> {
        let routes = &self.inner.parts.leaders;
        let mut changed = routes.changed();
        let leader = || routes.table().range(range).map(|leader| (leader.node, leader.epoch));
        while self.has_majority() {
            let asked = leader();
            let responded = async {
                loop {
                    if let Some((node, _)) = asked
                        && let Some(index) = self.read_index_at(node, range).await
                    {
                        return index;
                    }
                    sleep(RETRY_DELAY).await;
                }
            };
            let replaced = async {
                while leader() == asked && self.has_majority() {
                    changed.changed().await.ok()?;
                }
                Some(())
            };
            tokio::select! {
                biased;
                index = responded => return Some(index),
                replaced = replaced => replaced?,
            }
        }
        None
    }

    /// `None`: the node can't be reached, or no majority confirms it as the leader.
    pub(super) async fn read_index_at(&self, node: NodeId, range: RangeId) -> Option<LogIndex> {
        let parts = &self.inner.parts;
        if node == parts.node {
            return parts.host.range(range)?.read_index().await.ok();
        }
        let mut client = ForwardClient::new(parts.peers.as_ref()?.channel(node, Class::Urgent).ok()?);
        let reply = client.read_index(ReadIndexRequest { range: range.0 }).await.ok()?;
        Some(LogIndex(reply.into_inner().index))
    }
}
