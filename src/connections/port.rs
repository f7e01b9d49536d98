//! The listener of all client ports: accepts, limits, monitors and stops connections. A [`Protocol`] serves them.

use super::activity::ConnectionActivity;
use super::disconnect::socket_of;
use super::limits::PortLimits;
use super::listen::{Accepted, ListenSocket};
use super::proxy::{ProxyError, ProxyReader};
use super::registry::ConnectionRegistry;
use super::stream::send_last;
use cluster::lease::{Origin, Tenure};
use futures::FutureExt;
use futures::future::join_all;
use metrics::{CloseReason, Collector};
use prometheus_client::registry::Registry;
use socket2::{SockRef, TcpKeepalive};
use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use storage::tasks;
use tls::{AcceptError, Acceptor, ClientStream};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Instrument;

/// Interval between two checks for idle or stalled connections.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a failed accept: the process is out of file descriptors, and an immediate retry would only spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Pause between two checks whether evicted connections have closed.
const EVICTION_PAUSE: Duration = Duration::from_millis(1);

/// An upper bound on the number of connections in a listener's accept queue.
const MAX_QUEUED: usize = 4096;

/// Measures the traffic and the connections of a port.
pub struct PortMeter {
    registry: Arc<ConnectionRegistry>,
    number: u16,
}

impl PortMeter {
    /// The bytes received and sent since the port was opened.
    pub fn traffic(&self) -> (u64, u64) {
        self.registry.traffic()
    }

    /// The percentage that is used of the port's fullest limit on connections, and a text that identifies that limit.
    pub fn fullest_limit(&self) -> (u64, String) {
        let (percent, client) = self.registry.fullest_limit();
        let from = client.map_or_else(String::new, |client| format!(", from {client}"));
        (percent, format!("port {}{from}", self.number))
    }
}

/// The server's end of a client connection.
#[derive(Clone, Copy, Debug)]
pub struct LocalEnd {
    /// The address that the client connected to.
    pub address: SocketAddr,
    /// The index of the accepting listener among the port's listeners.
    pub listener: usize,
    /// Whether the listener has TLS. A connection without it is then a [probe](Protocol::PLAIN_PROBE).
    pub has_tls: bool,
}

/// The protocol of a port and the state that its connections share.
pub trait Protocol: Send + Sync + 'static {
    /// What log messages call a connection of this protocol.
    const CONNECTION: &'static str;
    /// The response to a connection that is refused because a connection limit is reached. Empty if the protocol has
    /// none.
    const FULL: &'static [u8] = b"";
    /// Response to a client without TLS on a port with TLS; empty if the protocol has none.
    const NEEDS_TLS: &'static [u8] = b"";
    /// The start of the one request that is served without TLS on a port with TLS. The connection must close after it.
    const PLAIN_PROBE: Option<&'static [u8]> = None;

    /// Why a connection has ended.
    type ConnectionEnd: Display + Send;

    /// True if clients need not authenticate.
    fn allows_anonymous(&self) -> bool;

    /// Cancelled when the port stops. Connections then finish the requests in progress.
    fn stopping(&self) -> &CancellationToken;

    /// Serves a connection from `remote` to `local`. The task's current [`Origin`] stands for this connection.
    ///
    /// Before each response, the implementation must call `Origin::wait_for_fences`, so that an abandoned change can't
    /// take effect after the client's newer changes. The returned future must finish when the tenure in which the
    /// connection was opened has ended.
    fn serve(
        self: Arc<Self>,
        stream: &mut ClientStream,
        remote: SocketAddr,
        local: LocalEnd,
        activity: Arc<ConnectionActivity>,
    ) -> impl Future<Output = Self::ConnectionEnd> + Send;

    /// The reason under which the end of a connection is counted and logged; `None` to log it at debug level only.
    fn reason(ended: &Self::ConnectionEnd) -> Option<CloseReason>;
}

/// A running port. Dropping it closes the port and its connections.
pub struct Port {
    registry: Arc<ConnectionRegistry>,
    connections: TaskTracker,
    stopping: CancellationToken,
    closing: CancellationToken,
    accepting: JoinHandle<()>,
    address: Option<SocketAddr>,
}

struct Listener<P> {
    index: usize,
    proxy: ProxyReader,
    protocol: Arc<P>,
    acceptor: Acceptor,
    registry: Arc<ConnectionRegistry>,
    connections: TaskTracker,
    closing: CancellationToken,
}

impl Port {
    /// Serves the connections that `listener` accepts. `acceptor` performs the TLS handshake, if there is one. Needs a
    /// tokio runtime.
    pub fn open(listener: TcpListener, acceptor: Acceptor, protocol: Arc<impl Protocol>, limits: PortLimits) -> Self {
        Self::open_all(vec![(ListenSocket::Tcp(listener), acceptor)], protocol, limits)
    }

    /// Like [`Self::open`], but for several listeners, which share the limits.
    pub fn open_all(sockets: Vec<(ListenSocket, Acceptor)>, protocol: Arc<impl Protocol>, limits: PortLimits) -> Self {
        let registry = Arc::new(ConnectionRegistry::new(limits));
        let connections = TaskTracker::new();
        let closing = CancellationToken::new();
        let address = sockets.first().and_then(|(socket, _)| socket.local_addr());
        let listeners = join_all(sockets.into_iter().enumerate().map(|(index, (socket, acceptor))| {
            let listener = Listener {
                index,
                proxy: ProxyReader::new(&registry.limits),
                protocol: protocol.clone(),
                acceptor,
                registry: registry.clone(),
                connections: connections.clone(),
                closing: closing.clone(),
            };
            Arc::new(listener).accept_all(socket)
        }));
        let reaping = reap(registry.clone());
        Self {
            registry,
            connections,
            stopping: protocol.stopping().clone(),
            closing,
            address,
            accepting: tasks::spawn("listener", async move { drop(tokio::join!(listeners, reaping)) }),
        }
    }

    /// The address of the port's first listener.
    ///
    /// # Panics
    /// If the operating system did not report the address.
    pub fn local_addr(&self) -> SocketAddr {
        self.address.expect("a listener has an address")
    }

    /// The number of open connections.
    pub fn connections(&self) -> usize {
        self.registry.metrics().connections.get() as usize
    }

    /// Registers the connection metrics and those that `register` adds. The port's name is the prefix of all of them.
    pub fn collector_with(
        &self,
        name: &'static str,
        register: impl Fn(&mut Registry) + Send + Sync + 'static,
    ) -> Collector {
        let registry = self.registry.clone();
        Box::new(move |to| {
            let to = to.sub_registry_with_prefix(name);
            registry.metrics().clone().register(to);
            register(to);
        })
    }

    /// Returns a meter that covers all listeners of the port.
    pub fn meter(&self) -> PortMeter {
        PortMeter {
            registry: self.registry.clone(),
            number: self.address.map_or(0, |address| address.port()),
        }
    }

    /// Stops accepting, lets requests in progress finish, and closes the connections that take longer than
    /// [`PortLimits::drain`].
    pub async fn stop(mut self) {
        self.accepting.abort();
        // Wait for the aborted accept task to end, because only then is the listening socket closed.
        let _ = (&mut self.accepting).await;
        self.connections.close();
        self.stopping.cancel();
        // Each connection waits up to `limits.drain` for its running requests. Wait a second longer here, so that it
        // can still send its last response.
        let drain = self.registry.limits.drain + Duration::from_secs(1);
        if tokio::time::timeout(drain, self.connections.wait()).await.is_err() {
            self.closing.cancel();
            self.connections.wait().await;
        }
    }
}

impl Drop for Port {
    fn drop(&mut self) {
        self.accepting.abort();
        self.stopping.cancel();
        self.closing.cancel();
    }
}

impl<P: Protocol> Listener<P> {
    async fn accept_all(self: Arc<Self>, mut listener: ListenSocket) {
        let tenures = &self.registry.limits.tenures;
        let mut tenure = tenures.current();
        loop {
            while self.registry.is_overfull() {
                tokio::time::sleep(EVICTION_PAUSE).await;
            }
            let accepted = tokio::select! {
                biased;
                () = tenure.ended() => {
                    let next = tenures.current();
                    self.accept_queued(&mut listener, &tenure).map(|()| tenure = next)
                }
                accepted = listener.accept() => accepted.map(|accepted| self.accept(accepted, &tenure)),
            };
            if let Err(error) = accepted {
                // No file descriptor is left, or the client disconnected before the accept. In both cases, keep
                // listening.
                self.registry
                    .log
                    .log_limited(|more| tracing::warn!(%error, more, "can't accept a {}", P::CONNECTION));
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }

    /// Accepts the connections that the kernel has queued, and assigns them to `ended`, the tenure that has just ended.
    /// They may have arrived while the process was frozen, so they must not count as part of the new tenure.
    fn accept_queued(self: &Arc<Self>, listener: &mut ListenSocket, ended: &Tenure) -> io::Result<()> {
        for _ in 0..MAX_QUEUED {
            let Some(accepted) = listener.try_accept()? else {
                break;
            };
            // This loop can't wait for evicted connections to close, and the queue may hold more connections than there
            // are free descriptors. A connection of an ended tenure is closed soon anyway.
            if !self.registry.is_overfull() {
                self.accept(accepted, ended);
            }
        }
        Ok(())
    }

    fn accept(self: &Arc<Self>, accepted: Accepted, tenure: &Tenure) {
        let origin = Origin::client(tenure.clone());
        let (stream, remote) = match accepted {
            Accepted::Tcp(stream, remote) => (stream, remote),
            Accepted::Simulated(new) => {
                return self.admit(ClientStream::Simulated(new.stream), new.remote, new.local, origin);
            }
        };
        match configure_socket(&stream, self.registry.limits.send_buffer) {
            Ok(local) if self.proxy.is_proxy(remote) => {
                self.connections
                    .spawn(self.clone().admit_proxied(stream, remote, local, origin));
            }
            Ok(local) => self.admit(ClientStream::Plain(stream), remote, local, origin),
            Err(error) => tracing::debug!(%remote, %error, "{} broke right after the accept", P::CONNECTION),
        }
    }

    async fn admit_proxied(
        self: Arc<Self>,
        mut stream: TcpStream,
        remote: SocketAddr,
        local: SocketAddr,
        origin: Origin,
    ) {
        let header = self
            .protocol
            .stopping()
            .run_until_cancelled(self.proxy.read(&mut stream));
        match header.await {
            Some(Ok(Some(client))) => {
                self.admit(ClientStream::Plain(stream), client.source, client.destination, origin)
            }
            Some(Ok(None)) => self.admit(ClientStream::Plain(stream), remote, local, origin),
            Some(Err(error @ ProxyError::Closed(_))) => self.log(remote, None, &error),
            Some(Err(error)) => self.log(remote, Some(CloseReason::ProxyHeader), &error),
            None => {}
        }
    }

    /// Serves a connection in its own task, unless it exceeds a limit.
    fn admit(self: &Arc<Self>, stream: ClientStream, remote: SocketAddr, local: SocketAddr, origin: Origin) {
        let close = self.closing.child_token();
        let is_admitted = !self.acceptor.is_tls() && self.protocol.allows_anonymous();
        let activity = Arc::new(ConnectionActivity::new(is_admitted));
        if let Some(socket) = socket_of(&stream) {
            activity.socket.get_or_init(|| socket);
        }
        let address = remote.ip().to_canonical();
        let slot = match self.registry.enter(address, activity.clone(), close.clone()) {
            Ok(slot) => slot,
            Err(why) => {
                self.registry.log.log_limited(
                    |more| tracing::warn!(%remote, more, ?why, "{} refused: too many connections", P::CONNECTION),
                );
                if !self.acceptor.is_tls()
                    && let ClientStream::Plain(plain) = &stream
                {
                    // Tell the client that the port is full. A failed or partial send is ignored, because the
                    // connection is closed anyway.
                    let _ = SockRef::from(plain).send(P::FULL);
                }
                return;
            }
        };
        let local = LocalEnd {
            address: local,
            listener: self.index,
            has_tls: self.acceptor.is_tls(),
        };
        let port = self.clone();
        let serving = async move {
            origin.scope(port.serve(stream, remote, local, activity, close)).await;
            drop(slot);
        };
        self.connections
            .spawn(serving.instrument(tracing::error_span!("connection", client = %remote)));
    }

    /// Opens and serves a connection, until it ends or `close` is cancelled.
    async fn serve(
        &self,
        stream: ClientStream,
        remote: SocketAddr,
        local: LocalEnd,
        activity: Arc<ConnectionActivity>,
        close: CancellationToken,
    ) {
        let opening = self.protocol.stopping().run_until_cancelled(async {
            match stream {
                ClientStream::Plain(plain) => self.acceptor.open(plain).await,
                open => Ok(open),
            }
        });
        let mut stream = match close.run_until_cancelled(opening).await.flatten() {
            Some(Ok(stream)) => stream,
            Some(Err(AcceptError::PlainText(plain))) if P::PLAIN_PROBE.is_some_and(|probe| has_sent(&plain, probe)) => {
                ClientStream::Plain(plain)
            }
            Some(Err(error)) => {
                let reason = match &error {
                    AcceptError::Closed => None,
                    AcceptError::PlainText(_) => Some(CloseReason::NoTls),
                    AcceptError::Handshake(_) => Some(CloseReason::Handshake),
                };
                self.log(remote, reason, &error);
                if let AcceptError::PlainText(mut stream) = error {
                    send_last(&mut stream, P::NEEDS_TLS).await;
                }
                return;
            }
            None => return,
        };
        activity.stream_opened();
        if self.protocol.allows_anonymous() {
            activity.admit();
        }
        let served = self
            .protocol
            .clone()
            .serve(&mut stream, remote, local, activity.clone());
        if let Some(ended) = close.run_until_cancelled(Box::pin(served)).await {
            self.log(remote, P::reason(&ended), &ended);
        } else if activity.is_evicted()
            && let (ClientStream::Plain(plain), (_, 0)) = (&stream, activity.bytes())
        {
            // This connection was evicted because the port or the client's address had too many connections. No
            // response was sent on it yet, so the client can still be told that the port is full. Errors are ignored:
            // the client may have disconnected.
            let _ = SockRef::from(plain).send(P::FULL);
        }
        Origin::current().wait_for_fences().await;
        if let ClientStream::Tls(encrypted) = &mut stream {
            tls::send_close_notify(encrypted);
        }
    }

    /// Logs that a connection was closed. If `why` is set, counts the close and logs a warning, with at most one
    /// warning a second. Otherwise logs at debug level.
    fn log(&self, remote: SocketAddr, why: Option<CloseReason>, what: &impl Display) {
        let Some(why) = why else {
            return tracing::debug!(%remote, "{} closed: {what}", P::CONNECTION);
        };
        self.registry.closed(why);
        self.registry
            .log
            .log_limited(|more| tracing::warn!(%remote, more, "{} closed: {what}", P::CONNECTION));
    }
}

/// Whether the bytes that have arrived begin with `start`. They stay in the socket.
fn has_sent(stream: &TcpStream, start: &[u8]) -> bool {
    let mut arrived = vec![0; start.len()];
    let count = stream.peek(&mut arrived).now_or_never();
    count.is_some_and(|count| count.is_ok_and(|count| arrived[..count] == *start))
}

/// Closes idle and stalled connections, for ever.
async fn reap(registry: Arc<ConnectionRegistry>) {
    let mut round = storage::clock::ticks(CHECK_INTERVAL);
    loop {
        if round.tick().await.elapsed() > CHECK_INTERVAL / 2 {
            // This process has paused, so all clients look slow. Give them time to make progress.
            tokio::time::sleep(CHECK_INTERVAL).await;
            round = storage::clock::ticks(CHECK_INTERVAL);
        }
        registry.reap();
    }
}

/// Sets the socket options. Returns the local address that the client connected to.
fn configure_socket(stream: &TcpStream, send_buffer: Option<usize>) -> io::Result<SocketAddr> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    if let Some(bytes) = send_buffer {
        // Linux reserves twice this size, to leave room for its own bookkeeping.
        socket.set_send_buffer_size(bytes)?;
    }
    // Limit the unsent bytes, so that the socket becomes writable soon after the client reads. By default, a third of
    // the send buffer must drain first, and a slow client would be disconnected as stalled.
    #[cfg(target_os = "linux")]
    socket.set_tcp_notsent_lowat(super::limits::UNSENT_BYTES)?;
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_secs(60))
        .with_interval(Duration::from_secs(20))
        .with_retries(3);
    socket.set_tcp_keepalive(&keepalive)?;
    stream.local_addr()
}

#[cfg(test)]
mod tests {
    use super::super::stream::TrackedStream;
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpSocket;

    /// A client with a small receive buffer, and the server's end of its connection.
    async fn connected() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpSocket::new_v4().unwrap();
        client.set_recv_buffer_size(4096).unwrap();
        let client = client.connect(listener.local_addr().unwrap()).await.unwrap();
        (client, listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn the_send_buffer_size_is_configured() {
        let (_client, stream) = connected().await;
        let size = || SockRef::from(&stream).send_buffer_size().unwrap();
        let before = size();
        configure_socket(&stream, None).unwrap();
        assert_eq!(size(), before, "its own choice");
        let bytes = 100 << 10;
        configure_socket(&stream, Some(bytes)).unwrap();
        // The kernel may report twice the value.
        assert!((bytes..=2 * bytes).contains(&size()), "{}", size());
    }

    /// Regression: the kernel took nothing more until a third of the send buffer was free, so a client that read 100
    /// kB/s was closed.
    #[tokio::test(start_paused = true)]
    async fn a_slow_but_steady_reader_is_not_closed() {
        let limits = PortLimits::default();
        let (mut client, server) = connected().await;
        configure_socket(&server, Some(1 << 20)).unwrap();
        let activity = Arc::new(ConnectionActivity::new(true));
        activity.request_arrived();
        activity.set_write_memory(16 << 20);
        let mut stream = TrackedStream::new(server, activity.clone());
        let _writing = tokio::spawn(async move { stream.write_all(&[0; 16 << 20]).await });
        let pressure = super::super::memory::MemoryPressure {
            requests: true,
            responses: true,
        };
        let expired = || activity.expired_timeout(&limits, pressure);
        let sent = || activity.bytes().1;
        while sent() == 0 {
            tokio::task::yield_now().await;
        }
        for _ in 0..10 {
            tokio::time::advance(Duration::from_secs(3)).await;
            assert_eq!(expired(), None);
            let before = sent();
            client.read_exact(&mut vec![0; 100 << 10]).await.unwrap();
            while sent() == before {
                tokio::task::yield_now().await;
            }
        }
        // The client has stopped reading.
        tokio::time::advance(Duration::from_secs(6)).await;
        assert_eq!(expired(), Some(CloseReason::SlowReader));
    }
}
