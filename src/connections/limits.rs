//! The limits of the client ports: what each port accepts, and when a connection is too slow.

use super::memory::MemoryBudget;
use cluster::lease::Tenures;
use ipnet::IpNet;
use std::time::Duration;

/// The default limit on the size of one Kafka or Redis request, in bytes. It equals Kafka's `socket.request.max.bytes`.
pub const DEFAULT_MAX_REQUEST_BYTES: u32 = 100 << 20;

/// The default number of requests that a Kafka or Redis connection reads ahead.
pub const DEFAULT_QUEUED_REQUESTS: usize = 64;

/// When memory is short, slow senders are disconnected. A client may send a request at any speed for this long. After
/// that, the request must have arrived at `MIN_RATE` or faster.
pub const GRACE_PERIOD: Duration = Duration::from_secs(2);
/// The minimum rate at which a client must send its request while other requests wait for memory, in bytes per second.
pub(super) const MIN_RATE: u64 = 32 << 10;
/// While other responses wait for memory, a client must read some bytes of its own response at least this often.
pub(super) const READ_PERIOD: Duration = Duration::from_secs(5);
/// The maximum number of unsent bytes that the kernel buffers for a client's socket. A full socket becomes writable
/// again once half of them are sent.
#[cfg(target_os = "linux")]
pub(super) const UNSENT_BYTES: u32 = 128 << 10;

/// The limits of a client port.
#[derive(Clone)]
pub struct PortLimits {
    /// Maximum number of connections. Default 10,000.
    pub connections: usize,
    /// Maximum number of connections per address. Default 5,000.
    pub per_address: usize,
    /// What happens to a new connection that would exceed `connections` or `per_address`. If true, any connection
    /// without an [`EvictionGuard`](crate::EvictionGuard) may be closed to make room. If false (the default), only an
    /// unauthenticated connection without a request in flight may be closed. If there is no such connection, the new
    /// one is refused.
    pub evicts: bool,
    /// If more connections than this are in their TLS handshake or still have to authenticate, the stalled ones among
    /// them are closed. Default 1,000.
    pub unauthenticated: usize,
    /// Time limit for the TLS handshake and a required authentication. Default 10 s.
    pub authentication: Duration,
    /// Idle timeout: a connection without a request for this long is closed. Default 10 minutes.
    pub idle: Duration,
    /// A connection is closed if an incomplete request or a pending response makes no progress for this long. Default
    /// 60 s.
    pub stall: Duration,
    /// Size of the socket's send buffer in bytes; `None` leaves it to the system. Default 512 KiB.
    pub send_buffer: Option<usize>,
    /// Memory for the requests and responses of all connections. One request at a time may exceed it. Several ports can
    /// share a budget. Default: 256 MiB for this port alone.
    pub budget: MemoryBudget,
    /// How long a stopping port waits for requests in progress. Default 5 s.
    pub drain: Duration,
    /// The addresses of load balancers, whose connections must begin with a PROXY header. The limits then apply to the
    /// client in the header. Default: none.
    pub proxies: Vec<IpNet>,
    /// This node's tenures. When a tenure ends, the connections that were opened in it are closed. Default: a single
    /// tenure that never ends.
    pub tenures: Tenures,
}

impl Default for PortLimits {
    fn default() -> Self {
        Self {
            connections: 10_000,
            per_address: 5_000,
            evicts: false,
            unauthenticated: 1_000,
            authentication: Duration::from_secs(10),
            idle: Duration::from_secs(600),
            stall: Duration::from_secs(60),
            send_buffer: Some(512 << 10),
            budget: MemoryBudget::new(MemoryBudget::DEFAULT_BYTES as usize),
            drain: Duration::from_secs(5),
            proxies: Vec::new(),
            tenures: Tenures::default(),
        }
    }
}
