//! Connections to the other members of the store.

use super::ports::bind;
use crate::config::Cluster;
use crate::data_dir::scrub::DataDirDamage;
use broker::Broker;
use cluster::catalog::ReportedAddresses;
use cluster::lease::Tenures;
use cluster::membership::{Identity, Membership, MembershipTasks, StoreHandles, has_declarations};
use cluster::peer::{DataDirState, LeadershipFeed, PeerServer, Peers, Serving, Transport};
use cluster::raft::RangeHost;
use cluster::timing::Timing;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::NodeId;
use storage::tasks;
use tls::{CaSeparation, MemberCertificate};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use uuid::Uuid;

/// When members of another store start to call this node, it waits this long for them to ask it to join. If they do not
/// ask, the node concludes that it is already a member of their store, and has lost its data.
const ADOPTION_GRACE: Duration = Duration::from_secs(1);

/// A node with a damaged data directory reports the damage to the other members, and waits this long before it discards
/// its data and rejoins. Two damaged members thus learn of each other, and do not both discard their data at once.
const ANNOUNCE_DELAY: Duration = Duration::from_secs(2);

/// Why a running node ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// SIGTERM or SIGINT.
    Signal,
    /// The store with this id has asked the node to join it.
    Wanted(Uuid),
    /// Members of another store, which has this id, treat the node as one of them. This happens, for example, when a
    /// member has lost its disk and restarts with an empty store.
    Claimed(Uuid),
    /// The node stopped in order to join another store, but topics or users were declared in its own store meanwhile.
    /// So it keeps its own store.
    Declined,
    /// The member's data directory is damaged.
    Damaged,
}

/// The port for other members.
#[derive(Clone)]
pub struct PeerPort {
    /// Starts a server on the port. A node runs several servers in sequence while it starts and joins.
    pub listen: Arc<dyn Fn(PeerServer) -> io::Result<Serving> + Send + Sync>,
    /// The transport for calls to other members.
    pub transport: Transport,
    /// The value of `--cluster-members`.
    pub seeds: Vec<String>,
    /// The addresses at which other members might reach this port, best first.
    pub own_addresses: Vec<String>,
    /// The node's addresses for clients.
    pub announcement: ReportedAddresses,
    /// The id of another store that regards this node as its member, although this node runs an empty store of its own.
    /// The node learns the id when a member of that other store calls it. `None` if there was no such call.
    pub claimed: Option<Uuid>,
    /// Tells the client ports when this node was out of contact with the other members.
    pub tenures: Tenures,
    pub timing: Timing,
}

impl PeerPort {
    /// Listens on the cluster address in `config`. Returns `None` if there is no such address.
    pub(super) async fn bind(
        config: &Cluster,
        announcement: ReportedAddresses,
        claimed: Option<Uuid>,
        tenures: Tenures,
        timing: Timing,
        separation: CaSeparation,
    ) -> anyhow::Result<Option<(Self, MemberCertificate)>> {
        let (Some(address), Some(credential), Some(key), Some(ca)) = (
            &config.cluster_address,
            &config.cluster_credential,
            &config.cluster_key,
            &config.cluster_authority,
        ) else {
            return Ok(None);
        };
        let certificate = MemberCertificate::open(credential, key, ca, separation)?;
        let listener = bind(address).await?.into_std()?;
        let number = listener.local_addr()?.port();
        let mut own_addresses = config.cluster_members.clone();
        own_addresses.push(address.clone());
        let path = credential.clone();
        let hosts = storage::threads::blocking(move || tls::certified_hosts(&path)).await?;
        own_addresses.extend(hosts.iter().map(|host| format!("{host}:{number}")));
        let transport = certificate.transport();
        let port = Self {
            listen: Arc::new(move |server| Ok(server.serve(TcpListener::from_std(listener.try_clone()?)?, &transport))),
            transport: certificate.transport(),
            seeds: config.cluster_members.clone(),
            own_addresses,
            announcement,
            claimed,
            tenures,
            timing,
        };
        Ok(Some((port, certificate)))
    }

    /// Serves calls from peers for a node that is not part of a store. `more` adds further services to the server.
    pub(super) fn serve_unjoined(
        &self,
        node: NodeId,
        data_dir: DataDirState,
        more: impl FnOnce(PeerServer) -> PeerServer,
    ) -> io::Result<UnjoinedNode> {
        let Peering {
            peers,
            identity,
            membership,
            ..
        } = Peering::of(self, node, Identity::unjoined(node, data_dir));
        let server = PeerServer::new(node, identity.node_status(), LeadershipFeed::default());
        let server = more(membership.serve(server));
        Ok(UnjoinedNode {
            claimed: server.claimed(),
            serving: (self.listen)(server)?,
            peers,
            membership,
        })
    }
}

/// The connections to other members while the node starts, before its ranges run.
pub(super) struct Peering {
    pub port: PeerPort,
    pub peers: Peers,
    pub identity: Identity,
    pub membership: Membership,
}

/// A node that does not belong to a store yet. It answers calls from peers, so that a store can add it as a member.
pub(super) struct UnjoinedNode {
    pub peers: Peers,
    pub membership: Membership,
    /// Receives the id of a store when members of that store contact this node as if it were already one of them.
    pub claimed: watch::Receiver<Option<Uuid>>,
    pub serving: Serving,
}

/// A running member's connections to the other members, with its peer server and its membership tasks.
pub(super) struct ClusterLinks {
    pub membership: Membership,
    pub store: StoreHandles,
    claimed: watch::Receiver<Option<Uuid>>,
    serving: Serving,
    identity: JoinHandle<()>,
    running: Option<MembershipTasks>,
}

impl Peering {
    /// Prepares the connections to other members. `adopted` is the id of the store that the data directory has joined,
    /// if any.
    pub fn new(port: &PeerPort, node: NodeId, adopted: Option<Uuid>) -> Self {
        let identity = Identity::new(node, adopted).with_seeds(&port.seeds);
        Self::of(port, node, identity.with_own_addresses(&port.own_addresses))
    }

    fn of(port: &PeerPort, node: NodeId, identity: Identity) -> Self {
        let peers = Peers::new(
            node,
            port.transport.clone(),
            identity.node_status(),
            identity.addresses(),
        )
        .with_timing(port.timing);
        let identity = identity.with_peers(&peers);
        let membership = Membership::new(identity.clone(), port.announcement.clone());
        Self {
            port: port.clone(),
            peers,
            identity,
            membership,
        }
    }

    /// Starts to serve calls from peers. A joining node can get its catalog only through these calls.
    pub fn serve(self, host: &RangeHost, broker: &Broker) -> io::Result<ClusterLinks> {
        let catalog = broker.catalog();
        let server = PeerServer::new(self.peers.node(), self.identity.node_status(), host.feed());
        let server = self.peers.serve(server);
        let server = broker.forward().serve(self.membership.serve(host.serve(server)));
        let claimed = server.claimed();
        let reached = server.reached();
        let serving = (self.port.listen)(server)?;
        Ok(ClusterLinks {
            membership: self.membership,
            identity: tasks::spawn(
                "identity",
                self.identity.follow(catalog.clone(), self.peers.clone(), reached),
            ),
            store: StoreHandles {
                catalog: catalog.clone(),
                host: host.clone(),
                peers: self.peers,
                routes: broker.routes().clone(),
                leases: broker.forward().leases(),
            },
            claimed,
            serving,
            running: None,
        })
    }
}

impl ClusterLinks {
    /// Starts the tasks that manage members and ranges.
    pub fn start(&mut self) {
        self.running = Some(self.membership.start(self.store.clone()));
    }

    /// Resolves when the node must restart, for one of three reasons: another store asks the node to join; another
    /// store already treats the node as a member; or the node should discard its damaged data directory. Fails when the
    /// node was dropped from its store.
    pub async fn stop_reason(&self, damage: DataDirDamage) -> anyhow::Result<StopReason> {
        tokio::select! {
            () = self.must_rejoin(damage) => Ok(StopReason::Damaged),
            store = wait_for_store(self.membership.wanted()) => Ok(StopReason::Wanted(store)),
            store = self.claimed() => Ok(StopReason::Claimed(store)),
            () = self.dropped() => Err(super::join::dropped(self.store.peers.node())),
        }
    }

    /// Resolves once the data directory is damaged and the other members can restore its data. The directory may then
    /// be discarded.
    async fn must_rejoin(&self, mut damage: DataDirDamage) {
        let mut logged = String::new();
        while damage.wait_for(Option::is_some).await.is_ok() {
            self.membership.set_damaged_data_dir(true);
            tokio::time::sleep(ANNOUNCE_DELAY).await;
            if damage.borrow().is_none() {
                self.membership.set_damaged_data_dir(false);
                continue;
            }
            let Err(why) = self.membership.may_rejoin(&self.store.catalog.view()) else {
                return;
            };
            if why != logged {
                tracing::warn!("this node keeps serving from its damaged data directory: {why}");
                logged = why;
            }
        }
        std::future::pending().await
    }

    /// Waits until members of another store call this node as if it were their member, and returns that store's id.
    /// Never resolves if this node's own store has declarations.
    async fn claimed(&self) -> Uuid {
        let store = wait_for_store(self.claimed.clone()).await;
        // The calls may only mean that the other store is adding this node as a new member. That store then soon asks
        // the node to join, which `stop_reason` handles separately. Give that request time to arrive first.
        tokio::time::sleep(ADOPTION_GRACE).await;
        if has_declarations(&self.store.catalog.view(), self.store.peers.node()) {
            std::future::pending().await
        } else {
            store
        }
    }

    /// Resolves when other members report that this node was dropped.
    pub async fn dropped(&self) {
        let mut dropped = self.membership.dropped();
        if dropped.wait_for(|dropped| *dropped).await.is_err() {
            std::future::pending().await
        }
    }

    /// Stops the membership tasks and the server for peers.
    pub async fn stop(self) {
        drop(self.running);
        self.identity.abort();
        self.serving.stop().await;
    }
}

/// Waits until the channel contains a store id, and returns the id.
pub(super) async fn wait_for_store(mut store: watch::Receiver<Option<Uuid>>) -> Uuid {
    match store.wait_for(Option::is_some).await.ok().and_then(|store| *store) {
        Some(store) => store,
        None => std::future::pending().await,
    }
}
