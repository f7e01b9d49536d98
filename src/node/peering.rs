//! Connections to the other members of the store.

use super::folder_scrub::FolderDamage;
use super::ports::bind;
use super::serve::StopReason;
use crate::config::Cluster;
use broker::Broker;
use cluster::catalog::ReportedAddresses;
use cluster::ids::NodeId;
use cluster::membership::{Identity, Membership, MembershipTasks, StoreHandles, has_declarations};
use cluster::peer::{LeadershipFeed, PeerServer, Peers, Serving};
use cluster::raft::RangeHost;
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;
use tls::MemberCertificate;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use uuid::Uuid;

/// Grace period for a store's adoption request after its members' first calls.
const ADOPTION_GRACE: Duration = Duration::from_secs(1);

/// Time in which the other members learn that this node's folder is damaged, so that no two leave together.
const ANNOUNCE_DELAY: Duration = Duration::from_secs(2);

/// The port for other members, and the node's credentials.
pub(super) struct PeerPort {
    listener: TcpListener,
    pub certificate: Arc<MemberCertificate>,
    seeds: Vec<String>,
    announcement: ReportedAddresses,
}

impl PeerPort {
    /// Listens as configured; `None` if no cluster address is given. `announcement`: the addresses for clients.
    pub async fn bind(config: &Cluster, announcement: ReportedAddresses) -> anyhow::Result<Option<Self>> {
        let (Some(address), Some(credential), Some(key), Some(authority)) = (
            &config.cluster_address,
            &config.cluster_credential,
            &config.cluster_key,
            &config.cluster_authority,
        ) else {
            return Ok(None);
        };
        Ok(Some(Self {
            certificate: Arc::new(MemberCertificate::open(credential, key, authority)?),
            listener: bind(address).await?,
            seeds: config.cluster_members.clone(),
            announcement,
        }))
    }

    /// Duplicates the port, for the node that will open next.
    ///
    /// # Errors
    /// No file descriptors are left.
    pub fn share(&self) -> io::Result<Self> {
        let listener = std::net::TcpListener::from(self.listener.as_fd().try_clone_to_owned()?);
        Ok(Self {
            listener: TcpListener::from_std(listener)?,
            certificate: self.certificate.clone(),
            seeds: self.seeds.clone(),
            announcement: self.announcement.clone(),
        })
    }
}

/// The connections of a node whose ranges are not started.
pub(super) struct Peering {
    port: PeerPort,
    pub peers: Peers,
    pub identity: Identity,
    pub membership: Membership,
}

/// A node without a store. It announces itself, so that a store can adopt it.
pub(super) struct UnjoinedNode {
    pub peers: Peers,
    pub membership: Membership,
    /// Set once members of another store treat this node as their own.
    pub claimed: watch::Receiver<Option<Uuid>>,
    pub serving: Serving,
}

/// A member of a store with its connections.
pub(super) struct ClusterLinks {
    pub membership: Membership,
    pub store: StoreHandles,
    claimed: watch::Receiver<Option<Uuid>>,
    serving: Serving,
    identity: JoinHandle<()>,
    running: Option<MembershipTasks>,
}

impl Peering {
    /// `adopted`: the store that adopted the node's folder.
    pub fn new(port: PeerPort, node: NodeId, adopted: Option<Uuid>) -> Self {
        let identity = Identity::new(node, adopted).with_seeds(&port.seeds);
        let peers = Peers::new(
            node,
            port.certificate.transport(),
            identity.node_status(),
            identity.addresses(),
        );
        let membership = Membership::new(identity.clone(), port.announcement.clone());
        Self {
            port,
            peers,
            identity,
            membership,
        }
    }

    /// Answers peers before the node has a store. `more` adds further services.
    pub fn serve_unjoined(self, more: impl FnOnce(PeerServer) -> PeerServer) -> UnjoinedNode {
        let server = PeerServer::new(
            self.peers.node(),
            self.identity.node_status(),
            LeadershipFeed::default(),
        );
        let server = more(self.membership.serve(server));
        UnjoinedNode {
            claimed: server.claimed(),
            serving: server.serve(self.port.listener, &self.port.certificate.transport()),
            peers: self.peers,
            membership: self.membership,
        }
    }

    /// Answers peers. The node may get its catalog only this way.
    pub fn serve(self, host: &RangeHost, broker: &Broker) -> ClusterLinks {
        let catalog = broker.catalog();
        let server = PeerServer::new(self.peers.node(), self.identity.node_status(), host.feed());
        let server = broker.forward().serve(self.membership.serve(host.serve(server)));
        let claimed = server.claimed();
        let serving = server.serve(self.port.listener, &self.port.certificate.transport());
        ClusterLinks {
            membership: self.membership,
            identity: tokio::spawn(self.identity.follow(catalog.clone(), self.peers.clone())),
            store: StoreHandles {
                catalog: catalog.clone(),
                host: host.clone(),
                peers: self.peers,
                routes: broker.routes().clone(),
            },
            claimed,
            serving,
            running: None,
        }
    }
}

impl ClusterLinks {
    /// Starts the tasks that manage members and ranges.
    pub fn start(&mut self) {
        self.running = Some(self.membership.start(self.store.clone()));
    }

    /// Resolves when another store requests this node, when its members treat the node as their own, or when the node
    /// should give up its damaged folder. Fails when the node was dropped from its store.
    pub async fn stop_reason(&self, damage: FolderDamage) -> anyhow::Result<StopReason> {
        tokio::select! {
            () = self.must_rejoin(damage) => Ok(StopReason::Damaged),
            store = wait_for_store(self.membership.wanted()) => Ok(StopReason::Wanted(store)),
            store = self.claimed() => Ok(StopReason::Claimed(store)),
            () = self.dropped() => Err(super::dropped(self.store.peers.node())),
        }
    }

    /// Resolves when the folder is damaged, and the other members can replace it.
    async fn must_rejoin(&self, mut damage: FolderDamage) {
        while damage.wait_for(Option::is_some).await.is_ok() {
            tokio::time::sleep(ANNOUNCE_DELAY).await;
            if self.membership.may_rejoin(&self.store.catalog.view()) {
                return;
            }
        }
        std::future::pending().await
    }

    /// Resolves when members of another store treat this node as their own, and it has no declarations.
    async fn claimed(&self) -> Uuid {
        let store = wait_for_store(self.claimed.clone()).await;
        // A node that is declared there also gets such calls while its adoption request is under way.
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

    /// Stops everything.
    pub async fn stop(self) {
        drop(self.running);
        self.identity.abort();
        self.serving.stop().await;
    }
}

/// Waits until the channel contains a store.
pub(super) async fn wait_for_store(mut store: watch::Receiver<Option<Uuid>>) -> Uuid {
    match store.wait_for(Option::is_some).await.ok().and_then(|store| *store) {
        Some(store) => store,
        None => std::future::pending().await,
    }
}
