//! What all tests with real processes share. It uses none of the product's crates.
//!
//! | for | in a test, where a failure panics | in a tool, where a failure is an error |
//! |---|---|---|
//! | a node | [`process::Process`], [`cluster::Cluster`] | [`launch`], [`daemon::Daemon`] |
//! | TessariQL | [`process::Process::script`] | [`http::Api`] |
//! | a Kafka connection | [`wire::Wire`] | [`connection::Connection`] |
//! | a wait | [`wait::until`], [`wait::eventually`] | [`wait::poll`] |
//!
//! Both kinds build Kafka's requests with [`requests`], and read the responses to `INFO` as the types of [`info`].

pub mod allocation;
pub mod certificates;
pub mod cluster;
pub mod connection;
pub mod daemon;
#[cfg(target_os = "linux")]
pub mod firewall;
pub mod http;
pub mod info;
pub mod install;
pub mod launch;
pub mod paths;
pub mod process;
pub mod program;
pub mod registry;
pub mod requests;
pub mod seaweedfs;
pub mod slow_bucket;
pub mod wait;
pub mod wire;
