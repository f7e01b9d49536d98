//! The RESP port: Redis stream commands (RESP2 and RESP3) over topics.
//!
//! ```text
//!   socket -> decode -> table -> dispatch --+-- session   AUTH, HELLO, PING, ..
//!     ^                                     +-- write     XADD -> ql::exec::MessageWriter (as CREATE), XTRIM -> broker
//!     |                                     +-- groups    XGROUP, XREADGROUP, XACK, .. -> broker::queues
//!     |                                     +-- transaction   MULTI, EXEC, DISCARD
//!     |                                     +-- read, xread   stream -> broker, wherever a partition is led -> entries
//!     +----------- connection <---- reply <-+
//! ```
//!
//! A key is a topic name, a partition is a stream, and an entry's id is its time and position. docs/use/redis.md is the
//! user documentation.

mod barrier;
mod call;
mod command_metrics;
mod config;
mod connection;
mod contract;
mod declare;
mod decode;
mod dispatch;
mod entries;
mod entry_memory;
mod errors;
mod groups;
mod id;
mod keys;
mod last_entries;
mod locks;
mod number;
mod quota;
mod read;
mod reply;
mod server;
mod session;
mod stream;
mod table;
mod transaction;
mod trim;
mod watch;
mod write;
mod xread;

#[cfg(test)]
mod tests;

pub use config::RespConfig;
pub use decode::{Command, CommandDecoder, CommandLimits, ProtocolError};
pub use server::RespServer;
