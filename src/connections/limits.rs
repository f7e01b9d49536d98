//! The limits of the client ports: what each port accepts, and when a connection is too slow.

use super::memory::MemoryBudget;
use cluster::lease::Tenures;
use ipnet::IpNet;
use std::time::Duration;

/// While requests wait for memory, an incomplete one must arrive at `MIN_RATE` bytes a second after this time.
pub const GRACE_PERIOD: Duration = Duration::from_secs(2);
pub(super) const MIN_RATE: u64 = 32 << 10;
/// While responses wait for memory, a client must read something of its response in each such period.
pub(super) const READ_PERIOD: Duration = Duration::from_secs(5);
/// Bytes that the kernel holds for a client that does not read. It reports progress after half of them.
#[cfg(target_os = "linux")]
pub(super) const UNSENT_BYTES: u32 = 128 << 10;

/// The limits of a client port.
#[derive(Clone)]
pub struct PortLimits {
    /// Maximum number of connections. Default 16,384.
    pub connections: usize,
    /// Maximum number of connections per address. Default 16,384.
    pub per_address: usize,
    /// Whether a connection beyond these two limits evicts one without an [`EvictionGuard`](crate::EvictionGuard).
    /// By default, it evicts only a silent one that has not authenticated, or is refused.
    pub evicts: bool,
    /// Maximum number of connections in their TLS handshake or before a required authentication. Default 1,000.
    pub unauthenticated: usize,
    /// Time limit for the TLS handshake and a required authentication. Default 10 s.
    pub authentication: Duration,
    /// Idle timeout: a connection without a request for this long is closed. Default 10 minutes.
    pub idle: Duration,
    /// Stall timeout: a connection is closed if an incomplete request or a pending response makes no progress. Default
    /// 60 s.
    pub stall: Duration,
    /// Size of the socket's send buffer in bytes; `None` leaves it to the system. Default 512 KiB.
    pub send_buffer: Option<usize>,
    /// Memory for requests and responses over all connections, which one request may exceed. Ports can share it.
    /// Default: 512 MiB of its own.
    pub budget: MemoryBudget,
    /// How long a stopping port waits for requests in progress. Default 5 s.
    pub drain: Duration,
    /// The addresses of load balancers, whose connections must begin with a PROXY header. The limits then apply to the
    /// client in the header. Default: none.
    pub proxies: Vec<IpNet>,
    /// A connection ends with the tenure in which it was opened. Default: one that never ends.
    pub tenures: Tenures,
}

impl Default for PortLimits {
    fn default() -> Self {
        Self {
            connections: 16_384,
            per_address: 16_384,
            evicts: false,
            unauthenticated: 1_000,
            authentication: Duration::from_secs(10),
            idle: Duration::from_secs(600),
            stall: Duration::from_secs(60),
            send_buffer: Some(512 << 10),
            budget: MemoryBudget::new(512 << 20),
            drain: Duration::from_secs(5),
            proxies: Vec::new(),
            tenures: Tenures::default(),
        }
    }
}
