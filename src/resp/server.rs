//! The RESP server: the shared state of its connections, and how each is served.

use super::call::{RespContext, RespPeer};
use super::config::RespConfig;
use super::connection::{self, RespEnd};
use super::decode::ProtocolError;
use super::watch::{self, CatalogChanges};
use auth::Auth;
use broker::Broker;
use connections::{CloseReason, ConnectionActivity, LocalEnd, Port, Protocol, TrackedStream};
use metrics::{Collector, RespMetrics};
use ql::exec::MessageWriter;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use storage::tasks;
use tls::{Acceptor, ClientStream};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// A running RESP port. Dropping it closes the port and its connections.
pub struct RespServer {
    /// The listener and its connections.
    pub port: Port,
    pub(crate) shared: Arc<RespContext>,
}

impl RespServer {
    /// Starts serving the connections that `listener` accepts. `acceptor` does the TLS handshake, if the port has TLS.
    pub fn start(
        listener: TcpListener,
        acceptor: Acceptor,
        config: RespConfig,
        broker: Arc<Broker>,
        writer: Arc<MessageWriter>,
        auth: Arc<Auth>,
    ) -> Self {
        let limits = config.port.clone();
        let shared = Arc::new(RespContext {
            broker,
            writer,
            auth,
            budget: limits.budget.clone(),
            changes: CatalogChanges::default(),
            metrics: RespMetrics::default(),
            clients: AtomicU64::new(0),
            stopping: CancellationToken::new(),
            config,
        });
        let watching = watch::watch_catalog(shared.clone());
        tasks::spawn(
            "resp-catalog-watch",
            shared.stopping.clone().run_until_cancelled_owned(watching),
        );
        let port = Port::open(listener, acceptor, shared.clone(), limits);
        Self { port, shared }
    }

    /// Returns the collector of the port's metrics.
    pub fn collector(&self) -> Collector {
        let metrics = self.shared.metrics.clone();
        self.port.collector_with("resp", move |to| metrics.register(to))
    }
}

impl Protocol for RespContext {
    const CONNECTION: &'static str = "RESP connection";
    const FULL: &'static [u8] = b"-ERR max number of clients reached\r\n";

    type ConnectionEnd = RespEnd;

    fn allows_anonymous(&self) -> bool {
        self.is_open()
    }

    fn stopping(&self) -> &CancellationToken {
        &self.stopping
    }

    async fn serve(
        self: Arc<Self>,
        stream: &mut ClientStream,
        remote: SocketAddr,
        _local: LocalEnd,
        activity: Arc<ConnectionActivity>,
    ) -> RespEnd {
        let stream = TrackedStream::new(stream, activity.clone());
        connection::serve(stream, &RespPeer::new(self, remote), activity).await
    }

    fn reason(ended: &RespEnd) -> Option<CloseReason> {
        match ended {
            RespEnd::Closed | RespEnd::Stopping | RespEnd::Late | RespEnd::Io(_) | RespEnd::Revoked => None,
            RespEnd::Malformed(ProtocolError::Size(_) | ProtocolError::Arguments(_)) => Some(CloseReason::Request),
            RespEnd::TooManyConnections(_) => Some(CloseReason::Share),
            RespEnd::Malformed(_) => Some(CloseReason::Frame),
        }
    }
}
