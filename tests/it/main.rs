//! Tests with real processes, sockets and clients, by subject. They are one binary, to link only once.
//!
//! A test that needs more than Rust says so in `#[ignore = "needs Python, Java"]`, and a long one in `#[ignore =
//! "slow"]`. `tests/with-tools` runs both kinds. CONTRIBUTING.md says which script of the CI runs which test.

mod clients;
mod cluster;
mod connect;
mod kafka;
mod operations;
mod queues;
mod resp;
mod security;
mod storage;
mod support;

// Links the patch without which a consumer can deadlock in a failover.
use librdkafka as _;
