//! Asks a member which ranges it could continue.

use super::Forward;
use crate::raft::voting_replicas;
use std::collections::BTreeSet;
use storage::ids::{NodeId, RangeId};

impl Forward {
    /// The ranges that have entries on `node`, and may count that node as a voter. Unlike the catalog, which has the
    /// desired voters, this shows who has the records during a move. `None` if the member does not respond.
    pub async fn voting_replicas(&self, node: NodeId) -> Option<BTreeSet<RangeId>> {
        let parts = &self.inner.parts;
        if node == parts.node {
            return Some(parts.host.voting_replicas().collect());
        }
        voting_replicas(parts.peers.as_ref()?, node).await.ok()
    }
}
