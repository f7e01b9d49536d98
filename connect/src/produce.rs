//! Publishing records: over HTTP, and from standard input.
//!
//! `input` turns JSON and CloudEvents into records, `encoder` applies their schemas, [`Publisher`] writes them with an
//! idempotent producer, and `answer` says what became of each.

mod answer;
mod cloud_event;
mod command;
mod encoder;
mod fitting;
mod http;
mod input;
mod lines;
mod publisher;
mod repeats;
mod token;

pub use answer::{Answer, PublishError};
pub use command::run;
pub use fitting::FittingPublisher;
pub use http::PublishEndpoint;
pub use input::OutgoingRecord;
pub use publisher::{Publisher, Receipt};
