//! The store version: the newest behaviour that every member supports.
//!
//! ```text
//!   each member reports SUPPORTED_STORE_VERSION --> the catalog's leader: all support more than the store has
//!       --> MemberCommand::RaiseVersion --> CatalogState::store_version, on every member
//! ```
//!
//! To add a command, a field or a message that older members can't read: raise the constant in [`storage::version`],
//! and use the addition only once [`CatalogState::store_version`] has reached the new number.
//!
//! An operator can keep the version from rising, so that members can still return to the previous build.
//!
//! The version is never lowered. A node whose build is too old can't join the store. If such a node is a member
//! already, it stops as soon as it sees the newer version: in its data directory, in the log, in a snapshot, or in a
//! peer's response to its `Hello` handshake.

use super::error::CatalogError;
use super::member::{MemberCommand, MemberPhase};
use super::state::{CatalogState, RECOVERY_VERSION};
use storage::ids::NodeId;

impl CatalogState {
    /// The store version. It is 0 until the first member of a new store has raised it.
    pub fn store_version(&self) -> u32 {
        self.store_version
    }

    /// Whether an operator keeps the store version from rising.
    pub fn is_version_held(&self) -> bool {
        self.is_version_held
    }

    /// The command that raises the store version to the newest version that all members support. `None` if the version
    /// can't rise. `supported` returns the version that a node supports, if the node has reported recently.
    pub fn version_to_raise(&self, supported: impl Fn(NodeId) -> Option<u32>) -> Option<MemberCommand> {
        if self.is_version_held {
            return None;
        }
        let mut to = u32::MAX;
        let mut members = Vec::new();
        for member in self.members() {
            let node = member.node?;
            match supported(node) {
                Some(version) => to = to.min(version),
                // Ignore a dropped or lost member that does not report its version. It could otherwise block the
                // upgrade for ever, because it stays in the catalog if it held the last replica of a range.
                None if member.phase == MemberPhase::Leaving || member.is_lost => continue,
                None => return None,
            }
            members.push(node);
        }
        (!members.is_empty() && to > self.store_version).then_some(MemberCommand::RaiseVersion { to, members })
    }

    /// Applies [`MemberCommand::RaiseVersion`]. `members` lists the nodes that support version `to`. Fails unless it
    /// includes all members except those that are leaving or lost. A member can be missing if it joined after the list
    /// was built.
    pub(super) fn raise_version(&mut self, to: u32, members: &[NodeId]) -> Result<(), CatalogError> {
        if self.is_version_held {
            return Err(CatalogError::InvalidValue("the store version is held".to_owned()));
        }
        let is_covered = self.members().all(|member| {
            let is_gone = member.phase == MemberPhase::Leaving || member.is_lost && to >= RECOVERY_VERSION;
            is_gone || member.node.is_some_and(|node| members.contains(&node))
        });
        if !is_covered {
            return Err(CatalogError::InvalidValue(format!(
                "a new member has not reported yet whether it supports store version {to}"
            )));
        }
        self.store_version = self.store_version.max(to);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CatalogCommand, MemberSpec};

    fn apply(state: &mut CatalogState, command: MemberCommand) -> Result<(), CatalogError> {
        state.apply(CatalogCommand::Member(command)).map(drop)
    }

    fn define(state: &mut CatalogState, name: &str, node: Option<NodeId>) {
        let spec = MemberSpec {
            name: name.into(),
            at: format!("{name}:1"),
            node,
            ..MemberSpec::default()
        };
        let if_not_exists = false;
        apply(state, MemberCommand::Define { spec, if_not_exists }).unwrap();
    }

    fn three() -> CatalogState {
        let mut state = CatalogState::default();
        for (node, name) in [(NodeId(0), "a"), (NodeId(1), "b"), (NodeId(2), "c")] {
            define(&mut state, name, Some(node));
            apply(&mut state, MemberCommand::Joined { node }).unwrap();
        }
        state
    }

    /// The store version after the three members have reported these versions.
    fn after(state: &mut CatalogState, reported: [Option<u32>; 3]) -> u32 {
        if let Some(raise) = state.version_to_raise(|node| reported[node.0 as usize]) {
            apply(state, raise).unwrap();
        }
        state.store_version()
    }

    #[test]
    fn the_version_rises_to_that_of_the_oldest_member() {
        let mut state = three();
        assert_eq!(after(&mut state, [Some(4), Some(2), Some(3)]), 2);
        assert_eq!(after(&mut state, [Some(4), Some(2), Some(4)]), 2);
        assert_eq!(after(&mut state, [Some(4); 3]), 4);
        assert_eq!(state.version_to_raise(|_| Some(4)), None);
        assert_eq!(CatalogState::default().version_to_raise(|_| Some(4)), None);
    }

    #[test]
    fn the_version_stays_while_a_member_has_not_reported() {
        let mut state = three();
        assert_eq!(after(&mut state, [Some(2), None, Some(2)]), 0);
        define(&mut state, "unbound", None);
        assert_eq!(after(&mut state, [Some(2); 3]), 0);
    }

    #[test]
    fn a_dropped_member_counts_only_while_it_reports() {
        let mut state = three();
        apply(&mut state, MemberCommand::Drop { name: "c".into() }).unwrap();
        assert_eq!(after(&mut state, [Some(2), Some(2), Some(1)]), 1);
        assert_eq!(after(&mut state, [Some(2), Some(2), None]), 2);
    }

    #[test]
    fn the_version_is_never_lowered() {
        let mut state = three();
        let late = state.version_to_raise(|_| Some(2)).unwrap();
        assert_eq!(after(&mut state, [Some(3); 3]), 3);
        apply(&mut state, late).unwrap();
        assert_eq!(after(&mut state, [Some(1); 3]), 3);
    }

    #[test]
    fn a_held_version_rises_only_after_its_release() {
        let mut state = three();
        assert_eq!(after(&mut state, [Some(1); 3]), 1);
        let in_flight = state.version_to_raise(|_| Some(2)).unwrap();
        apply(&mut state, MemberCommand::HoldVersion { is_held: true }).unwrap();
        assert!(apply(&mut state, in_flight).is_err());
        assert_eq!(after(&mut state, [Some(2); 3]), 1);
        apply(&mut state, MemberCommand::HoldVersion { is_held: false }).unwrap();
        assert_eq!(after(&mut state, [Some(2); 3]), 2);
    }

    #[test]
    fn a_raise_that_missed_a_new_member_is_refused() {
        let mut state = three();
        let raise = state.version_to_raise(|_| Some(2)).unwrap();
        define(&mut state, "d", Some(NodeId(3)));
        assert!(apply(&mut state, raise).is_err());
        assert_eq!(state.store_version(), 0);
    }
}
