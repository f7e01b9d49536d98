//! The listener of all client ports, with one set of limits ([`PortLimits`]) and shared memory for requests and
//! responses. It knows no protocol: a port is given one ([`Port::open`]).
//!
//! ```text
//!   Port: accepted -> ConnectionRegistry::enter (total, per address, unauthenticated) -> ConnectionActivity: its progress
//!                          ^ reap, once a second: idle, stalled, not authenticated            PortMetrics: why it was closed
//!   bytes arrive -> MemoryBudget::arriving -> complete -> MemoryBudget::memory -> response -> MemoryBudget::responses
//! ```

mod activity;
mod connection_share;
mod disconnect;
mod limits;
mod listen;
mod memory;
mod memory_shares;
mod port;
mod proxy;
pub mod rate_limited_log;
mod receive_buffer;
mod registry;
mod repeat_filter;
mod response_pool;
mod response_reservation;
mod shared_limit;
mod stream;

pub use limits::{DEFAULT_MAX_REQUEST_BYTES, DEFAULT_QUEUED_REQUESTS, PortLimits};
pub use listen::{ListenSocket, SimulatedConnection};
pub use memory::MemoryBudget;

pub use activity::{ConnectionActivity, EvictionGuard, RequestMemoryGuard};
pub use connection_share::{ConnectionShare, TooManyConnections};
pub use memory::{BytePermit, BytePool};
pub use metrics::CloseReason;
pub use port::{LocalEnd, Port, Protocol, TrafficMeter};
pub use receive_buffer::ReceiveBuffer;
pub use repeat_filter::RepeatFilter;
pub use response_pool::{QuotaHolder, ResponsePool, SMALL_RESPONSE_BYTES};
pub use response_reservation::{MAX_RESPONSE_MEMORY, NoMemory, ResponseReservation};
pub use shared_limit::{SharePermit, SharedLimit};
pub use stream::{TrackedStream, send_last};
