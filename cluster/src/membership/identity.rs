//! Gives the `peer` module this node's status and the other members' addresses from the catalog, and keeps both up to
//! date.

use super::discovery;
use super::gossip::Gossip;
use crate::catalog::{Catalog, CatalogState};
use crate::peer::{DataDirState, NodeStatus, ObservedPeer, Peers};
use crate::routes::MissingData;
use futures::future::{join, join_all};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::NodeId;
use tokio::sync::watch;
use uuid::Uuid;

/// Interval between searches for members that may no longer be at the address that the catalog declares.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// Addresses of nodes, `host:port`.
pub type Addresses = Arc<BTreeMap<NodeId, String>>;

/// The status of this node in its store, and the addresses of the other members. Cheap to clone.
#[derive(Clone)]
pub struct Identity {
    pub(super) node: NodeId,
    /// The id of the store that has adopted this node, if any. With it, the node knows its store before the store's
    /// catalog has arrived.
    adopted: Option<Uuid>,
    node_status: watch::Sender<NodeStatus>,
    addresses: watch::Sender<Addresses>,
    /// The catalog as it would be with all entries of this node's log applied, including uncommitted ones. After a
    /// restart, it supplies the store id and the members' addresses. It is cleared once the committed catalog has
    /// caught up.
    expected: Arc<Mutex<Option<CatalogState>>>,
    pub(super) gossip: Gossip,
    /// Addresses at which to search for members, in addition to the declared addresses.
    pub(super) seeds: Arc<[String]>,
    /// See [`Self::with_own_addresses`].
    pub(super) own_addresses: Arc<[String]>,
    /// The members' peer addresses, as declared in the catalog.
    pub(super) declared: Arc<Mutex<BTreeMap<NodeId, String>>>,
    /// The members that were found at an address other than their declared one, with the address where they were found.
    pub(super) moved: watch::Sender<BTreeMap<NodeId, String>>,
    /// The silent members at whose address the last search has found a node without their data.
    pub(super) missing_data: Arc<Mutex<BTreeMap<NodeId, MissingData>>>,
}

impl Identity {
    /// Creates the identity of a node. `adopted` is the store that has adopted the node, if any.
    pub fn new(node: NodeId, adopted: Option<Uuid>) -> Self {
        let identity = Self {
            node,
            adopted,
            node_status: watch::Sender::new(NodeStatus {
                process: rand::random(),
                ..NodeStatus::default()
            }),
            addresses: watch::Sender::default(),
            expected: Arc::default(),
            gossip: Gossip::default(),
            seeds: Arc::default(),
            own_addresses: Arc::default(),
            declared: Arc::default(),
            moved: watch::Sender::default(),
            missing_data: Arc::default(),
        };
        identity.publish(&CatalogState::default(), &BTreeMap::new());
        identity
    }

    /// The identity of a node that takes part in no store, and does not [follow](Self::follow) a catalog.
    pub fn unjoined(node: NodeId, data_dir: DataDirState) -> Self {
        let identity = Self::new(node, None);
        identity.node_status.send_modify(|status| status.data_dir = data_dir);
        identity
    }

    /// Updates what this node has learned from the status reports of the member `node`.
    pub(super) fn observe(&self, node: NodeId, update: impl FnOnce(&mut ObservedPeer)) {
        self.node_status
            .send_modify(|status| update(status.observed.entry(node).or_default()));
    }

    /// Makes this node judge the status reports of other members with the liveness table and time limits of `peers`.
    pub fn with_peers(self, peers: &Peers) -> Self {
        let gossip = Gossip::new(peers.liveness().clone(), peers.timing());
        Self { gossip, ..self }
    }

    /// Sets further addresses (`host:port`) at which to search for members that don't respond.
    pub fn with_seeds(self, seeds: &[String]) -> Self {
        let seeds = seeds.into();
        Self { seeds, ..self }
    }

    /// Sets the addresses that may be this node's own, best first. They are tried if the catalog has no address for it.
    pub fn with_own_addresses(self, candidates: &[String]) -> Self {
        let own_addresses = candidates.into();
        Self { own_addresses, ..self }
    }

    /// The status of this node in its store.
    pub fn node_status(&self) -> watch::Receiver<NodeStatus> {
        self.node_status.subscribe()
    }

    /// The addresses of the other members.
    pub fn addresses(&self) -> watch::Receiver<Addresses> {
        self.addresses.subscribe()
    }

    /// Uses the store id and the members' addresses in `state` until the committed catalog has caught up with it.
    /// `state` is the catalog with this node's whole log applied, including uncommitted entries. Call this once, before
    /// [`Self::follow`].
    ///
    /// After a restart, the current addresses may be only in log entries after the catalog's checkpoint. A node applies
    /// those entries once other members confirm that they are committed. But it needs the addresses to reach those
    /// members, so it might otherwise never reconnect.
    pub fn expect(&self, state: &CatalogState) {
        *self.expected.lock() = Some(state.clone());
        let address = state.member(self.node).and_then(|member| member.at.clone());
        self.node_status
            .send_modify(|status| status.unconfirmed_address = address);
        // Publish the store id before any peer can call. A peer that saw no store id would conclude that this node has
        // lost its disk.
        self.publish(&CatalogState::default(), &BTreeMap::new());
    }

    /// Keeps this node's status, the members' addresses and the network paths to them up to date, until the catalog is
    /// closed. Run this in its own task. `reached` tells whether a call from this node's store has arrived; see
    /// [`PeerServer::reached`](crate::peer::PeerServer::reached).
    pub async fn follow(self, catalog: Catalog, peers: Peers, reached: watch::Receiver<bool>) {
        tokio::select! {
            () = self.follow_catalog(&catalog, &peers) => {}
            () = peers.probe_links() => {}
            (never, ()) = join(discovery::run(&self, &peers), self.confirm_address(&peers, reached)) => match never {},
        }
    }

    /// Confirms that this process is the one that listens at the node's declared address. Keeps calling that address
    /// until this process receives a call, whether from itself or from another member.
    async fn confirm_address(&self, peers: &Peers, mut reached: watch::Receiver<bool>) {
        let calls = async {
            while let Some(address) = peers.unconfirmed_address() {
                // Ignore the response: another process with the same node id could have sent it. The address is
                // confirmed only when a call arrives at this process.
                let _ = peers.hello(&address, Some(self.node)).await;
                tokio::time::sleep(SEARCH_INTERVAL).await;
            }
        };
        tokio::select! {
            () = calls => {}
            Ok(_) = reached.wait_for(|reached| *reached) => {}
        }
        self.node_status.send_modify(|status| status.unconfirmed_address = None);
    }

    async fn follow_catalog(&self, catalog: &Catalog, peers: &Peers) {
        let mut changed = catalog.changed();
        let mut moved = self.moved.subscribe();
        let mut found = BTreeMap::new();
        let mut pause = Duration::ZERO;
        loop {
            peers.liveness().set_names(self.names(&catalog.view()));
            let sought = self.publish(&catalog.view(), &found);
            let search = async {
                tokio::time::sleep(pause).await;
                search(peers, &sought).await
            };
            tokio::select! {
                changed = changed.changed() => if changed.is_err() { return },
                _ = moved.changed() => {}
                seen = search, if !sought.is_empty() => (found, pause) = (seen, SEARCH_INTERVAL),
            }
        }
    }

    /// The names of the members, including those that so far are only in this node's log.
    fn names(&self, state: &CatalogState) -> BTreeMap<NodeId, String> {
        let expected = self.expected.lock();
        let members = expected.iter().chain([state]).flat_map(|state| state.members());
        members
            .filter_map(|member| Some((member.node?, member.name.clone()?)))
            .collect()
    }

    /// Publishes this node's status and the members' addresses from the catalog `state`.
    ///
    /// Returns the address changes that are in this node's log but not applied yet, as can happen after a restart. Such
    /// an address is published only once the member has responded there. The caller must therefore try the returned
    /// addresses, and pass those that respond as `found` in its next call.
    fn publish(&self, state: &CatalogState, found: &BTreeMap<NodeId, String>) -> BTreeMap<NodeId, String> {
        let mut now = node_status(state, self.node, self.adopted);
        let mut addresses = addresses(state, self.node);
        let mut sought = BTreeMap::new();
        let mut expected = self.expected.lock();
        expected.take_if(|expected| expected.version() <= state.version());
        if let Some(expected) = &*expected {
            now.store = self.adopted.or_else(|| expected.incarnation());
            if has_declarations(expected, self.node) {
                now.data_dir = DataDirState::Occupied;
            }
            for (node, at) in self::addresses(expected, self.node) {
                let known = addresses.entry(node).or_insert_with(|| at.clone());
                if *known != at {
                    if found.get(&node) == Some(&at) {
                        known.clone_from(&at);
                    }
                    sought.insert(node, at);
                }
            }
        }
        let before = std::mem::replace(&mut *self.declared.lock(), addresses.clone());
        self.moved.send_if_modified(|moved| {
            // `moved` has the members that were found at another address than the catalog declares. Remove a member
            // from it when its declared address changes, so that the new declaration takes effect.
            moved.retain(|node, at| {
                addresses
                    .get(node)
                    .is_some_and(|now| now != at && before.get(node) == Some(now))
            });
            addresses.extend(moved.clone());
            false
        });
        self.node_status.send_modify(|status| {
            status.store = now.store;
            status.store_version = state.store_version();
            status.banned = now.banned;
            status.data_dir = now.data_dir;
            status.observed.retain(|node, _| addresses.contains_key(node));
        });
        set(&self.addresses, Arc::new(addresses));
        sought
    }
}

/// Sets the value of a channel, and wakes the receivers only if the value has changed.
fn set<T: PartialEq>(channel: &watch::Sender<T>, value: T) {
    channel.send_if_modified(|now| {
        let is_new = *now != value;
        *now = value;
        is_new
    });
}

/// Calls each member in `sought` at the given address, and returns the members that respond.
async fn search(peers: &Peers, sought: &BTreeMap<NodeId, String>) -> BTreeMap<NodeId, String> {
    let greetings = sought.iter().map(|(node, at)| async move {
        let greeting = peers.hello(at, Some(*node)).await;
        greeting.is_ok().then(|| (*node, at.clone()))
    });
    join_all(greetings).await.into_iter().flatten().collect()
}

fn addresses(state: &CatalogState, node: NodeId) -> BTreeMap<NodeId, String> {
    let others = state
        .members()
        .filter(|member| member.node != Some(node) && !member.is_lost);
    others
        .filter_map(|member| Some((member.node?, member.at.clone()?)))
        .collect()
}

/// Whether anything is declared in the store of `node`. If so, the node must not leave its store to join another. The
/// initial owner account does not count, because a new node creates it automatically from its configuration.
pub fn has_declarations(state: &CatalogState, node: NodeId) -> bool {
    let others = state.members().any(|member| member.node != Some(node));
    let named = state.member(node).is_some_and(|member| member.name.is_some());
    others || named || state.has_content()
}

fn node_status(state: &CatalogState, node: NodeId, adopted: Option<Uuid>) -> NodeStatus {
    let is_occupied = adopted.is_some() || has_declarations(state, node);
    NodeStatus {
        store: adopted.or_else(|| state.incarnation()),
        banned: Arc::new(state.banned().filter(|node| state.is_excluded(*node)).collect()),
        data_dir: if is_occupied {
            DataDirState::Occupied
        } else {
            DataDirState::Empty
        },
        ..NodeStatus::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{CatalogCommand, MemberCommand, MemberSpec};
    use crate::peer::{LeadershipFeed, PeerServer, Transport};
    use tokio::net::TcpListener;

    const ONE: NodeId = NodeId(1);
    const TWO: NodeId = NodeId(2);

    /// A store with two members and `declared` further commands.
    fn state(two_at: &str, declared: usize) -> CatalogState {
        let mut state = CatalogState::default();
        for (node, at) in [(ONE, "127.0.0.1:1"), (TWO, two_at)] {
            let spec = MemberSpec {
                name: format!("m{node}"),
                at: at.into(),
                node: Some(node),
                ..MemberSpec::default()
            };
            let define = MemberCommand::Define {
                spec,
                if_not_exists: false,
            };
            state.apply(CatalogCommand::Member(define)).unwrap();
        }
        for node in 0..declared {
            let node = NodeId(100 + node as u128);
            state.apply(CatalogCommand::JoinNode { node }).unwrap();
        }
        state
    }

    #[test]
    fn a_setting_of_the_store_is_a_declaration() {
        let mut state = CatalogState::default();
        state.apply(CatalogCommand::JoinNode { node: ONE }).unwrap();
        for is_held in [true, false] {
            let hold = MemberCommand::HoldVersion { is_held };
            state.apply(CatalogCommand::Member(hold)).unwrap();
            assert_eq!(has_declarations(&state, ONE), is_held);
        }
    }

    fn at(identity: &Identity) -> Option<String> {
        identity.addresses().borrow().get(&TWO).cloned()
    }

    #[tokio::test]
    async fn an_uncommitted_address_is_used_only_if_the_node_responds_there() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let there = listener.local_addr().unwrap().to_string();
        let other_address = "127.0.0.1:2";
        let identity = Identity::new(ONE, None);
        let peers = Peers::new(ONE, Transport::Plain, identity.node_status(), identity.addresses());
        // `expect` gets the state with all entries of the log, committed or not.
        identity.expect(&state(&there, 3));

        let before = state(other_address, 1);
        let sought = identity.publish(&before, &BTreeMap::new());
        assert_eq!(at(&identity).as_deref(), Some(other_address));
        assert_eq!(sought, BTreeMap::from([(TWO, there.clone())]));
        assert_eq!(
            at(&identity).as_deref(),
            Some(other_address),
            "no node was found there yet"
        );

        let node_status = Identity::new(TWO, None).node_status();
        let serving = PeerServer::new(TWO, node_status, LeadershipFeed::default()).serve(listener, &Transport::Plain);
        let found = search(&peers, &sought).await;
        assert_eq!(found, sought);
        identity.publish(&before, &found);
        assert_eq!(at(&identity), Some(there.clone()));

        drop(serving);
        let stranger = BTreeMap::from([(TWO, other_address.to_owned())]);
        assert_eq!(search(&peers, &stranger).await, BTreeMap::new());
        identity.publish(&before, &BTreeMap::new());
        assert_eq!(at(&identity).as_deref(), Some(other_address), "it is where it was");

        // The catalog has caught up.
        let sought = identity.publish(&state(other_address, 3), &found);
        assert_eq!(
            (sought, at(&identity).as_deref()),
            (BTreeMap::new(), Some(other_address))
        );
    }

    #[test]
    fn a_starting_member_reports_its_store_at_once() {
        let store = Uuid::from_u128(7);
        let is_member = |identity: &Identity| {
            let node_status = identity.node_status().borrow().clone();
            node_status.store == Some(store) && node_status.data_dir == DataDirState::Occupied
        };
        assert!(is_member(&Identity::new(ONE, Some(store))));
        let mut state = state("127.0.0.1:2", 0);
        state
            .apply(CatalogCommand::InitializeStore {
                store,
                producers_from: None,
            })
            .unwrap();
        let identity = Identity::new(ONE, None);
        identity.expect(&state);
        assert!(is_member(&identity));
    }

    #[test]
    fn members_find_each_other_after_a_stop_before_a_checkpoint() {
        let identity = Identity::new(ONE, None);
        identity.expect(&state("127.0.0.1:2", 0));
        let sought = identity.publish(&CatalogState::default(), &BTreeMap::new());
        assert_eq!(
            (sought, at(&identity).as_deref()),
            (BTreeMap::new(), Some("127.0.0.1:2"))
        );
    }

    /// Regression test: peers ignored a dropped member at once, so its ranges had no leader until an election.
    #[test]
    fn a_dropped_member_is_heard_until_it_has_left() {
        let mut state = state("127.0.0.1:2", 0);
        let banned = |state: &CatalogState| node_status(state, ONE, None).banned.iter().copied().collect::<Vec<_>>();
        for command in [
            MemberCommand::Joined { node: ONE },
            MemberCommand::Joined { node: TWO },
            MemberCommand::Drop {
                name: format!("m{TWO}"),
            },
        ] {
            state.apply(CatalogCommand::Member(command)).unwrap();
        }
        assert!(state.is_banned(TWO));
        assert_eq!(banned(&state), []);
        state
            .apply(CatalogCommand::Member(MemberCommand::Left { node: TWO }))
            .unwrap();
        assert_eq!(banned(&state), [TWO]);
    }
}
