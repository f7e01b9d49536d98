//! Sends a leader's heartbeats, and turns on a follower's election timer when they stop.
//!
//! openraft's own timers would wake each range five times per heartbeat interval, each range at a different moment.
//! These wake-ups would be most of an idle member's CPU time. With this module, all ranges of a node wake together,
//! once per interval, and their heartbeats to a member share one network write.

use super::Raft;
use super::checkpoint::ReplicaState;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

/// After this many intervals without a heartbeat, a follower turns on openraft's election timer. The election timeout
/// itself is much longer.
const SILENT_INTERVALS: u32 = 2;

/// Drives the heartbeats and the election timer of one range, until the range stops. Intervals count from `origin`,
/// which is the same for all ranges of the node.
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
