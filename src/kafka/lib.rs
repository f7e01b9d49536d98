//! The Kafka port.
//!
//! ```text
//!   socket -> frame -> header -> table -> guard -> codec -> dispatch -> handlers -> broker / groups / catalog
//!     ^                                                                     |
//!     +----------------- write (vectored) <-------------- response <--------+
//! ```
//!
//! Nothing is decoded before the guard has checked every count and length of the frame against the bytes received.
//! Responses are sent in request order. Produce requests are pipelined: their order is fixed when they are submitted,
//! so the next one need not wait for the previous response. Any other request runs only when all earlier requests have
//! their responses.

mod access;
mod authentication;
mod barrier;
mod call;
mod certificate;
mod client_library;
mod config;
mod connection;
mod dispatch;
mod endpoints;
mod error_counts;
mod errors;
mod failover;
mod fetch_response;
mod fetch_sessions;
mod forwarding;
mod frame;
mod guard;
mod handlers;
mod listener;
mod new_topics;
mod old_clients;
mod partitions;
mod plain;
mod pool;
#[cfg(feature = "testing")]
mod probe;
mod redirect;
mod refused_batches;
mod response;
mod schema;
mod server;
mod share_sessions;
mod subscribed;
mod table;
mod throttle;
mod topic_configs;
mod watch;
mod write;

pub use config::KafkaConfig;
pub use handlers::acls::grant_of_acl;
pub use listener::{BoundListener, Listener};
#[cfg(feature = "testing")]
pub use probe::{DecodedFrame, Filling, decode_frame, largest_frames};
pub use redirect::redirect_time;
#[cfg(feature = "testing")]
pub use schema::{Field, Shape, put_varint};
pub use server::KafkaServer;
pub use table::{Api, TABLE};
pub use topic_configs::{DifferentDefault, adopt_settings, different_defaults, topic_setting, translate_settings};
