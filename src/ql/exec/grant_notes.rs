//! Explains permissions: why a GRANT or a REVOKE does less than it seems to, and what a user may do.

use super::grants::target;
use crate::value::Value;
use cluster::catalog::identifier::Identifier;
use cluster::catalog::{CatalogCommand, CatalogState, Grant, Operation, ResourceKind, Role, Scope, User};

/// Builds a note for the caller if a GRANT or a REVOKE does less than it seems to. For example, the user's role may
/// already allow the operation. `state` is the catalog before the command.
pub(super) fn note(command: &CatalogCommand, state: &CatalogState) -> Option<String> {
    let sentences = match command {
        CatalogCommand::Grant { user, grants } => [allowed_by_role(state.user(&user.name)?, "already", grants), None],
        CatalogCommand::Revoke { user, grants } => {
            let user = state.user(&user.name)?;
            [allowed_by_role(user, "still", grants), kept_by_grant(user, grants)]
        }
        _ => return None,
    };
    sentences
        .into_iter()
        .flatten()
        .reduce(|first, second| format!("{first} {second}"))
}

/// Builds a note that lists the operations in `grants` that the user's role allows anyway. `None` if there are none.
/// All `grants` must have the same resource.
fn allowed_by_role(user: &User, adverb: &str, grants: &[Grant]) -> Option<String> {
    let allowed: Vec<&Grant> = grants.iter().filter(|grant| role_allows(user, grant)).collect();
    allowed.first()?;
    let operations: Vec<String> = allowed.iter().map(|grant| grant.operation.to_string()).collect();
    Some(format!(
        "The role {} {adverb} allows {}. To limit the user to its grants, run ALTER USER {} SET ROLE none.",
        <&str>::from(user.role),
        operations.join(", "),
        Identifier(&user.name),
    ))
}

fn role_allows(user: &User, grant: &Grant) -> bool {
    match grant.operation {
        Operation::Read if grant.resource.kind == ResourceKind::Group => user.role >= Role::Editor,
        Operation::Read | Operation::Describe | Operation::DescribeConfigs => user.role >= Role::Viewer,
        _ => user.role >= Role::Editor,
    }
}

/// After a REVOKE, another grant of the user may still allow some of the `revoked` operations. Builds a sentence that
/// names the first such grant.
fn kept_by_grant(user: &User, revoked: &[Grant]) -> Option<String> {
    let is_revoked = |own: &Grant| {
        revoked
            .iter()
            .any(|grant| grant.operation == own.operation && grant.resource == own.resource)
    };
    let keeps = |own: &Grant, grant: &Grant| {
        let creates_any_topic = own.resource.kind == ResourceKind::Store && own.operation == Operation::Create;
        own.operation.implies(grant.operation)
            && (creates_any_topic || own.resource.contains(&grant.resource) || grant.resource.contains(&own.resource))
    };
    let kept = user
        .grants
        .iter()
        .find(|own| !is_revoked(own) && revoked.iter().any(|grant| keeps(own, grant)))?;
    Some(format!(
        "The user still has the grant {}. Revoke that one, too.",
        clause(kept)
    ))
}

fn clause(grant: Grant) -> String {
    format!("{} ON {}", grant.operation, target(grant.resource))
}

/// Lists a user's permissions: first the permissions of its role, then each grant.
pub(super) fn effective_permissions(user: &User, state: &CatalogState) -> Value {
    const READS: &str = "read all topics";
    const EDITS: &str = "write, declare, alter and drop topics";
    const MANAGES_GROUPS: &str = "consume in, reset, configure and delete all groups";
    let by_role: &[&str] = match user.role {
        Role::None => &[],
        Role::Viewer => &[READS, "see all groups"],
        Role::Editor => &[READS, EDITS, MANAGES_GROUPS],
        Role::Owner => &[READS, EDITS, MANAGES_GROUPS, "manage users and grants"],
    };
    let by_scope = match (user.role, user.scope) {
        (Role::Owner, Scope::Store) => Some("manage namespaces, databases, members, quotas and backups"),
        (Role::Editor, Scope::Store) => Some("manage namespaces and databases"),
        (Role::Editor | Role::Owner, Scope::Namespace(_)) => Some("manage databases"),
        _ => None,
    };
    let prefix = state.name_prefix(user.scope);
    let scope_name = prefix.strip_suffix('.').unwrap_or("the store");
    let lines = by_role
        .iter()
        .copied()
        .chain(by_scope)
        .map(|what| format!("{what} in {scope_name}"));
    Value::Array(lines.chain(user.grants.iter().map(clause)).map(Value::String).collect())
}
