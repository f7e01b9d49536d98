//! An operator who takes a member's roles, and gives them back.

use super::declare::propose;
use crate::endpoints::Endpoints;
use cluster::catalog::{CatalogCommand, MemberCommand, Roles};
use cluster::ids::NodeId;

/// `lasts`: milliseconds without roles.
pub async fn change_roles(endpoints: Endpoints, node: NodeId, lasts: u64) {
    for (roles, pause) in [(Roles::NONE, lasts), (Roles::ALL, 0)] {
        let command = CatalogCommand::Member(MemberCommand::NodeRoles { node, roles });
        propose(&endpoints, endpoints.some(), command).await;
        endpoints.history.note(format_args!("node {} has {roles:?}", node.0));
        tokio::time::sleep(std::time::Duration::from_millis(pause)).await;
    }
}
