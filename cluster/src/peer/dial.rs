//! The client side: addresses, connections, and errors.

use super::NodeStatus;
use super::caller_check::AddIdentity;
use super::credentials::PeerCredentials;
use super::links::{BrokenLinks, CallRoute, LinkTable};
use super::relay::RoutedConnection;
use super::resolver::Resolver;
use crate::liveness::Liveness;
use crate::timing::Timing;
use arc_swap::ArcSwap;
use hyper_util::client::legacy::connect::HttpConnector;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, HashMap};
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use storage::ids::NodeId;
use storage::tasks;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

/// The time limit for opening a TCP connection. It does not follow the lease, because the kernel accepts connections
/// for a paused process. It also limits the TLS handshake of an incoming connection, which may come from a stranger.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time without a message after which a connection sends a ping.
const PING_INTERVAL: Duration = Duration::from_secs(3);
/// The pauses between the checks of whether a peer's process has ended.
const END_CHECK_DELAYS: [Duration; 4] = [
    Duration::ZERO,
    Duration::from_millis(10),
    Duration::from_millis(30),
    Duration::from_millis(100),
];
/// The HTTP/2 flow-control windows of a stream and of a connection, in bytes. The stream's window is large enough to
/// fill a gigabit link with 100 ms latency, which has 12 MiB in flight.
pub(super) const WINDOW_BYTES: (u32, u32) = (16 << 20, 64 << 20);
/// Largest HTTP/2 frame accepted.
pub(super) const MAX_FRAME_BYTES: u32 = 256 << 10;

/// The purpose of a connection. Each class has its own connection, so that bulk data can't delay heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, strum::Display, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum Class {
    /// Heartbeats, votes, leader transfers and status: small and urgent.
    Urgent,
    /// Log entries.
    Replication,
    /// Snapshots and segments.
    Bulk,
    /// Forwarded client requests.
    Forward,
}

/// The transport between peers.
#[derive(Clone, Debug)]
pub enum Transport {
    /// Mutual TLS. The server's certificate must match the host of the dialled address. The credentials may be replaced
    /// at any time, and new connections use the new credentials.
    Tls(Arc<ArcSwap<PeerCredentials>>),
    /// Plain text, for tests.
    #[cfg(any(test, feature = "testing"))]
    Plain,
    /// An in-process network without sockets, for simulations.
    #[cfg(feature = "testing")]
    Simulated(Arc<dyn super::SimulatedNetwork>),
}

impl Transport {
    /// The current credentials; `None` without TLS.
    pub(super) fn credentials(&self) -> Option<Arc<PeerCredentials>> {
        match self {
            Self::Tls(credentials) => Some(credentials.load_full()),
            #[cfg(any(test, feature = "testing"))]
            _ => None,
        }
    }
}

/// Why a call to a peer failed. Unless the peer refused it, the call may have been executed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PeerError {
    #[error("the address of node {0} is unknown")]
    NoAddress(NodeId),
    /// Certainly not executed: the link to the node is down, and no other member offers a path.
    #[error("node {0} can't be reached directly or through another member")]
    NoPath(NodeId),
    #[error("{address:?} is not a valid peer address: {why}")]
    Address { address: String, why: String },
    /// The connection failed or broke, or no response arrived in time.
    #[error("the peer can't be reached: {0}")]
    Unreachable(String),
    /// The call was certainly not executed: the peer refused it, because the peer expects another store, node or
    /// version.
    #[error("the peer refused the call: {0}")]
    Refused(String),
    /// Certainly not executed, and a retry will fail, too: this node was dropped from the peer's store.
    #[error("the peer refused the call: {0}")]
    Dropped(String),
    #[error("the peer's response can't be read: {0}")]
    InvalidResponse(String),
}

impl From<Status> for PeerError {
    fn from(status: Status) -> Self {
        let why = describe(&status);
        match status.code() {
            Code::FailedPrecondition | Code::Unimplemented => Self::Refused(why),
            // Peers return this status code only to a node that was dropped from the store.
            Code::PermissionDenied => Self::Dropped(why),
            Code::InvalidArgument => Self::InvalidResponse(why),
            _ => Self::Unreachable(why),
        }
    }
}

/// The message of a status, followed by its causes. The causes are needed because the reason for a failed connection is
/// deeply nested.
fn describe(status: &Status) -> String {
    let mut text = status.message().to_string();
    for error in std::iter::successors(std::error::Error::source(status), |error| error.source()) {
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
    }
    text
}

/// A gRPC connection to a peer. It adds this node's identity to the metadata of each call.
pub(crate) type PeerChannel = InterceptedService<RoutedConnection, AddIdentity>;

#[cfg(not(feature = "testing"))]
pub(super) type Connection = tonic::transport::Channel;
#[cfg(feature = "testing")]
pub(super) type Connection = super::simulated_network::PeerConnection;

/// The node's connections to its peers. Cheap to clone; all clones share their state.
#[derive(Clone)]
pub struct Peers {
    inner: Arc<Inner>,
    timing: Timing,
}

struct Inner {
    node: NodeId,
    transport: Transport,
    node_status: watch::Receiver<NodeStatus>,
    addresses: watch::Receiver<Arc<BTreeMap<NodeId, String>>>,
    connections: Mutex<HashMap<(NodeId, Class), KeptConnection>>,
    resolver: Resolver,
    liveness: Liveness,
    links: Mutex<LinkTable>,
    broken_links: watch::Sender<BrokenLinks>,
    sent_bytes: Arc<AtomicU64>,
}

struct KeptConnection {
    address: String,
    /// The TLS credentials that this connection uses whenever it reconnects. If the node gets new credentials, the
    /// connection is replaced.
    credentials: Option<Arc<PeerCredentials>>,
    connection: Connection,
}

impl Peers {
    /// `addresses` has the peer address of each node (`host:port`) and may change at any time.
    pub fn new(
        node: NodeId,
        transport: Transport,
        node_status: watch::Receiver<NodeStatus>,
        addresses: watch::Receiver<Arc<BTreeMap<NodeId, String>>>,
    ) -> Self {
        Self {
            inner: Arc::new(Inner {
                node,
                transport,
                node_status,
                addresses,
                connections: Mutex::default(),
                resolver: Resolver::default(),
                links: Mutex::new(LinkTable::new(node)),
                broken_links: watch::Sender::default(),
                liveness: Liveness::default(),
                sent_bytes: Arc::default(),
            }),
            timing: Timing::default(),
        }
    }

    /// Replaces the default time limits. Call this before the first clone is made.
    pub fn with_timing(self, timing: Timing) -> Self {
        Self { timing, ..self }
    }

    pub fn timing(&self) -> Timing {
        self.timing
    }

    pub fn liveness(&self) -> &Liveness {
        &self.inner.liveness
    }

    /// The name by which log lines call a member.
    pub(crate) fn name_of(&self, node: NodeId) -> String {
        self.liveness().name_of(node)
    }

    /// Runs `work` in a task for each other member, from the moment that its address is known until it leaves the
    /// store. Dropping the future ends all tasks.
    ///
    /// After each change, `retain` gets the current members, so that the caller can forget the others.
    pub(crate) async fn for_each_member<F>(
        &self,
        task_name: &'static str,
        work: impl Fn(NodeId) -> F,
        retain: impl Fn(&BTreeMap<NodeId, String>),
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut addresses = self.addresses();
        let mut running: BTreeMap<NodeId, JoinSet<()>> = BTreeMap::new();
        loop {
            let members = addresses.borrow_and_update().clone();
            running.retain(|node, _| members.contains_key(node));
            retain(&members);
            for &node in members.keys().filter(|node| **node != self.node()) {
                running.entry(node).or_insert_with(|| {
                    let mut task = JoinSet::new();
                    tasks::spawn_in(&mut task, task_name, work(node));
                    task
                });
            }
            if addresses.changed().await.is_err() {
                return;
            }
        }
    }

    pub fn node(&self) -> NodeId {
        self.inner.node
    }

    /// This node's address in the catalog, or `None` once an incoming call has confirmed that the address leads to this
    /// process. See [`NodeStatus::unconfirmed_address`].
    pub(crate) fn unconfirmed_address(&self) -> Option<String> {
        self.inner.node_status.borrow().unconfirmed_address.clone()
    }

    /// Nodes with a known address.
    pub(crate) fn known(&self) -> Vec<NodeId> {
        self.inner.addresses.borrow().keys().copied().collect()
    }

    pub(crate) fn address(&self, node: NodeId) -> Result<String, PeerError> {
        let address = self.inner.addresses.borrow().get(&node).cloned();
        address.ok_or(PeerError::NoAddress(node))
    }

    /// Looks up `host:port`.
    pub(crate) async fn resolve(&self, address: &str) -> std::io::Result<Vec<std::net::SocketAddr>> {
        self.inner.resolver.socket_addresses(address).await
    }

    pub(crate) fn addresses(&self) -> watch::Receiver<Arc<BTreeMap<NodeId, String>>> {
        self.inner.addresses.clone()
    }

    /// The members that this node can't call directly.
    pub(crate) fn broken_links(&self) -> watch::Receiver<BrokenLinks> {
        self.inner.broken_links.subscribe()
    }

    /// Counts the bytes of the large messages in this node's calls, as their connections take them.
    pub(super) fn sent_bytes(&self) -> &Arc<AtomicU64> {
        &self.inner.sent_bytes
    }

    pub(super) fn links(&self) -> MutexGuard<'_, LinkTable> {
        self.inner.links.lock()
    }

    /// Applies `change` to the table of this node's network links, and then publishes which members can't be called
    /// directly.
    pub(super) fn change_links<T>(&self, change: impl FnOnce(&mut LinkTable) -> T) -> T {
        let mut links = self.links();
        let result = change(&mut links);
        let broken = links.broken();
        if *self.inner.broken_links.borrow() != broken {
            self.inner.broken_links.send_replace(broken);
        }
        result
    }

    /// Forgets former members. A connection to such a member closes when its last call ends.
    pub(super) fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        self.inner.connections.lock().retain(|(node, _), _| is_member(*node));
        self.change_links(|links| links.retain(is_member));
    }

    /// Makes further calls to a peer open new connections.
    pub(super) fn disconnect(&self, node: NodeId) {
        self.inner.connections.lock().retain(|(to, _), _| *to != node);
    }

    /// The channel for one call to a peer: direct, or through other members if the direct link is down.
    pub(crate) fn channel(&self, node: NodeId, class: Class) -> Result<PeerChannel, PeerError> {
        let route = self.links().route(node, class).ok_or(PeerError::NoPath(node))?;
        self.channel_along(route, class)
    }

    pub(super) fn channel_along(&self, route: CallRoute, class: Class) -> Result<PeerChannel, PeerError> {
        let first = route.path[0];
        Ok(self.with_identity(self.along(route, class)?, Some(first)))
    }

    /// The channel for a direct call, even if the link is down.
    pub(super) fn direct_channel(&self, node: NodeId, class: Class) -> Result<PeerChannel, PeerError> {
        let connection = RoutedConnection::direct(self.kept_connection(node, class)?);
        Ok(self.with_identity(connection, Some(node)))
    }

    /// Like [`Self::direct_channel`], on a new connection.
    pub(super) fn new_direct_channel(&self, node: NodeId) -> Result<PeerChannel, PeerError> {
        let connection = self.dial(&self.address(node)?, Class::Urgent, self.inner.resolver.or_last_known())?;
        Ok(self.with_identity(RoutedConnection::direct(connection), Some(node)))
    }

    /// The connection on which this node relays another member's call to the peer `node`.
    pub(super) fn relay_connection(&self, node: NodeId, class: Class) -> Result<RoutedConnection, PeerError> {
        let route = self.links().direct_route(node, class).ok_or(PeerError::NoPath(node))?;
        self.along(route, class)
    }

    /// A new connection to the node at `address`. If `node` is given, a node with any other id refuses the calls.
    pub(crate) fn connection(&self, address: &str, node: Option<NodeId>) -> Result<PeerChannel, PeerError> {
        let connection = RoutedConnection::direct(self.dial(address, Class::Urgent, self.inner.resolver.clone())?);
        Ok(self.with_identity(connection, node))
    }

    fn along(&self, route: CallRoute, class: Class) -> Result<RoutedConnection, PeerError> {
        let connection = self.kept_connection(route.path[0], route.class)?;
        let padding = self.links().padding(route.path[0]);
        let sent_bytes = self.sent_bytes().clone();
        Ok(RoutedConnection::along(connection, route, class, padding, sent_bytes))
    }

    fn with_identity(&self, connection: RoutedConnection, to: Option<NodeId>) -> PeerChannel {
        let identity = AddIdentity {
            node: self.inner.node,
            to,
            node_status: self.inner.node_status.clone(),
        };
        InterceptedService::new(connection, identity)
    }

    /// The connection to a peer. It is opened on first use and reopened after it broke.
    fn kept_connection(&self, node: NodeId, class: Class) -> Result<Connection, PeerError> {
        let inner = &*self.inner;
        let address = self.address(node)?;
        let credentials = inner.transport.credentials();
        let is_current =
            |kept: &KeptConnection| kept.credentials.as_ref().map(Arc::as_ptr) == credentials.as_ref().map(Arc::as_ptr);
        let mut connections = inner.connections.lock();
        match connections.get(&(node, class)) {
            Some(kept) if kept.address == address && is_current(kept) => Ok(kept.connection.clone()),
            _ => {
                let connection = self.dial(&address, class, inner.resolver.or_last_known())?;
                let kept = KeptConnection {
                    address,
                    credentials,
                    connection: connection.clone(),
                };
                connections.insert((node, class), kept);
                Ok(connection)
            }
        }
    }

    #[cfg_attr(not(feature = "testing"), allow(unused_variables))]
    fn dial(&self, address: &str, class: Class, resolver: Resolver) -> Result<Connection, PeerError> {
        #[cfg(feature = "testing")]
        if let Transport::Simulated(network) = &self.inner.transport {
            let link = super::simulated_network::SimulatedLink {
                network: network.clone(),
                from: self.inner.node,
                to: address.to_owned(),
                class,
            };
            return Ok(Connection::Simulated(link));
        }
        let bad = |why: String| PeerError::Address {
            address: address.into(),
            why,
        };
        let (host, port) = address.rsplit_once(':').ok_or_else(|| bad("it has no port".into()))?;
        port.parse::<u16>()
            .map_err(|_| bad("its port is not a number below 65536".into()))?;
        let host = host
            .strip_prefix('[')
            .map_or(host, |h| h.strip_suffix(']').unwrap_or(h));
        let credentials = self.inner.transport.credentials();
        let handshake = self.timing.response();
        let tls = credentials.map(|credentials| credentials.client.clone().domain_name(host).timeout(handshake));
        let scheme = if tls.is_some() { "https" } else { "http" };
        let mut endpoint = Endpoint::from_shared(format!("{scheme}://{address}"))
            .map_err(|error| bad(error.to_string()))?
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(self.timing.ping())
            .keep_alive_while_idle(true)
            .initial_stream_window_size(WINDOW_BYTES.0)
            .initial_connection_window_size(WINDOW_BYTES.1)
            .max_frame_size(MAX_FRAME_BYTES);
        if let Some(tls) = tls {
            endpoint = endpoint.tls_config(tls).map_err(|error| bad(error.to_string()))?;
        }
        let mut connector = HttpConnector::new_with_resolver(resolver);
        connector.enforce_http(false);
        connector.set_nodelay(true);
        connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let channel = endpoint.connect_with_connector_lazy(connector);
        #[cfg(feature = "testing")]
        let channel = Connection::Real(channel);
        Ok(channel)
    }

    /// Whether the peer's process has ended. A refused connection proves this: the machine is reachable, but nothing
    /// listens at the peer's address. Checks several times, because an exiting process closes its sockets one by one.
    pub(crate) async fn has_ended(&self, node: NodeId) -> bool {
        let Ok(address) = self.address(node) else {
            return false;
        };
        for pause in END_CHECK_DELAYS {
            tokio::time::sleep(pause).await;
            match self.listens(&address).await {
                Some(false) => return true,
                Some(true) => {}
                // No response: the machine or the network may be down, and the process may still run.
                None => return false,
            }
        }
        false
    }

    async fn listens(&self, address: &str) -> Option<bool> {
        #[cfg(feature = "testing")]
        if let Transport::Simulated(network) = &self.inner.transport {
            return network.listens(self.inner.node, address);
        }
        let connecting = async {
            let addresses = self.inner.resolver.socket_addresses(address).await?;
            TcpStream::connect(addresses.as_slice()).await
        };
        match tokio::time::timeout(CONNECT_TIMEOUT, connecting).await.ok()? {
            Ok(_) => Some(true),
            Err(error) => (error.kind() == ErrorKind::ConnectionRefused).then_some(false),
        }
    }
}
