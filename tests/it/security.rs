//! Users, permissions, encryption, and clients that misbehave.

mod abuse;
pub(crate) mod authorization;
mod certificates;
mod handshakes;
mod large_records;
mod proxy;
mod quotas;
mod sasl;
mod sessions;
pub(crate) mod tenants;
mod tls;
mod users;
