//! An operator who takes a member's roles or pauses moves, and later undoes that.

use super::declare::propose;
use crate::endpoints::Endpoints;
use cluster::catalog::{CatalogCommand, MemberChange, MemberCommand, ReassignmentChange, Roles};

/// `lasts`: milliseconds without roles.
pub async fn change_roles(endpoints: Endpoints, node: usize, lasts: u64) {
    for (roles, pause) in [(Roles::NONE, lasts), (Roles::ALL, 0)] {
        let command = CatalogCommand::Member(MemberCommand::Alter {
            name: format!("member{node}"),
            change: MemberChange::Roles(roles),
        });
        propose(&endpoints, endpoints.some(), command).await;
        endpoints.history.note(format_args!("node {node} has {roles:?}"));
        tokio::time::sleep(std::time::Duration::from_millis(pause)).await;
    }
}

/// `lasts`: milliseconds without moves.
pub async fn pause_reassignments(endpoints: Endpoints, lasts: u64) {
    for (is_paused, pause) in [(true, lasts), (false, 0)] {
        let command = MemberCommand::AlterReassignments(ReassignmentChange::IsPaused(is_paused));
        propose(&endpoints, endpoints.some(), CatalogCommand::Member(command)).await;
        tokio::time::sleep(std::time::Duration::from_millis(pause)).await;
    }
}
