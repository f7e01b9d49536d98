//! Kafka's protocol and semantics.

mod differential;
pub(crate) mod groups;
mod listeners;
mod names;
mod odd_offsets;
mod plain_names;
mod producer_limit;
mod protocol;
pub(crate) mod recompression;
mod store_recreated;
mod topic_recreated;
mod unacknowledged;
mod unread_responses;
