//! The server side: one listener, TLS, and the services of all modules that peers may call.

use super::NodeStatus;
use super::caller_check::CallerCheck;
use super::credentials::PeerCredentials;
use super::dial::{CONNECT_TIMEOUT, MAX_FRAME_BYTES, Transport, WINDOW_BYTES};
use super::leadership::LeadershipFeed;
use super::membership;
use crate::timing::Timing;
use arc_swap::ArcSwap;
use futures::{FutureExt, Stream, StreamExt};
use proto::membership_server::MembershipServer;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use storage::fs::DescriptorBudget;
use storage::ids::NodeId;
use storage::tasks;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::AbortOnDropHandle;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use uuid::Uuid;

/// How long running calls may take to end after the server stops.
const STOP_GRACE: Duration = Duration::from_millis(500);
/// The maximum number of concurrent calls of one peer. It is high because each forwarded client request occupies a call
/// while it waits. The client ports already limit the number of these requests.
const MAX_CALLS: u32 = 1 << 20;
/// The HTTP/2 limit on calls that a peer has cancelled before they were handled. Exceeding it closes the connection,
/// which fails all other calls too. The default is meant for untrusted clients and is too low here, because overloaded
/// members cancel many calls.
const MAX_CANCELLED_CALLS: usize = 10_000;
/// The interval of keep-alive pings, and the time after which a ping without a response closes the connection. The
/// caller judges the connection, so the server only frees those that are dead whatever the caller's lease.
const KEEP_ALIVE: (Duration, Duration) = (Duration::from_secs(5), Timing::MAX_LEASE);

/// Pause after an error of the listener, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The services for peers. Let each module add its services, and then call [`PeerServer::serve`].
pub struct PeerServer {
    caller_check: CallerCheck,
    routes: Routes,
}

/// A running server. Stops when dropped.
pub struct Serving {
    stop: DropGuard,
    task: AbortOnDropHandle<()>,
}

impl PeerServer {
    /// Creates a server with one service, which responds to `Hello` calls and tells other members who leads each range.
    pub fn new(node: NodeId, node_status: watch::Receiver<NodeStatus>, feed: LeadershipFeed) -> Self {
        let caller_check = CallerCheck::new(node, node_status);
        let hello = membership::Service {
            caller_check: caller_check.clone(),
            feed,
        };
        let routes = Routes::default();
        Self { caller_check, routes }.for_other_stores(|server| server.with(MembershipServer::new(hello)))
    }

    /// Adds a gRPC service that members of the store may call. Its handlers find the
    /// [`CallingNode`](super::CallingNode) in the request's extensions.
    pub(crate) fn with<S>(mut self, service: S) -> Self
    where
        S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>
            + NamedService
            + Clone
            + Send
            + Sync
            + 'static,
        S::Future: Send + 'static,
    {
        let guarded = InterceptedService::new(service, self.caller_check.clone());
        self.routes = self.routes.add_service(guarded);
        self
    }

    /// Calls `add` to register services that any node may call, even a node without a store or of another store. Nodes
    /// that were dropped from this store are still refused.
    pub(crate) fn for_other_stores(mut self, add: impl FnOnce(Self) -> Self) -> Self {
        self.caller_check.allow_other_stores = true;
        let mut server = add(self);
        server.caller_check.allow_other_stores = false;
        server
    }

    /// Watches for calls from another store that expects one of its own members at this address. The value is that
    /// store's id. Either this node was that member and lost its disk, or it has taken over that member's address.
    pub fn claimed(&self) -> watch::Receiver<Option<Uuid>> {
        self.caller_check.claimed.subscribe()
    }

    /// Watches whether a call from this node's store has arrived. Such a call proves that the node's address in the
    /// catalog leads to this process.
    pub fn reached(&self) -> watch::Receiver<bool> {
        self.caller_check.reached.subscribe()
    }

    /// The services, for calls through a [`SimulatedNetwork`](super::SimulatedNetwork).
    #[cfg(feature = "testing")]
    pub fn simulated(self) -> super::SimulatedServer {
        super::SimulatedServer(self.routes.prepare())
    }

    /// Serves on `listener` until the returned handle is stopped or dropped.
    pub fn serve(self, listener: TcpListener, transport: &Transport) -> Serving {
        let mut server = Server::builder()
            .initial_stream_window_size(WINDOW_BYTES.0)
            .initial_connection_window_size(WINDOW_BYTES.1)
            .max_frame_size(MAX_FRAME_BYTES)
            .max_concurrent_streams(MAX_CALLS)
            .http2_max_pending_accept_reset_streams(Some(MAX_CANCELLED_CALLS))
            .http2_keepalive_interval(Some(KEEP_ALIVE.0))
            .http2_keepalive_timeout(Some(KEEP_ALIVE.1));
        let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let router = server.add_routes(self.routes);
        let shutdown = stop.clone().cancelled_owned();
        let served = match transport {
            Transport::Tls(credentials) => {
                let incoming = encrypted(incoming, credentials.clone());
                router.serve_with_incoming_shutdown(incoming, shutdown).boxed()
            }
            #[cfg(any(test, feature = "testing"))]
            _ => router.serve_with_incoming_shutdown(incoming, shutdown).boxed(),
        };
        let task = tasks::spawn("peer-server", async move {
            tokio::select! {
                served = served => if let Err(error) = served {
                    tracing::error!(%error, "the peer server failed: peers can no longer reach this node");
                },
                () = async {
                    stopped.cancelled().await;
                    tokio::time::sleep(STOP_GRACE).await;
                } => {}
            }
        });
        let stop = stop.drop_guard();
        let task = AbortOnDropHandle::new(task);
        Serving { stop, task }
    }
}

/// The connections whose TLS handshake succeeds. Each handshake uses the current credentials.
fn encrypted(
    incoming: TcpIncoming,
    credentials: Arc<ArcSwap<PeerCredentials>>,
) -> impl Stream<Item = io::Result<TlsStream<TcpStream>>> {
    let handshakes = incoming.map(move |accepted| {
        let credentials = credentials.load_full();
        let acceptor = TlsAcceptor::from(credentials.server.clone());
        async move {
            let Ok(stream) = accepted else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                return None;
            };
            let opened = tokio::time::timeout(CONNECT_TIMEOUT, acceptor.accept(stream))
                .await
                .ok()?;
            opened
                .inspect_err(|error| tracing::debug!(%error, "no TLS handshake with a peer"))
                .ok()
                .filter(|stream| !credentials.is_client(stream.get_ref().1.peer_certificates().unwrap_or_default()))
                .map(Ok)
        }
    });
    handshakes
        .buffer_unordered(DescriptorBudget::get().peer_handshakes)
        .filter_map(std::future::ready)
}

impl Serving {
    /// A handle for a server that has no listener, because a [`SimulatedNetwork`](super::SimulatedNetwork) calls its
    /// services directly. Stopping this handle has no effect.
    #[cfg(feature = "testing")]
    pub fn simulated() -> Self {
        Self {
            stop: CancellationToken::new().drop_guard(),
            task: AbortOnDropHandle::new(tasks::spawn("peer-server", async {})),
        }
    }

    /// Accepts no more calls and waits briefly for running ones. Streams are cut.
    pub async fn stop(self) {
        drop(self.stop);
        if let Err(error) = self.task.await {
            tracing::warn!(%error, "the peer server did not stop cleanly");
        }
    }
}
