//! Brokers for the tests of this crate and of its users: real ranges, with files in memory.
#![allow(missing_docs)]

pub mod member;
pub mod replicated;
pub mod spread;
pub mod store;
