//! The client side: addresses, connections, and errors.

use super::NodeStatus;
use super::caller_check::AddIdentity;
use super::credentials::PeerCredentials;
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::NodeId;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

/// Time limit for a TCP connection and for a TLS handshake.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time without a message after which a connection sends a ping. Most connections of an idle member carry nothing else.
const PING_INTERVAL: Duration = Duration::from_secs(4);
/// An unanswered ping closes its connection after this time.
const PING_TIMEOUT: Duration = Duration::from_secs(4);
/// Pauses between checks whether a process has ended.
const END_CHECK_DELAYS: [Duration; 4] = [
    Duration::ZERO,
    Duration::from_millis(10),
    Duration::from_millis(30),
    Duration::from_millis(100),
];
/// HTTP/2 flow-control windows of a stream and of a connection, in bytes. A gigabit link with 100 ms latency holds 12
/// MiB.
pub(super) const WINDOW_BYTES: (u32, u32) = (16 << 20, 64 << 20);
/// Largest HTTP/2 frame accepted.
pub(super) const MAX_FRAME_BYTES: u32 = 256 << 10;

/// The purpose of a connection. Each class has its own connection, so that bulk data can't delay heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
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
    /// at any time: new connections use the new ones.
    Tls(Arc<ArcSwap<PeerCredentials>>),
    /// Plain text, for tests.
    #[cfg(any(test, feature = "testing"))]
    Plain,
    /// No sockets, for simulations.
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
    /// The node's address is unknown.
    #[error("the address of node {0} is unknown")]
    NoAddress(NodeId),
    /// The address is invalid.
    #[error("{address:?} is not a valid peer address: {why}")]
    Address {
        /// The address.
        address: String,
        /// The reason.
        why: String,
    },
    /// No connection, a broken connection, or no answer in time.
    #[error("the peer can't be reached: {0}")]
    Unreachable(String),
    /// Surely not executed: the peer refuses this node, because it expects another store, node or version.
    #[error("the peer refused the call: {0}")]
    Refused(String),
    /// Surely not executed, and never will be: this node was dropped from the peer's store.
    #[error("the peer refused the call: {0}")]
    Dropped(String),
    /// The peer's answer is invalid.
    #[error("the peer's answer can't be read: {0}")]
    Answer(String),
}

impl From<Status> for PeerError {
    fn from(status: Status) -> Self {
        let why = describe(&status);
        match status.code() {
            Code::FailedPrecondition | Code::Unimplemented => Self::Refused(why),
            // Only the check for dropped nodes uses this code.
            Code::PermissionDenied => Self::Dropped(why),
            Code::InvalidArgument => Self::Answer(why),
            _ => Self::Unreachable(why),
        }
    }
}

/// The message of a status with its causes. The reason of a failed connection is deeply nested.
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

/// A connection that adds the node's identity to each call.
pub(crate) type PeerChannel = InterceptedService<Connection, AddIdentity>;

#[cfg(not(feature = "testing"))]
type Connection = tonic::transport::Channel;
#[cfg(feature = "testing")]
type Connection = super::simulated_network::PeerConnection;

/// The node's connections to its peers. Cheap to clone; all clones share their state.
#[derive(Clone)]
pub struct Peers {
    inner: Arc<Inner>,
}

struct Inner {
    node: NodeId,
    transport: Transport,
    node_status: watch::Receiver<NodeStatus>,
    addresses: watch::Receiver<Arc<BTreeMap<NodeId, String>>>,
    links: Mutex<HashMap<(NodeId, Class), Link>>,
}

struct Link {
    address: String,
    /// The channel reconnects with these.
    credentials: Option<Arc<PeerCredentials>>,
    channel: PeerChannel,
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
                links: Mutex::default(),
            }),
        }
    }

    /// This node.
    pub fn node(&self) -> NodeId {
        self.inner.node
    }

    /// See [`NodeStatus::unconfirmed_address`].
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

    /// The connection to a peer. It is opened on first use and reopened after it broke.
    pub(crate) fn channel(&self, node: NodeId, class: Class) -> Result<PeerChannel, PeerError> {
        let (inner, address) = (&*self.inner, self.address(node)?);
        let credentials = inner.transport.credentials();
        let is_current =
            |link: &Link| link.credentials.as_ref().map(Arc::as_ptr) == credentials.as_ref().map(Arc::as_ptr);
        let mut links = inner.links.lock();
        match links.get(&(node, class)) {
            Some(link) if link.address == address && is_current(link) => Ok(link.channel.clone()),
            _ => {
                let channel = self.dial(&address, Some(node), class)?;
                let link = Link {
                    address,
                    credentials,
                    channel: channel.clone(),
                };
                links.insert((node, class), link);
                Ok(channel)
            }
        }
    }

    /// A connection to the node at `address`. If `node` is given, any other node refuses its calls.
    pub(crate) fn connection(&self, address: &str, node: Option<NodeId>) -> Result<PeerChannel, PeerError> {
        self.dial(address, node, Class::Urgent)
    }

    #[cfg_attr(not(feature = "testing"), allow(unused_variables))]
    fn dial(&self, address: &str, node: Option<NodeId>, class: Class) -> Result<PeerChannel, PeerError> {
        let introduce = AddIdentity {
            node: self.inner.node,
            to: node,
            node_status: self.inner.node_status.clone(),
        };
        #[cfg(feature = "testing")]
        if let Transport::Simulated(network) = &self.inner.transport {
            let link = super::simulated_network::SimulatedLink {
                network: network.clone(),
                from: self.inner.node,
                to: address.to_owned(),
                class,
            };
            return Ok(InterceptedService::new(Connection::Simulated(link), introduce));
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
        let tls = credentials.map(|credentials| credentials.client.clone().domain_name(host).timeout(CONNECT_TIMEOUT));
        let scheme = if tls.is_some() { "https" } else { "http" };
        let mut endpoint = Endpoint::from_shared(format!("{scheme}://{address}"))
            .map_err(|error| bad(error.to_string()))?
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_nodelay(true)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(WINDOW_BYTES.0)
            .initial_connection_window_size(WINDOW_BYTES.1)
            .max_frame_size(MAX_FRAME_BYTES);
        if let Some(tls) = tls {
            endpoint = endpoint.tls_config(tls).map_err(|error| bad(error.to_string()))?;
        }
        let channel = endpoint.connect_lazy();
        #[cfg(feature = "testing")]
        let channel = Connection::Real(channel);
        Ok(InterceptedService::new(channel, introduce))
    }

    /// Whether connections to the peer's address are refused. Its machine is then reachable, but the peer's process has
    /// ended. Checks several times, because an ending process closes its sockets one by one.
    pub(crate) async fn has_ended(&self, node: NodeId) -> bool {
        let Ok(address) = self.address(node) else {
            return false;
        };
        for pause in END_CHECK_DELAYS {
            tokio::time::sleep(pause).await;
            match self.listens(&address).await {
                Some(false) => return true,
                Some(true) => {}
                // No answer: the machine or the network may be down, and the process may still run.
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
        match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address))
            .await
            .ok()?
        {
            Ok(_) => Some(true),
            Err(error) => (error.kind() == ErrorKind::ConnectionRefused).then_some(false),
        }
    }
}
