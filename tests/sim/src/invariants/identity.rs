//! A node serves only in its own store, and only from its own data directory.

use super::{Checked, check};
use uuid::Uuid;

const NAME: &str = "identity";

/// The incarnation of the store that the clients use.
#[derive(Default)]
pub struct Identity(Option<Uuid>);

impl Identity {
    /// Records that a node is open at a member's address. `must_refuse` is true if the node has another store's data
    /// directory, or no cluster flags.
    pub fn is_open(&mut self, node: usize, incarnation: Option<Uuid>, must_refuse: bool) -> Checked {
        self.0 = self.0.or(incarnation);
        check(NAME, !must_refuse, || {
            format!("node {node} has opened, but should have refused")
        })?;
        check(NAME, incarnation == self.0, || {
            format!("node {node} serves another store")
        })
    }

    /// A node on the spare machine leads a range, and so many other nodes follow it.
    pub fn copy_leads(&self, followers: usize) -> Checked {
        check(NAME, followers == 0, || {
            "members take entries from a copy of a data directory".to_owned()
        })
    }
}
