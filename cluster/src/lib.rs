//! The clustering layer: storage, consensus, membership and routing. It knows nothing of Kafka.
//!
//! ```text
//!   broker (crate tessaridb)
//!      |  Range::submit(Payload)            implements: Machine
//!      v                                       ^
//!   raft -----> openraft ----> machine task ---+   apply, in log order
//!                  |
//!                  v
//!   wal: one write-ahead log for all groups of the node, one fdatasync for all that wait
//!                  |
//!                  v
//!   fs: the only code that touches files (real, and faulty in memory for tests)
//! ```

mod anchor;
pub mod catalog;
pub mod clock;
pub mod forward;
pub mod fs;
pub mod histogram;
pub mod ids;
pub mod machine;
pub mod membership;
pub mod meta;
pub mod peer;
pub mod planted;
pub mod raft;
pub mod routes;
pub mod threads;
pub mod wal;
