//! `tessaridb connect` delivers the records of Kafka topics to a handler: an HTTP endpoint or a command. It commits a
//! record's offset only after the record is processed. Some identifiers and messages call the handler the "run".
//!
//! The path of a record: `engine` reads it, `decode` turns its bytes into JSON, `event` wraps it, `deliver` sends it to
//! the handler, and `ledger` decides which offset may be committed. `docs/connect/connect.md` describes the behaviour.

pub mod check;
pub mod config;
pub mod connector;
pub mod dead_letter;
pub mod decode;
pub mod deliver;
pub mod engine;
pub mod event;
pub mod exit;
mod inspector;
pub mod ledger;
pub mod migrator;
mod oauth;
pub mod observe;
pub mod produce;
pub mod record;
pub mod redrive;
pub mod scheduler;
mod watchdog;
