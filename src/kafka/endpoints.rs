//! The brokers that are reported to clients.
//!
//! The brokers are the live members with a Kafka address: `KAFKA AT` of the member's `DEFINE REPLICA`, otherwise the
//! address that the member announces.
//!
//! - Members with the same address, such as that of a load balancer, appear as one broker while any of them is alive.
//! - A single member without a configured address is reported at the address that the client connected to.
//! - A member without an address (`KAFKA NONE`) still leads and coordinates. Clients see another member as its
//!   stand-in, which forwards their requests. The same holds for a member that waits long to open its ports.
//! - A member that is only starting gets no stand-in, because it will soon lead in the same epoch at its own address.
//!
//! These rules apply to each [`Listener`] separately.

use crate::listener::Listener;
use cluster::catalog::{CatalogState, KafkaAddress, Member, MemberPhase};
use cluster::routes::MemberStatus;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use storage::ids::{NodeId, RangeId};

/// A broker as reported to clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Broker id. Members that share an address are reported with the lowest of their ids.
    pub broker: i32,
    /// Host name or address, never a wildcard.
    pub host: String,
    pub port: u16,
    /// The broker's rack. `None` if it has no rack, or if members in different racks share this address.
    pub rack: Option<String>,
}

/// The brokers reported to one client.
#[derive(Debug)]
pub(crate) struct Brokers {
    listed: Vec<Endpoint>,
    /// The members that are not listed as brokers, because they share their address with a listed broker of a lower id.
    aliases: Vec<Endpoint>,
    /// Maps each member that has a Kafka address to the broker id that clients see at that address. Members that share
    /// an address map to the same id.
    at_address: BTreeMap<NodeId, i32>,
    members: Arc<MemberStatus>,
}

impl Brokers {
    /// The brokers that `node` reports to a client of `listener`. `reached` is the address that the client connected
    /// to.
    pub fn new(
        state: &CatalogState,
        node: NodeId,
        members: Arc<MemberStatus>,
        listener: &Listener,
        reached: SocketAddr,
    ) -> Self {
        let joined = || {
            let joined = state.members().filter(|m| m.phase != MemberPhase::Declared);
            joined.filter_map(|m| Some((m.node?, m)))
        };
        let mut brokers = Self {
            listed: Vec::new(),
            aliases: Vec::new(),
            at_address: BTreeMap::new(),
            members,
        };
        if joined().nth(1).is_some() {
            brokers.list(joined(), listener);
        }
        if brokers.listed.is_empty() {
            // The store has a single member, or no member has an address for clients. Report this node as the only
            // broker.
            let own = state.member(node).map(|member| {
                let address = match member.declared_kafka(listener.name.as_deref()) {
                    KafkaAddress::At(address) => address.clone(),
                    KafkaAddress::Reported | KafkaAddress::Hidden => advertised(listener.advertise.as_ref(), reached),
                };
                endpoint(member, address)
            });
            brokers.listed.extend(own);
        }
        brokers
    }

    /// Lists the address of each live member as a broker.
    ///
    /// A node without a majority can't tell whether the other members are dead or it is cut off itself. It then lists
    /// all members, so that its clients have other brokers to try.
    fn list<'m>(&mut self, joined: impl Iterator<Item = (NodeId, &'m Arc<Member>)>, listener: &Listener) {
        let mut alive = Vec::new();
        for (node, member) in joined {
            let Some(address) = member.kafka_address(listener.name.as_deref()) else {
                continue;
            };
            let own = endpoint(member, address.clone());
            let mut broker = own.broker;
            if let Some(first) = self
                .listed
                .iter_mut()
                .find(|e| e.host == own.host && e.port == own.port)
            {
                broker = first.broker;
                first.rack.take_if(|rack| Some(&**rack) != member.rack());
                self.aliases.push(own);
            } else {
                self.listed.push(own);
            }
            if self.members.waiting.contains(&node) {
                continue;
            }
            self.at_address.insert(node, broker);
            let may_be_alive = self.members.no_majority.is_some() || !self.members.unreachable.contains(&node);
            if may_be_alive && !self.members.starting.contains(&node) {
                alive.push(broker);
            }
        }
        self.listed.retain(|e| alive.contains(&e.broker));
    }

    /// All brokers, sorted by id.
    pub fn listed(&self) -> &[Endpoint] {
        &self.listed
    }

    /// The `host:port` for a broker id. Also finds a member that is not listed because it shares a listed broker's
    /// address.
    pub fn address_of(&self, broker: i32) -> Option<String> {
        let Endpoint { host, port, .. } = self.listed.iter().chain(&self.aliases).find(|e| e.broker == broker)?;
        Some(match host.parse() {
            // An IPv6 address needs brackets.
            Ok(ip) => SocketAddr::new(ip, *port).to_string(),
            Err(_) => format!("{host}:{port}"),
        })
    }

    /// Whether the member has a Kafka address. If not, clients reach it only through another member, which forwards
    /// their requests.
    pub fn has_address(&self, node: NodeId) -> bool {
        self.at_address.contains_key(&node)
    }

    /// Extra brokers to report if all members share one address, and so appear as a single broker. Empty in all other
    /// cases. [Some clients](crate::client_library) bootstrap again when they lose their only broker. To prevent that,
    /// they are shown the remaining members as brokers that have the same address and lead no partition.
    pub fn aliases(&self) -> &[Endpoint] {
        if self.listed.len() == 1 { &self.aliases } else { &[] }
    }

    /// The broker to report to clients as the leader of `range`, whose real leader is `node`. Normally that is the
    /// broker at the node's address. If the node has no Kafka address, it is another broker (a stand-in), which
    /// forwards the requests. `None` if the node is unreachable, or its address is not listed yet.
    ///
    /// The stand-in depends only on the range and the listed brokers, so all members report the same one. Clients
    /// expect one leader for each leader epoch.
    pub fn shown(&self, node: NodeId, range: RangeId) -> Option<&Endpoint> {
        if self.members.unreachable.contains(&node) {
            return None;
        }
        match self.at_address.get(&node) {
            Some(broker) => self.listed.iter().find(|e| e.broker == *broker),
            None => self.listed.iter().max_by_key(|e| weight(range, e.broker)),
        }
    }
}

fn endpoint(member: &Member, (host, port): (String, u16)) -> Endpoint {
    Endpoint {
        broker: member.broker.0,
        host,
        port,
        rack: member.rack().map(str::to_owned),
    }
}

/// The rank of `broker` as a substitute leader of `range`. Clients are given a substitute if the real leader has no
/// Kafka address. Uses rendezvous hashing with the SplitMix64 finalizer. All members must compute the same weights, so
/// this function must never change.
fn weight(range: RangeId, broker: i32) -> u64 {
    let mut x = (u64::from(range.0) << 32 | u64::from(broker.unsigned_abs())).wrapping_add(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// The advertised host and port (`--kafka-advertise`), or the address that the client connected to.
fn advertised(configured: Option<&(String, u16)>, reached: SocketAddr) -> (String, u16) {
    match configured {
        Some((host, port)) => (host.clone(), *port),
        // The local address of an accepted socket is never a wildcard. An IPv4 connection to an IPv6 socket shows as
        // ::ffff:a.b.c.d, which an IPv4 client could not use.
        None => (reached.ip().to_canonical().to_string(), reached.port()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use cluster::catalog::{CatalogCommand, MemberChange, MemberCommand, MemberSpec, ReportedAddresses};
    use cluster::routes::NoMajority;

    fn reached() -> SocketAddr {
        "10.1.2.3:9092".parse().unwrap()
    }

    fn alter(state: &mut CatalogState, name: &str, kafka: Option<&str>) {
        let change = MemberChange::KafkaAt(kafka.map(str::to_owned));
        let name = name.to_owned();
        state
            .apply(CatalogCommand::Member(MemberCommand::Alter { name, change }))
            .unwrap();
    }

    /// Members a, b, c with nodes and brokers 1, 2, 3. All but `declared` have joined.
    fn cluster(count: u128, declared: u128) -> CatalogState {
        members(count, declared, |name| Some(format!("{name}.example:9092")))
    }

    fn members(count: u128, declared: u128, kafka_at: impl Fn(&str) -> Option<String>) -> CatalogState {
        let mut state = CatalogState::default();
        state.apply(CatalogCommand::JoinNode { node: NodeId(1) }).unwrap();
        for (node, name) in (1..=count).zip(["a", "b", "c"]) {
            let spec = MemberSpec {
                name: name.into(),
                at: format!("{name}:1"),
                kafka_at: kafka_at(name),
                node: Some(NodeId(node)),
                ..MemberSpec::default()
            };
            let define = MemberCommand::Define {
                spec,
                if_not_exists: false,
            };
            state.apply(CatalogCommand::Member(define)).unwrap();
            if node != declared {
                let joined = MemberCommand::Joined { node: NodeId(node) };
                state.apply(CatalogCommand::Member(joined)).unwrap();
            }
        }
        state
    }

    fn brokers_of(state: &CatalogState, node: u128) -> Brokers {
        Brokers::new(state, NodeId(node), Arc::default(), &Listener::default(), reached())
    }

    fn without(state: &CatalogState, unreachable: &[u128], no_majority: bool) -> Brokers {
        let missing = NoMajority {
            missing: vec!["b".into(), "c".into()],
            voters: 3,
        };
        let members = MemberStatus {
            unreachable: unreachable.iter().copied().map(NodeId).collect(),
            no_majority: no_majority.then_some(missing),
            ..MemberStatus::default()
        };
        Brokers::new(state, NodeId(1), Arc::new(members), &Listener::default(), reached())
    }

    fn hosts(brokers: &Brokers) -> Vec<(i32, &str)> {
        brokers.listed().iter().map(|e| (e.broker, &*e.host)).collect()
    }

    #[test]
    fn a_lone_member_has_the_address_that_the_client_reached_unless_configured() {
        let mut state = CatalogState::default();
        state.apply(CatalogCommand::JoinNode { node: NodeId(1) }).unwrap();
        let addresses = ("kafka.example".to_owned(), 19092);
        let brokers = |state: &CatalogState, addresses: Option<&(String, u16)>| {
            Brokers::new(
                state,
                NodeId(1),
                Arc::default(),
                &Listener {
                    advertise: Option::<&_>::cloned(addresses),
                    ..Listener::default()
                },
                reached(),
            )
        };
        assert_eq!(hosts(&brokers(&state, None)), [(1, "10.1.2.3")]);
        assert_eq!(hosts(&brokers(&state, Some(&addresses))), [(1, "kafka.example")]);
        let mut state = cluster(1, 0);
        assert_eq!(hosts(&brokers(&state, Some(&addresses))), [(1, "a.example")]);
        alter(&mut state, "a", None);
        assert_eq!(
            hosts(&brokers(&state, None)),
            [(1, "10.1.2.3")],
            "at least one broker must be listed"
        );
    }

    /// Regression: clients were sent to 0.0.0.0.
    #[test]
    fn members_that_listen_on_every_address_are_where_the_client_reached_them() {
        for count in 1..=3 {
            // No member announces an address.
            let mut state = members(count, 0, |_| None);
            for node in 1..=count {
                let brokers = brokers_of(&state, node);
                assert_eq!(hosts(&brokers), [(node as i32, "10.1.2.3")], "{node} of {count}");
                let shown = |leader| brokers.shown(NodeId(leader), RangeId(1));
                assert!((1..=count).all(|leader| shown(leader) == Some(&brokers.listed()[0])));
            }
            // If one member announces an address, clients are sent there.
            let addresses = ReportedAddresses {
                listeners: [].into(),
                rack: None,
                kafka: Some(("a.example".into(), 9092)),
                serve: None,
            };
            let node = NodeId(1);
            state
                .apply(CatalogCommand::Member(MemberCommand::ReportAddresses {
                    node,
                    addresses,
                }))
                .unwrap();
            for node in 2..=count {
                let brokers = brokers_of(&state, node);
                assert_eq!(hosts(&brokers), [(1, "a.example")], "{node} of {count}");
            }
        }
    }

    #[test]
    fn all_members_report_the_same_brokers() {
        let mut state = cluster(3, 3);
        let seen = |state: &CatalogState, node| {
            let brokers = brokers_of(state, node);
            brokers.listed().iter().map(|e| e.broker).collect::<Vec<_>>()
        };
        assert_eq!((seen(&state, 1), seen(&state, 2)), (vec![1, 2], vec![1, 2]));
        alter(&mut state, "b", None);
        assert_eq!((seen(&state, 1), seen(&state, 2)), (vec![1], vec![1]));
        alter(&mut state, "a", None);
        assert_eq!(
            (seen(&state, 1), seen(&state, 2)),
            (vec![1], vec![2]),
            "each for itself"
        );
    }

    #[test]
    fn the_stand_in_of_a_hidden_member_is_stable_per_range() {
        let mut state = cluster(3, 0);
        alter(&mut state, "c", None);
        let shown = |state: &CatalogState, by: u128, range: u32| {
            let brokers = brokers_of(state, by);
            brokers.shown(NodeId(3), RangeId(range)).map(|e| e.broker)
        };
        let all: Vec<_> = (1..17).map(|range| shown(&state, 1, range)).collect();
        assert_eq!(all, (1..17).map(|range| shown(&state, 3, range)).collect::<Vec<_>>());
        assert!(all.contains(&Some(1)) && all.contains(&Some(2)), "spread: {all:?}");
        alter(&mut state, "c", Some("c.example:9092"));
        assert_eq!(shown(&state, 1, 1), Some(3));
    }

    #[test]
    fn a_member_that_does_not_respond_is_no_broker() {
        let state = cluster(3, 0);
        let brokers = without(&state, &[2], false);
        assert_eq!(hosts(&brokers), [(1, "a.example"), (3, "c.example")]);
        assert_eq!(brokers.shown(NodeId(2), RangeId(1)), None, "it leads nothing");
    }

    /// Regression: after a restart, members reported different leaders for one epoch.
    #[test]
    fn a_starting_leader_gets_a_stand_in_only_if_it_waits_long() {
        let shown = |state: &CatalogState, waits: bool| {
            let members = MemberStatus {
                starting: [NodeId(2)].into(),
                waiting: waits.then_some(NodeId(2)).into_iter().collect(),
                ..MemberStatus::default()
            };
            let brokers = Brokers::new(state, NodeId(1), Arc::new(members), &Listener::default(), reached());
            brokers.shown(NodeId(2), RangeId(1)).map(|e| e.broker)
        };
        assert_eq!(shown(&cluster(2, 0), false), None);
        assert_eq!(shown(&cluster(2, 0), true), Some(1));
        let balanced = members(2, 0, |_| Some("balancer.example:9092".into()));
        assert_eq!(shown(&balanced, false), Some(1));
    }

    /// A client connects only to the brokers of the last response. If it knew only a cut-off member, it would never
    /// leave that member.
    #[test]
    fn a_member_without_a_majority_lists_all_members() {
        let brokers = without(&cluster(3, 0), &[2, 3], true);
        assert_eq!(brokers.listed().len(), 3);
        assert_eq!(brokers.shown(NodeId(2), RangeId(1)), None);
    }

    #[test]
    fn members_behind_one_address_are_one_broker_as_long_as_one_of_them_lives() {
        let state = members(3, 0, |_| Some("balancer.example:9092".into()));
        for unreachable in [&[][..], &[2], &[2, 3]] {
            let brokers = without(&state, unreachable, false);
            assert_eq!(hosts(&brokers), [(1, "balancer.example")]);
            assert_eq!(brokers.shown(NodeId(1), RangeId(1)).map(|e| e.broker), Some(1));
        }
        let brokers = brokers_of(&state, 3);
        assert!((1..=3).all(|leader| brokers.shown(NodeId(leader), RangeId(1)) == Some(&brokers.listed()[0])));
    }

    #[test]
    fn the_reached_address_is_advertised_unless_configured() {
        let reached = "[::ffff:10.1.2.3]:9092".parse().unwrap();
        assert_eq!(advertised(None, reached), ("10.1.2.3".into(), 9092));
        let addresses = ("kafka.example".to_owned(), 19092);
        assert_eq!(advertised(Some(&addresses), reached), addresses);
    }
}
