//! Forwards an operator's request for a leader transfer.

use super::{Forward, ForwardError};
use crate::peer::{Class, PeerError};
use proto::forward_client::ForwardClient;
use proto::{HandOverRequest, node_bytes};
use storage::ids::{NodeId, RangeId};
use storage::tasks;
use tokio::time::timeout;

impl Forward {
    /// Transfers the leadership of a range to the voter `to`.
    ///
    /// # Errors
    /// The range has no leader, or the transfer failed or took too long.
    pub async fn hand_over(&self, range: RangeId, to: NodeId) -> Result<(), ForwardError> {
        let parts = &self.inner.parts;
        let leader = parts.leaders.table().range(range);
        let leader = leader.ok_or_else(|| ForwardError::NotSent("the range has no leader".into()))?;
        let transfer = async {
            if leader.node == parts.node {
                return self.hand_over_local(range, to).await.map_err(ForwardError::Unknown);
            }
            let mut client = ForwardClient::new(self.peers()?.channel(leader.node, Class::Forward)?);
            let request = HandOverRequest {
                range: range.0,
                to: node_bytes(to),
            };
            client.hand_over(request).await.map_err(PeerError::from)?;
            Ok(())
        };
        timeout(self.timing().failover(), transfer)
            .await
            .map_err(|_| ForwardError::late())?
    }

    /// Transfers the leadership of a range that this node leads. The error is a message for operators.
    pub(super) async fn hand_over_local(&self, range: RangeId, to: NodeId) -> Result<(), String> {
        let host = self.inner.parts.host.clone();
        // The transfer runs in its own task, so that it completes even if the caller is dropped. It must not stop
        // halfway: after a failed transfer, the leader accepts no commands until it has resigned.
        let transfer = tasks::spawn("leader-transfer", async move { host.transfer_leader(range, to).await });
        let outcome = transfer.await.map_err(|error| error.to_string())?;
        outcome.map_err(|error| error.to_string())
    }
}
