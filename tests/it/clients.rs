//! Unmodified client libraries against a node: librdkafka (Rust and Python), kafka-python, aiokafka, kcat, and Java's.
//!
//! * [`ecosystem`], [`kafka_tools`]: programs that are built on the clients;
//! * [`record`]: the records of the tests, in the format of the client programs;
//! * [`authentication`], [`certificates`]: users, by SASL and by client certificates;
//! * [`stock`]: produces and consumes with each of the clients;
//! * [`stored`]: the stored batches of a partition.

mod as_typed;
pub(crate) mod authentication;
mod certificates;
mod consumer_protocol;
pub(crate) mod ecosystem;
mod example;
mod groups;
mod independent;
mod kafka_tools;
mod pairs;
mod placement;
pub(crate) mod record;
mod rsyslog;
pub(crate) mod stock;
mod stored;
