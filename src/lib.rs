//! tessaridb: a durable message store that unchanged Kafka clients use as their broker.
//!
//! ```text
//!   kafka   http   resp          protocol servers: stateless, independent of each other
//!      \     |     /
//!       \   ql    /              TessariQL
//!        \   |   /              auth: users, sessions and rights
//!      groups |                  consumer group coordinator
//!          \  |
//!          broker                Kafka semantics over ranges
//!          /    \
//!       log      cluster         partition logs | ranges, write-ahead log, catalog, file-system seam
//! ```
//!
//! Each of these is a crate in a folder of `src`. Only [`node`] connects them. docs/internals/architecture.md has an overview.

pub mod config;
pub mod node;
