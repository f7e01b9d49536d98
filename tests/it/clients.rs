//! Unmodified client libraries against a node: librdkafka (Rust and Python), kafka-python, aiokafka, kcat, and Java's.
//!
//! The tests install pinned versions of the clients. If `CI` is set, no client is skipped.
//!
//! * [`install`]: the Python environment, Java's class path, and kcat;
//! * [`record`]: the records of the tests, in the format of the client programs;
//! * [`sign_in`]: users, over SASL;
//! * [`stock`]: produces and consumes with each of the clients;
//! * [`stored`]: the stored batches of a partition.

mod example;
mod groups;
pub(crate) mod install;
mod pairs;
mod placement;
pub(crate) mod record;
pub(crate) mod sign_in;
pub(crate) mod stock;
mod stored;
