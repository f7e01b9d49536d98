//! Safe access to the calls of librdkafka that the `rdkafka` crate lacks, or handles badly.
//!
//! No pointer leaves this crate. Each of librdkafka's objects has a type that frees it and borrows its client, and
//! responses are copied into plain structs.
#![expect(unsafe_code, reason = "this crate wraps a C library")]

pub mod admin;
mod client;
mod errors;
#[cfg(test)]
mod lock_order_tests;
mod message;
mod pointer;
mod simple_consumer;

#[cfg(feature = "testing")]
pub use client::raise_fatal_error;
pub use client::{BearerToken, commit_in_background, log_start_offset, position, set_token, set_token_failure};
pub use errors::{LoggingContext, error_message, is_authentication_failure, log};
pub use message::{FetchedMessage, headers, may_be_persisted};
pub use simple_consumer::{FetchKey, PartitionFetch, SimpleConsumer};
