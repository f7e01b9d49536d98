//! Sends a leader's heartbeats.
//!
//! openraft's own timer would wake each range at a different moment. With this module, all ranges of a node wake
//! together, once per interval, and their heartbeats to a member share one network write.

use super::Raft;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

/// Sends the heartbeats of one range whenever this node leads it, until the range stops. Heartbeats are due at `origin`
/// plus multiples of `interval`. All ranges of the node have the same `origin`.
pub(super) async fn run(raft: Raft, origin: Instant, interval: Duration) {
    let mut server = raft.server_metrics();
    let mut ticks = interval_at(origin, interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        let (leads, has_peers) = {
            let now = server.borrow_and_update();
            (
                now.state == ServerState::Leader,
                now.membership_config.nodes().nth(1).is_some(),
            )
        };
        let has_stopped = match (leads, has_peers) {
            (true, false) => server.changed().await.is_err(),
            (true, true) => raft.trigger().heartbeat().await.is_err(),
            // This node is not the leader, so it sends no heartbeat, and checks its role again at the next tick. That
            // is cheaper than watching openraft's metrics, which would wake this task at every append.
            (false, _) => false,
        };
        if has_stopped {
            return;
        }
        ticks.tick().await;
    }
}
