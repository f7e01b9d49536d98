//! What the tests of several subjects share. It has no tests of its own.

pub mod acknowledged;
pub mod client_certificates;
pub mod docs;
pub mod full_pipe;
pub mod group_member;
pub mod http;
pub mod load;
pub mod machine;
pub mod postgres;
pub mod requests;
pub mod sandbox;
pub mod scripts;
pub mod steady_clients;
pub mod watcher;

/// A number from the environment, by which a longer run changes the size or the seed of a test.
pub fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().expect("a number"))
}
