//! The clustering layer: consensus, the catalog, membership, routing and forwarding. It replicates commands without
//! reading them. Its only knowledge of Kafka is the settings of topics, and the requests that members forward.
//!
//! ```text
//!   broker
//!      |  Range::submit(Payload)            implements: Machine
//!      v                                       ^
//!   raft -----> openraft ----> machine task ---+   apply, in log order
//!                  |
//!                  v
//!   storage: one write-ahead log for all ranges of the node, one fdatasync for all that wait
//! ```

pub mod catalog;
pub mod counters;
pub mod failures;
pub mod forward;
pub mod lease;
pub mod liveness;
pub mod membership;
pub mod peer;
pub mod raft;
pub mod routes;
pub mod timing;
