//! Gets a read index from a range's leader, which may be this member or a remote member.

use super::{Forward, RETRY_DELAY};
use crate::peer::Class;
use proto::ReadIndexRequest;
use proto::forward_client::ForwardClient;
use storage::ids::{NodeId, RangeId};
use storage::machine::LogIndex;
use tokio::time::sleep;

impl Forward {
    /// Gets a Raft read index from the range's leader: an index at or above every entry that was committed before this
    /// call. The call waits as long as the range has no leader, so the caller must set a deadline. Returns `None` if
    /// this member can't reach a majority.
    pub(crate) async fn read_index(&self, range: RangeId) -> Option<LogIndex> {
        let routes = &self.inner.parts.leaders;
        let mut changed = routes.changed();
        let leader = || routes.table().range(range).map(|leader| (leader.node, leader.epoch));
        while self.has_majority() {
            let queried_leader = leader();
            let query = async {
                loop {
                    if let Some((node, _)) = queried_leader
                        && let Some(index) = self.read_index_at(node, range).await
                    {
                        return index;
                    }
                    sleep(RETRY_DELAY).await;
                }
            };
            let replaced = async {
                while leader() == queried_leader && self.has_majority() {
                    changed.changed().await.ok()?;
                }
                Some(())
            };
            tokio::select! {
                biased;
                index = query => return Some(index),
                replaced = replaced => replaced?,
            }
        }
        None
    }

    /// Requests a read index from `node`. Returns `None` if the node can't be reached, or if no majority confirms it as
    /// the leader.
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
