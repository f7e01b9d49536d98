//! A node's durable storage, and the parts that the simulation replaces. It knows neither Raft's algorithm nor the
//! network.
//!
//! ```text
//!   wal: one write-ahead log for all ranges      meta: the database of checkpoints
//!                       |                                    |
//!   fs: the only code that touches files (real, and faulty in memory for tests)
//! ```

mod anchor;
pub mod clock;
pub mod fs;
pub mod histogram;
pub mod ids;
pub mod machine;
pub mod meta;
pub mod planted;
pub mod tasks;
pub mod threads;
pub mod version;
pub mod wal;

/// Whether state machines assert their invariants. They do in all tests, including the simulation. A release build does
/// not, because a failed assertion would crash every replica at the same command, and again whenever a restart replays
/// that command.
pub const CHECKS_INVARIANTS: bool = cfg!(any(debug_assertions, feature = "testing"));
