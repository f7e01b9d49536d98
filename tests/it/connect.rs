//! `tessaridb connect` end to end: real processes, an HTTP run, and a broker.
//!
//! The broker is a tessaridb node started by the test. If `CONNECT_PROPERTIES` names a file with `name=value` lines for
//! librdkafka, the tests of [`order`], [`topics`] and [`trouble`] use that cluster instead, such as Apache Kafka.

mod aws;
mod batches;
mod blame;
mod broker;
mod ca_certificates;
mod connector;
mod console;
mod dead_letters;
pub mod file;
mod handover;
#[cfg(target_os = "linux")]
mod hangs;
mod keyless;
mod landing;
mod losses;
mod migration;
mod obstacles;
mod on_kafka;
mod order;
mod page;
mod permissions;
mod poison;
mod produce;
mod proxies;
mod redrive;
mod run;
mod slow_runs;
mod topics;
mod trouble;
mod values;

pub use broker::Broker;
pub use connector::Connector;
pub use run::{Reply, Run};
