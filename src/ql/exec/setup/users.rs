//! Compares the users and grants of a setup with the catalog.

use super::export::{grant, granted, lacks_database};
use super::{Change, Plan, WantedGrants};
use crate::ast::{Administration, AlterUserClause, Credential, Grant, Statement};
use crate::error::{ErrorKind, Span};
use crate::exec::ScriptRun;
use crate::exec::permissions::StatementPermissions;
use auth::Auth;
use cluster::catalog::identifier::Identifier;
use cluster::catalog::{CatalogState, Operation};
use std::collections::BTreeSet;

/// The changes that make a user match its `definition`. A user that the caller may not administer counts as missing,
/// so its password is never compared.
pub(super) async fn changes(
    auth: &Auth,
    mut definition: Administration,
    plan: &mut Plan,
    permissions: &StatementPermissions<'_>,
) -> Result<Vec<Change>, ErrorKind> {
    let Administration::DefineUser {
        if_not_exists,
        name,
        scope,
        role,
        credential,
        subject,
    } = &mut definition
    else {
        return Ok(Vec::new());
    };
    let refusal = |why: &str| ErrorKind::InvalidValue(format!("the user {name} {why}"));
    let Ok(user) = permissions.user(name) else {
        if credential.is_none() && subject.is_none() {
            return Err(refusal("is new, so it needs a PASSWORD or a SUBJECT"));
        }
        *if_not_exists = false;
        return Ok(vec![Statement::Administer(definition).into()]);
    };
    if permissions.state.name_of_scope(user.scope).as_ref() != Some(&*scope) {
        return Err(refusal(
            "has another scope, which can't change; keep its ON, or drop the user first",
        ));
    }
    let mut clauses = Vec::new();
    clauses.extend((*role != user.role).then_some(AlterUserClause::Role(*role)));
    clauses.extend(
        subject
            .take()
            .filter(|to| *to != user.subject)
            .map(AlterUserClause::Subject),
    );
    match credential.take() {
        None => {}
        Some(Credential::Unbound(parameter)) => plan.unbound.push(parameter.into()),
        Some(Credential::NoPassword) => clauses.extend(user.has_password().then_some(AlterUserClause::RemovePassword)),
        Some(Credential::Hash(hash)) if hash.expose() == user.hash.expose() => {}
        Some(Credential::Hash(_)) => return Err(refusal("has another hash; to change it, give a PASSWORD")),
        Some(Credential::Password(password)) if !user.has_password() => {
            clauses.push(AlterUserClause::Password(password));
        }
        Some(Credential::Password(password)) => {
            let account = permissions.access.account();
            if !auth.is_password_of(user, account, password.expose().as_bytes()).await? {
                clauses.push(AlterUserClause::AddPassword(password));
            }
        }
    }
    let alter = |change| {
        let note = matches!(change, AlterUserClause::AddPassword(_)).then(|| {
            let user = Identifier(&user.name);
            format!("the old password stays valid until you run ALTER USER {user} DISCARD OLD PASSWORD")
        });
        let name = user.name.clone();
        Change {
            note,
            ..Statement::Administer(Administration::AlterUser { name, change }).into()
        }
    };
    Ok(clauses.into_iter().map(alter).collect())
}

/// Adds the GRANT at `span` to the wanted grants of its user.
pub(super) fn note_grant(
    grant: &Grant,
    span: Span,
    plan: &mut Plan,
    permissions: &StatementPermissions<'_>,
) -> Result<(), ErrorKind> {
    // Without the user in the setup, the removal of its last GRANT would revoke nothing.
    let Some(wanted) = plan.grants.get_mut(&grant.user) else {
        return Err(ErrorKind::InvalidValue(format!(
            "a setup has all grants of a user, after its DEFINE USER; define {} above this GRANT",
            grant.user
        )));
    };
    let (_, operations) = wanted
        .entry(permissions.resource(grant)?)
        .or_insert((span, BTreeSet::new()));
    operations.extend(&grant.operations);
    Ok(())
}

/// The statements that give the user `name` exactly the `wanted` grants. Each GRANT comes with its place in the setup.
fn grant_changes(name: &str, wanted: WantedGrants, state: &CatalogState) -> Vec<(Option<Span>, Administration)> {
    let mut changes = Vec::new();
    let mut current = state.user(name).map(|user| granted(user)).unwrap_or_default();
    for (on, operations) in current.iter_mut().filter(|(on, _)| !lacks_database(on, state)) {
        let is_wanted = |operation: &Operation| wanted.get(on).is_some_and(|(_, all)| all.contains(operation));
        let revoked: BTreeSet<_> = operations.iter().copied().filter(|one| !is_wanted(one)).collect();
        // `REVOKE all` removes every operation, so the wanted ones must be granted again.
        if revoked.contains(&Operation::All) {
            operations.clear();
        }
        if !revoked.is_empty() {
            changes.push((None, Administration::Revoke(grant(name, on.clone(), revoked, state))));
        }
    }
    for (on, (span, operations)) in wanted {
        let missing = &operations - &current.remove(&on).unwrap_or_default();
        if !missing.is_empty() {
            changes.push((Some(span), Administration::Grant(grant(name, on, missing, state))));
        }
    }
    changes
}

impl ScriptRun<'_> {
    /// Adds the changes of all defined users' grants. An error in a REVOKE is reported at `whole`.
    pub(super) async fn plan_grants(&mut self, whole: Span, plan: &mut Plan) -> Result<(), ErrorKind> {
        let view = self.engine.broker.catalog().view();
        for (name, wanted) in std::mem::take(&mut plan.grants) {
            let changes = grant_changes(&name, wanted, self.pending_permissions(&view)?.state);
            for (span, change) in changes {
                self.span = span.unwrap_or(whole);
                self.stage(vec![Statement::Administer(change).into()], plan).await?;
            }
        }
        Ok(())
    }
}
