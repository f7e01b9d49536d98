//! tessaridb: a durable message store that unchanged Kafka clients use as their broker.
//!
//! This crate is the program. [`config`] reads the command line, and [`node`] creates, starts and stops all other
//! parts. Those parts are crates of their own. These are the main ones, from the clients down to the disk:
//!
//! | directory | responsibility |
//! |---|---|
//! | `src/kafka`, `src/resp`, `src/http` | protocol servers, which do not depend on each other |
//! | `src/ql` | TessariQL: parser and execution |
//! | `src/groups`, `src/backup` | the group coordinator; backup and restore |
//! | `src/auth` | authentication, permissions and quotas |
//! | `src/broker` | Kafka semantics: offsets, idempotent producers, committed offsets, retention |
//! | `src/log` | partition logs |
//! | `cluster` | replication with Raft, the catalog, membership |
//! | `cluster/storage` | the write-ahead log, checkpoints, and all file access |
//!
//! `docs/internals/architecture.md` lists all parts, and follows a produce and a fetch through them.

pub mod config;
pub mod node;
