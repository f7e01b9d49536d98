//! The catalog: the store's metadata, such as topics, users and members. It is the state of the system range, and every
//! member holds a replica.
//!
//! ```text
//!   Catalog::propose(command) --> system range --> CatalogMachine::apply --> CatalogState::apply --> view published
//!   Catalog::view()           <-- lock-free, an immutable snapshot
//! ```
//!
//! A proposal's response arrives after the view that contains it is published on this node.
//!
//! The state and its commands are in the crate `catalog-state`. This module replicates them.

mod barrier;
mod handle;
mod lag;
mod machine;

pub use barrier::Unconfirmed;
pub use catalog_state::*;
pub use handle::{Catalog, CatalogFailure, CatalogSource};
pub use lag::CatalogLags;
pub use machine::CatalogMachine;
