//! Publishing records: over HTTP, and from standard input.
//!
//! `input` turns JSON and CloudEvents into records, `encoder` applies their schemas, [`Publisher`] writes them with an
//! idempotent producer, and `response` reports the outcome of each record.

mod cloud_event;
mod command;
mod encoder;
mod fitting;
mod http;
mod input;
mod lines;
mod publisher;
mod repeats;
mod response;
mod token;

pub use command::run;
pub use fitting::FittingPublisher;
pub use http::PublishEndpoint;
pub use input::OutgoingRecord;
pub use publisher::{Publisher, Receipt};
pub use response::{PublishError, PublishResponse};
