//! What operators use: the command line, the console, metrics, packages and the docs.

mod admin;
mod advertise;
mod backup;
mod bundle;
pub(crate) mod console;
mod deploy;
mod docs;
mod jobs;
mod linters;
mod metrics;
mod migration_route;
mod node;
mod panics;
mod paused_log;
mod pipe;
mod proto_formats;
mod proxies;
mod reference;
mod scripts;
mod setup;
mod shell;
mod slow;
mod store_settings;
mod upgrade;
mod version;
