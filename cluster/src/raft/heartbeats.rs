//! Sends a leader's heartbeats, and turns on a follower's election timer when they stop.
//!
//! openraft would wake each range five times per heartbeat interval, each at a time of its own. That is most of what an
//! idle member would cost. Here all ranges of a node wake together, once per interval, and their heartbeats to a member
//! share a write.

use super::Raft;
use super::checkpoint::ReplicaState;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

/// Intervals without a heartbeat, after which openraft watches the election timeout. That is much longer.
const SILENT_INTERVALS: u32 = 2;

/// Runs until the range stops. `origin` is the same for all ranges of the node.
pub(super) async fn run(raft: Raft, state: Arc<ReplicaState>, origin: Instant, interval: Duration) {
    let mut server = raft.server_metrics();
    let mut ticks = interval_at(origin, interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut silent = SILENT_INTERVALS;
    let mut has_timer = true;
    loop {
        let (leads, has_peers) = {
            let now = server.borrow_and_update();
            (
                now.state == ServerState::Leader,
                now.membership_config.nodes().nth(1).is_some(),
            )
        };
        silent = if state.has_heartbeat.swap(false, Relaxed) {
            0
        } else {
            silent.saturating_add(1)
        };
        let needs_timer = !leads && silent >= SILENT_INTERVALS;
        if std::mem::replace(&mut has_timer, needs_timer) != needs_timer {
            raft.runtime_config().tick(needs_timer);
        }
        let has_stopped = match (leads, has_peers) {
            (true, false) => server.changed().await.is_err(),
            (true, true) => raft.trigger().heartbeat().await.is_err(),
            (false, _) => false,
        };
        if has_stopped {
            return;
        }
        ticks.tick().await;
    }
}
