//! `tessaridb connect`: delivers the records of Kafka topics to a handler, and commits only what the handler accepted.
//! In identifiers and in messages to the user, the handler is called the "run".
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
