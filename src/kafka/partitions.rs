//! Partition lookups for the handlers: existence, leader, replicas and epoch.

use super::call::KafkaCall;
use super::endpoints::{Brokers, Endpoint};
use cluster::catalog::{CatalogState, Topic};
use cluster::routes::Table;
use kafka_protocol::ResponseError;
use std::sync::Arc;
use storage::ids::{NodeId, RangeId, SYSTEM_RANGE};

pub(crate) const NO_BROKER: i32 = -1;
pub(crate) const NO_EPOCH: i32 = -1;

/// Approximate memory of a response that lists these topics with their partitions, while it is built and encoded.
pub(crate) fn listing_bytes<'t>(topics: impl Iterator<Item = &'t Arc<Topic>>) -> usize {
    const TOPIC_BYTES: usize = 1024;
    const PARTITION_BYTES: usize = 256;
    topics
        .map(|topic| TOPIC_BYTES + PARTITION_BYTES * topic.partitions.len())
        .sum()
}

/// Converts a partition index of a request. Fails if the topic has no such partition.
pub(crate) fn index(topic: &Topic, index: i32) -> Result<u32, ResponseError> {
    u32::try_from(index)
        .ok()
        .filter(|i| (*i as usize) < topic.partitions.len())
        .ok_or(ResponseError::UnknownTopicOrPartition)
}

/// Converts a Raft term to Kafka's leader epoch.
pub(crate) fn epoch(term: u64) -> i32 {
    i32::try_from(term).unwrap_or(i32::MAX)
}

/// The replicas of a partition, as broker ids reported to clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaIds {
    /// All replicas, the leader first.
    pub all: Vec<i32>,
    /// The replicas that have caught up with the leader, or nearly so.
    pub in_sync: Vec<i32>,
    /// Unreachable replicas.
    pub offline: Vec<i32>,
}

/// Looks up the leaders of ranges for one request, and caches the result for each range.
pub(crate) struct LeaderLookup<'a> {
    state: &'a CatalogState,
    table: Table,
    brokers: Brokers,
    known: Vec<(RangeId, Option<(i32, i32)>)>,
}

impl<'a> LeaderLookup<'a> {
    pub(crate) fn new(call: &KafkaCall, state: &'a Arc<CatalogState>) -> Self {
        Self {
            state,
            table: call.broker().routes().table(),
            brokers: call.brokers(state),
            known: Vec::new(),
        }
    }

    pub(crate) fn brokers(&self) -> &Brokers {
        &self.brokers
    }

    /// The broker id and the epoch of a range's leader as reported to clients, if known. Both come from the same
    /// lookup, so the epoch always belongs to that leader.
    pub(crate) fn of(&mut self, range: RangeId) -> Option<(i32, i32)> {
        if let Some((_, known)) = self.known.iter().find(|(r, _)| *r == range) {
            return *known;
        }
        let known = self.table.range(range).and_then(|leader| {
            let shown = self.brokers.shown(leader.node, range)?;
            Some((shown.broker, epoch(leader.epoch)))
        });
        self.known.push((range, known));
        known
    }

    pub(crate) fn replicas(&mut self, range: RangeId) -> ReplicaIds {
        let shown = self.of(range).map(|(broker, _)| broker);
        let leader = self.table.range(range).map(|leader| leader.node);
        let members = self.table.members();
        let row = self.state.range(range);
        let voters = row.into_iter().flat_map(|row| members.replicas(range, &row.voters));
        let voters = voters.filter_map(|node| Some((node, self.state.member(node)?.broker.0)));
        let is_in_sync = |node| members.is_in_sync(range, node);
        let is_offline = |node| members.unreachable.contains(&node);
        replicas(&voters.collect::<Vec<_>>(), leader.zip(shown), is_in_sync, is_offline)
    }

    /// KIP-392: a broker in `rack` with an in-sync replica of the range. `None` if there is none, or if the leader is
    /// in that rack.
    pub(crate) fn replica_in(&self, rack: &str, range: RangeId) -> Option<i32> {
        let leader = self.brokers.shown(self.table.range(range)?.node, range)?;
        let is_near = |broker: &&Endpoint| broker.rack.as_deref() == Some(rack);
        let voters = self.state.range(range)?.voters.iter().copied();
        let near: Vec<&Endpoint> = voters
            .filter(|node| self.table.members().is_in_sync(range, *node))
            // Skip members without a Kafka address, because clients can't fetch from them directly.
            .filter(|node| self.brokers.has_address(*node))
            .filter_map(|node| self.brokers.shown(node, range))
            .filter(is_near)
            .collect();
        let chosen = near
            .get(range.0 as usize % near.len().max(1))
            .filter(|_| !is_near(&leader))?;
        Some(chosen.broker)
    }

    /// The broker that clients see as the controller: the catalog's leader, or this node if that leader is unknown. Any
    /// member will do, because it forwards declarations to the leader.
    pub(crate) fn controller(&mut self) -> i32 {
        let leader = self.of(SYSTEM_RANGE).map(|(broker, _)| broker);
        let here = || self.brokers.shown(self.table.node(), SYSTEM_RANGE).map(|e| e.broker);
        leader.or_else(here).unwrap_or(NO_BROKER)
    }
}

/// Builds the replica lists of a partition. `voters` has the nodes with their broker ids. `leader` has the leading
/// node, and the broker id that clients are told is the leader.
///
/// If the real leader has no Kafka address, clients are told that another broker (a stand-in) leads. The lists then
/// show the stand-in in the leader's place. If the stand-in is itself a follower, they show the real leader in that
/// follower's place, so that no broker appears twice.
fn replicas(
    voters: &[(NodeId, i32)],
    leader: Option<(NodeId, i32)>,
    is_in_sync: impl Fn(NodeId) -> bool,
    is_offline: impl Fn(NodeId) -> bool,
) -> ReplicaIds {
    let mut replicas = ReplicaIds::default();
    if let Some((_, shown)) = leader {
        replicas.all.push(shown);
        replicas.in_sync.push(shown);
    }
    let own = leader.and_then(|(leader, _)| voters.iter().find(|(node, _)| *node == leader));
    let others = voters
        .iter()
        .filter(|(node, _)| leader.is_none_or(|(leader, _)| leader != *node));
    for (node, broker) in others {
        let listed = match (leader, own) {
            (Some((_, shown)), Some((_, own))) if *broker == shown => *own,
            (Some((_, shown)), None) if *broker == shown => continue,
            _ => *broker,
        };
        replicas.all.push(listed);
        if is_offline(*node) {
            replicas.offline.push(listed);
        } else if is_in_sync(*node) {
            replicas.in_sync.push(listed);
        }
    }
    replicas
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTERS: [(NodeId, i32); 3] = [(NodeId(10), 1), (NodeId(20), 2), (NodeId(30), 3)];

    /// Node 30 is dead.
    fn is_dead(node: NodeId) -> bool {
        node == NodeId(30)
    }

    fn is_live(node: NodeId) -> bool {
        !is_dead(node)
    }

    #[test]
    fn a_dead_replica_is_offline_and_out_of_sync() {
        let led = replicas(&VOTERS, Some((NodeId(20), 2)), is_live, is_dead);
        assert_eq!(
            (led.all, led.in_sync, led.offline),
            (vec![2, 1, 3], vec![2, 1], vec![3])
        );
        let leaderless = replicas(&VOTERS, None, is_live, is_dead);
        assert_eq!((leaderless.all, leaderless.offline), (vec![1, 2, 3], vec![3]));
    }

    #[test]
    fn a_replica_that_is_behind_is_out_of_sync_only() {
        let behind = replicas(&VOTERS, Some((NodeId(10), 1)), |node| node != NodeId(20), |_| false);
        assert_eq!((behind.in_sync, behind.offline), (vec![1, 3], vec![]));
    }

    /// A stand-in is listed behind a load balancer, or if the leader is hidden from clients.
    #[test]
    fn a_broker_listed_instead_of_the_leader_changes_no_count() {
        // Broker 3 is reported for node 20. Node 30 is dead.
        let led = replicas(&VOTERS, Some((NodeId(20), 3)), is_live, is_dead);
        assert_eq!(
            (led.all, led.in_sync, led.offline),
            (vec![3, 1, 2], vec![3, 1], vec![2])
        );
        // Broker 3 holds no replica.
        let led = replicas(&VOTERS[..2], Some((NodeId(20), 3)), is_live, is_dead);
        assert_eq!((led.all, led.in_sync), (vec![3, 1], vec![3, 1]));
    }
}
