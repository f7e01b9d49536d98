//! Users, rights, encryption, and clients that misbehave.

mod abuse;
mod authorization;
mod proxy;
mod quotas;
mod sasl;
mod tenants;
mod tls;
mod users;
