//! Lets a client learn the new leaders from its first Metadata response after a member's process has ended.
//!
//! librdkafka asks for Metadata as soon as it loses a connection, which is before the election is over. If the response
//! names the old leader or none, it asks again only at its next scan, up to a second later. And if one response both
//! moves a partition and omits the old leader from the brokers, librdkafka forgets the new leader for another second.
//!
//! Both remedies count their time from the member's disconnect, so repeated requests do not prolong them.

use crate::call::KafkaCall;
use crate::client_library::ClientLibrary;
use crate::endpoints::{Brokers, Endpoint};
use cluster::catalog::CatalogState;
use cluster::routes::{MemberStatus, Table};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use storage::ids::{NodeId, RangeId};
use tokio::time::{Instant, timeout_at};

/// How long after a disconnect a response may wait for elections. The connection's later requests wait as well, so this
/// covers only an election on healthy disks.
const ELECTION_WAIT: Duration = Duration::from_millis(500);
/// How long a disconnected member stays among the brokers. This covers two of librdkafka's scans.
const LISTING_TIME: Duration = Duration::from_millis(2500);

/// If a member has just disconnected, waits briefly until the requested ranges have other leaders. Does not wait for a
/// range that lacks a quorum.
pub(crate) async fn wait_for_leaders(call: &KafkaCall, requested: impl FnOnce() -> BTreeSet<RangeId>) {
    let routes = call.broker().routes();
    let Some(since) = routes.disconnects(ELECTION_WAIT).into_values().max() else {
        return;
    };
    let ranges = requested();
    let mut changed = routes.changed();
    loop {
        let state = call.view();
        let table = routes.table();
        let disconnected = routes.disconnects(ELECTION_WAIT);
        let is_pending = ranges
            .iter()
            .filter_map(|range| state.range(*range))
            .any(|row| expects_election(&table, row.id, &row.voters, &disconnected));
        if !is_pending || timeout_at(since + ELECTION_WAIT, changed.changed()).await.is_err() {
            return;
        }
    }
}

fn expects_election(
    table: &Table,
    range: RangeId,
    voters: &[NodeId],
    disconnected: &BTreeMap<NodeId, Instant>,
) -> bool {
    let members = table.members();
    let is_alive = |node: &NodeId| {
        !disconnected.contains_key(node) && !members.down.contains(node) && !members.unreachable.contains(node)
    };
    let has_quorum = 2 * voters.iter().filter(|node| is_alive(node)).count() > voters.len();
    has_quorum && table.range(range).is_none_or(|leader| !is_alive(&leader.node))
}

/// The brokers that are missing from `listed` because they have just disconnected. They lead nothing. The Java client
/// gets none, because its share consumer switches to a new leader only once the old one is not listed.
pub(crate) fn departed_brokers(call: &KafkaCall, state: &CatalogState, listed: &[Endpoint]) -> Vec<Endpoint> {
    let routes = call.broker().routes();
    let disconnected = routes.disconnects(LISTING_TIME);
    if disconnected.is_empty() || matches!(call.peer.library.get(), None | Some(ClientLibrary::Java)) {
        return Vec::new();
    }
    let mut members = MemberStatus::clone(&routes.members());
    members.unreachable.retain(|node| !disconnected.contains_key(node));
    members.starting.retain(|node| !disconnected.contains_key(node));
    let peer = &call.peer;
    let before = Brokers::new(state, call.shared.node, Arc::new(members), &peer.listener, peer.local);
    let is_missing = |old: &&Endpoint| listed.iter().all(|endpoint| endpoint.broker != old.broker);
    before.listed().iter().filter(is_missing).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::routes::Routes;

    #[test]
    fn only_a_range_with_a_quorum_and_without_a_live_leader_is_awaited() {
        let voters = [NodeId(1), NodeId(2), NodeId(3)];
        let routes = Routes::new(voters[0]);
        let disconnected = BTreeMap::from([(voters[1], Instant::now())]);
        let is_awaited = |voters: &[NodeId]| expects_election(&routes.table(), RangeId(1), voters, &disconnected);
        for (term, leader, expected) in [(1, Some(voters[1]), true), (2, None, true), (2, Some(voters[0]), false)] {
            routes.hear(RangeId(1), term, leader);
            assert_eq!(is_awaited(&voters), expected);
            assert!(!is_awaited(&voters[..2]));
        }
    }
}
