//! Communication between the nodes of a store: gRPC over mutual TLS.
//!
//! ```text
//!   raft, membership, forward                     (through their own services)
//!        |  Peers::channel(node, class)                  ^  routes of PeerServer
//!        v                                               |
//!   one connection per peer and class  ---- TLS ---->  server: checks the caller, its store, and the intended node
//! ```
//!
//! Trust: a node that holds a key certified by the store's CA is a node of the store. The node states its own id in the
//! metadata of every call, so the CA must serve this store only. A caller also names the node that it wants to reach,
//! and any other node refuses the call. An address that now belongs to a new node therefore does no harm. `proto/` has
//! the other rules.
//!
//! * [`Peers`]: the client side. It probes its links, and calls through other members if a link is down.
//! * [`PeerServer`]: the server side; other modules add their services.
//! * [`NodeStatus`]: the node's status in its store, watched by both sides.

mod caller_check;
mod credentials;
mod dial;
pub(crate) mod leadership;
mod links;
mod membership;
mod node_status;
mod padding;
mod probe;
mod relay;
mod resolver;
mod round_trips;
mod send_rate;
mod server;
#[cfg(feature = "testing")]
mod simulated_network;
#[cfg(test)]
pub(crate) mod tests;

pub use credentials::{CredentialsError, PeerCredentials, crypto_provider};
pub use dial::{Class, PeerError, Peers, Transport};
pub use leadership::{LeaderReport, LeadershipFeed};
pub use links::BrokenLinks;
pub use membership::Greeting;
pub use node_status::{DataDirState, FormerIds, NodeStatus, ObservedPeer};
pub use round_trips::RoundTrip;
pub use server::{PeerServer, Serving};
#[cfg(feature = "testing")]
pub use simulated_network::{SimulatedNetwork, SimulatedServer};

pub(crate) use caller_check::CallingNode;
pub(crate) use dial::PeerChannel;
