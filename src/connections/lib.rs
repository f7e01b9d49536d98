//! The listener of all client ports, with one set of limits ([`PortLimits`]) and shared memory for requests and
//! responses. It is independent of the protocol, which the caller passes to [`Port::open`].
//!
//! - `Port` accepts connections.
//! - `ConnectionRegistry` limits their number: in total, per address, and before authentication. Once a second, it
//!   closes those that are idle, stalled, or too slow to authenticate.
//! - `ConnectionActivity` records the progress of each connection.
//! - `MemoryBudget` has separate pools for incomplete requests, complete requests and responses.
//! - `PortMetrics` counts why connections were closed.

mod activity;
mod alongside;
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
pub use alongside::write_alongside;
pub use connection_share::{ConnectionShare, TooManyConnections};
pub use memory::{BytePermit, BytePool};
pub use metrics::CloseReason;
pub use port::{LocalEnd, Port, PortMeter, Protocol};
pub use receive_buffer::ReceiveBuffer;
pub use repeat_filter::RepeatFilter;
pub use response_pool::{QuotaHolder, ResponsePool, SMALL_RESPONSE_BYTES};
pub use response_reservation::{MAX_RESPONSE_MEMORY, NoMemory, ResponseReservation, ScratchMemory};
pub use shared_limit::{SharePermit, SharedLimit};
pub use stream::{TrackedStream, send_last};
