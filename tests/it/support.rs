//! What the tests of several subjects share. It has no tests of its own.

pub mod acknowledged;
pub mod cluster;
pub mod docs;
pub mod group_member;
pub mod install;
pub mod load;
pub mod machine;
pub mod paths;
pub mod postgres;
pub mod process;
pub mod program;
pub mod requests;
pub mod sandbox;
pub mod watcher;
pub mod wire;
