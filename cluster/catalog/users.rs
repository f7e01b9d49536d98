//! Users and their grants in the catalog's state.

use super::command::{CatalogReply, Requester, ScopeName, UserChange, UserRef};
use super::error::{CatalogError, ObjectKind};
use super::grants::{Grant, Grants, ResourceKind};
use super::model::{PasswordHash, Role, Scope, User};
use super::names::check_name;
use super::state::{CatalogState, name_taken, unknown};
use std::sync::Arc;
use storage::ids::UserId;

impl CatalogState {
    /// All users, sorted by name.
    pub fn users(&self) -> impl Iterator<Item = &Arc<User>> {
        self.users.values()
    }

    pub fn user(&self, name: &str) -> Option<&Arc<User>> {
        self.users.get(name)
    }

    /// Whether no user is declared. Every client then has all permissions.
    pub fn is_open(&self) -> bool {
        self.users.is_empty()
    }

    /// The names of the users with exactly this scope.
    pub(super) fn users_on(&self, scope: Scope) -> impl Iterator<Item = &String> {
        self.users.values().filter(move |u| u.scope == scope).map(|u| &u.name)
    }

    /// Whether the requester still has the same identity, password and permissions as when its request was authorized.
    pub(super) fn has_same_permissions(&self, by: Requester) -> bool {
        match by {
            Requester::Anonymous => self.is_open(),
            Requester::User { .. } => self.users().any(|user| Requester::from(Some(&**user)) == by),
        }
    }

    pub(super) fn define_user(
        &mut self,
        name: String,
        if_not_exists: bool,
        scope: &ScopeName,
        role: Role,
        hash: PasswordHash,
        subject: Option<String>,
    ) -> Result<CatalogReply, CatalogError> {
        check_name(ObjectKind::User, &name)?;
        if self.users.contains_key(&name) {
            return name_taken(ObjectKind::User, name, if_not_exists);
        }
        self.check_subject_for(&name, subject.as_deref())?;
        let user = User {
            id: UserId(self.next.user),
            scope: self.find_scope(scope)?,
            role,
            hash,
            old_hash: None,
            credential: 1,
            revision: 0,
            grants: Grants::default(),
            subject,
            name,
        };
        self.admit(self.user_charge(&user))?;
        self.next.user += 1;
        // Earlier wrong passwords for this name don't count against the new user.
        self.authentication_history.forget(&user.name);
        self.users.insert(user.name.clone(), Arc::new(user));
        Ok(CatalogReply::Done)
    }

    pub(super) fn alter_user(&mut self, user: &UserRef, change: UserChange) -> Result<(), CatalogError> {
        if let UserChange::Subject(subject) = &change {
            self.check_subject_for(&user.name, subject.as_deref())?;
        }
        let row = self.change_user(user)?;
        match change {
            UserChange::Role(role) => {
                row.role = role;
                row.revision += 1;
            }
            UserChange::Password(hash) => {
                row.hash = hash;
                row.old_hash = None;
                row.credential += 1;
                row.revision += 1;
                self.authentication_history.forget(&user.name);
            }
            // Refuse to add a password while a rotation is in progress, for example if the statement is run twice. A
            // user has at most two passwords, so a third would replace the oldest, which clients may still use.
            UserChange::AddPassword(_) if row.old_hash.is_some() => {
                let why = format!(
                    "{} has two passwords already; run DISCARD OLD PASSWORD first",
                    user.name
                );
                return Err(CatalogError::InvalidValue(why));
            }
            UserChange::AddPassword(_) if !row.has_password() => {
                let why = format!("{} has no password; leave out RETAIN CURRENT PASSWORD", user.name);
                return Err(CatalogError::InvalidValue(why));
            }
            UserChange::AddPassword(hash) => {
                row.old_hash = Some(std::mem::replace(&mut row.hash, hash));
                row.credential += 1;
            }
            UserChange::DiscardOldPassword => {
                row.old_hash = None;
                row.revision += 1;
            }
            UserChange::RemovePassword if !row.has_password() => {}
            UserChange::RemovePassword => return self.alter_user(user, UserChange::Password(PasswordHash::none())),
            UserChange::Subject(subject) if subject == row.subject => {}
            UserChange::Subject(subject) => {
                row.subject = subject;
                // Skip a number, because the previous one stays valid during a password rotation.
                row.credential += 2;
                row.revision += 1;
            }
        }
        Ok(())
    }

    pub(super) fn drop_user(&mut self, user: &UserRef) -> Result<(), CatalogError> {
        let row = self.change_user(user)?.clone();
        self.charges.remove(self.user_charge(&row));
        self.users.remove(&user.name);
        Ok(())
    }

    pub(super) fn grant(&mut self, user: &UserRef, grant: Grant) -> Result<(), CatalogError> {
        grant.check()?;
        let scope = self.change_user(user)?.scope;
        let kind = grant.resource.kind;
        if kind == ResourceKind::Topic && !grant.resource.overlaps(&self.name_prefix(scope)) {
            return Err(CatalogError::OutsideScope {
                name: user.name.clone(),
            });
        }
        self.remove_grant(user, grant.clone())?;
        self.admit(self.row_charge(scope, &grant))?;
        self.change_user(user)?.grants.insert(grant);
        Ok(())
    }

    pub(super) fn revoke(&mut self, user: &UserRef, grant: Grant) -> Result<(), CatalogError> {
        self.change_user(user)?.revision += 1;
        self.remove_grant(user, grant)
    }

    fn remove_grant(&mut self, user: &UserRef, grant: Grant) -> Result<(), CatalogError> {
        let row = self.change_user(user)?;
        if let (scope, Some(removed)) = (row.scope, row.grants.remove(grant)) {
            self.charges.remove(self.row_charge(scope, &removed));
        }
        Ok(())
    }

    fn change_user(&mut self, user: &UserRef) -> Result<&mut User, CatalogError> {
        let row = self.users.get_mut(&user.name);
        row.filter(|row| user.id.is_none_or(|id| id == row.id))
            .map(Arc::make_mut)
            .ok_or_else(|| unknown(ObjectKind::User, &user.name))
    }

    /// Refuses a change that leaves the store with users but no owner that has a password. Only such an owner can run
    /// TessariQL. The last owner may be removed if it is also the last user: the store is then open again.
    pub(super) fn check_owner_left(&self, before: &CatalogState) -> Result<(), CatalogError> {
        let can_administer = |user: &&Arc<User>| user.owns_store() && user.has_password();
        if self.users.ptr_eq(&before.users) || self.is_open() || self.users().any(|user| can_administer(&user)) {
            return Ok(());
        }
        match before.users().find(can_administer) {
            None => Ok(()),
            Some(last) => Err(CatalogError::LastOwner {
                name: last.name.clone(),
            }),
        }
    }
}

#[cfg(test)]
mod tests;
