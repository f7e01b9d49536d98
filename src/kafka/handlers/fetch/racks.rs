//! Serves the fetches of consumers that state their rack (KIP-392). The leader directs such a consumer to a replica in
//! the same rack, from which the consumer then fetches.

use crate::call::KafkaCall;
use crate::partitions::LeaderLookup;
use cluster::catalog::Topic;
use std::collections::BTreeMap;
use std::time::Duration;
use storage::ids::RangeId;
use tokio::time::{Instant, sleep_until};

/// How long to pause before redirecting a client to a follower in the client's rack. If that follower has just crashed,
/// the pause gives this member time to notice.
const CONFIRM_AFTER: Duration = Duration::from_millis(300);

/// Where this member is in relation to the rack of a client.
#[derive(Default)]
pub(super) enum ClientRack {
    /// The client names no rack.
    #[default]
    Unknown,
    /// This member is in the client's rack.
    Near,
    /// This member is outside the client's rack. The map has, for each range that this member leads, the id of a broker
    /// in the client's rack with a replica of the range. Ranges without such a broker are left out.
    Far(BTreeMap<RangeId, i32>),
}

impl ClientRack {
    /// Compares the client's `rack` with this member's. `rack` is empty if the client names none.
    pub fn new(call: &KafkaCall, rack: &str) -> Self {
        if rack.is_empty() {
            return Self::Unknown;
        }
        let state = call.view();
        let node = call.shared.node;
        if state.rack(node) == Some(rack) {
            return Self::Near;
        }
        let leaders = LeaderLookup::new(call, &state);
        let table = call.broker().routes().table();
        let led = state
            .ranges()
            .filter(|row| table.range(row.id).is_some_and(|leader| leader.serves_here));
        Self::Far(
            led.filter_map(|row| Some((row.id, leaders.replica_in(rack, row.id)?)))
                .collect(),
        )
    }

    /// Pauses, at most until `deadline`, and then calls [`Self::new`]. The follower in the client's rack may have just
    /// died, and the pause gives this member time to notice. If librdkafka were redirected to a dead follower, it would
    /// stall for seconds.
    pub async fn after_pause(call: &KafkaCall, rack: &str, deadline: Instant) -> Self {
        sleep_until(deadline.min(Instant::now() + CONFIRM_AFTER)).await;
        Self::new(call, rack)
    }

    /// A broker in the client's rack from which the client should fetch the partition. Called on the partition's
    /// leader, to redirect the client.
    pub fn preferred_replica(&self, topic: &Topic, index: u32) -> Option<i32> {
        let Self::Far(replicas) = self else { return None };
        replicas.get(&topic.partitions[index as usize]).copied()
    }
}
