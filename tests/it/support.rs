//! What the tests of several subjects share. It has no tests of its own.

pub mod acknowledged;
pub mod docs;
pub mod group_member;
pub mod load;
pub mod machine;
pub mod postgres;
pub mod requests;
pub mod sandbox;
pub mod scripts;
pub mod watcher;
