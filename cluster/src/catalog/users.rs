//! Users and their grants in the catalog's state.

use super::command::{CatalogReply, Requester, ScopeName, UserChange, UserRef};
use super::error::{CatalogError, ObjectKind};
use super::model::{PasswordHash, Privileges, Role, Scope, User};
use super::names::check_name;
use super::state::{CatalogState, name_taken, unknown};
use std::sync::Arc;
use storage::ids::{TopicId, UserId};

impl CatalogState {
    /// The users, by name.
    pub fn users(&self) -> impl Iterator<Item = &Arc<User>> {
        self.users.values()
    }

    /// One user.
    pub fn user(&self, name: &str) -> Option<&Arc<User>> {
        self.users.get(name)
    }

    /// Whether no user is declared. Everything is then allowed to everybody.
    pub fn is_open(&self) -> bool {
        self.users.is_empty()
    }

    /// The names of the users with exactly this scope.
    pub(super) fn users_on(&self, scope: Scope) -> impl Iterator<Item = &String> {
        self.users.values().filter(move |u| u.scope == scope).map(|u| &u.name)
    }

    /// Whether the user still has the identity, password and rights of the moment when they were checked.
    pub(super) fn has_same_rights(&self, by: Requester) -> bool {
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
    ) -> Result<CatalogReply, CatalogError> {
        check_name(ObjectKind::User, &name)?;
        if self.users.contains_key(&name) {
            return name_taken(ObjectKind::User, name, if_not_exists);
        }
        let user = User {
            id: UserId(self.next.user),
            scope: self.find_scope(scope)?,
            role,
            hash,
            credential: 1,
            grants: imbl::OrdMap::new(),
            granted: false,
            name,
        };
        self.next.user += 1;
        // Earlier wrong passwords for this name don't count against the new user.
        self.sign_ins.forget(&user.name);
        self.users.insert(user.name.clone(), Arc::new(user));
        Ok(CatalogReply::Done)
    }

    pub(super) fn alter_user(&mut self, user: &UserRef, change: UserChange) -> Result<(), CatalogError> {
        let row = self.change_user(user)?;
        match change {
            UserChange::Role(role) => row.role = role,
            UserChange::Password(hash) => {
                row.hash = hash;
                row.credential += 1;
                self.sign_ins.forget(&user.name);
            }
        }
        Ok(())
    }

    pub(super) fn drop_user(&mut self, user: &UserRef) -> Result<(), CatalogError> {
        self.change_user(user)?;
        self.users.remove(&user.name);
        Ok(())
    }

    pub(super) fn grant(&mut self, user: &UserRef, topic: TopicId, more: Privileges) -> Result<(), CatalogError> {
        let row = self.find_topic(topic)?.clone();
        let user = self.change_user(user)?;
        let reachable = match user.scope {
            Scope::Store => true,
            Scope::Namespace(id) => id == row.namespace,
            Scope::Database(id) => id == row.database,
        };
        if !reachable {
            return Err(CatalogError::OutsideScope {
                name: user.name.clone(),
            });
        }
        if !more.is_empty() {
            let held = user.grants.entry(topic).or_default();
            held.read |= more.read;
            held.write |= more.write;
            user.granted = true;
        }
        Ok(())
    }

    /// Refuses to remove the last grant: a user without any is useless, so the operator most likely wants to drop the
    /// user.
    pub(super) fn revoke(&mut self, user: &UserRef, topic: TopicId, less: Privileges) -> Result<(), CatalogError> {
        self.find_topic(topic)?;
        let user = self.change_user(user)?;
        let Some(held) = user.grants.get_mut(&topic) else {
            return Ok(());
        };
        held.read &= !less.read;
        held.write &= !less.write;
        if held.is_empty() {
            user.grants.remove(&topic);
        }
        if user.grants.is_empty() {
            return Err(CatalogError::LastGrant {
                name: user.name.clone(),
            });
        }
        Ok(())
    }

    fn change_user(&mut self, user: &UserRef) -> Result<&mut User, CatalogError> {
        let row = self.users.get_mut(&user.name);
        row.filter(|row| user.id.is_none_or(|id| id == row.id))
            .map(Arc::make_mut)
            .ok_or_else(|| unknown(ObjectKind::User, &user.name))
    }

    /// Removes all grants on a dropped topic.
    pub(super) fn drop_grants(&mut self, topic: TopicId) {
        let holders = self.users.values().filter(|u| u.grants.contains_key(&topic));
        let holders: Vec<String> = holders.map(|u| u.name.clone()).collect();
        for name in holders {
            if let Some(row) = self.users.get_mut(&name) {
                Arc::make_mut(row).grants.remove(&topic);
            }
        }
    }

    /// Refuses a change that removes the last owner of the store, unless it removes the last user and so opens the
    /// store.
    pub(super) fn check_owner_left(&self, before: &CatalogState) -> Result<(), CatalogError> {
        if self.users.ptr_eq(&before.users) || self.is_open() || self.users.values().any(|u| u.owns_store()) {
            return Ok(());
        }
        match before.users.values().find(|u| u.owns_store()) {
            None => Ok(()),
            Some(last) => Err(CatalogError::LastOwner {
                name: last.name.clone(),
            }),
        }
    }
}

#[cfg(test)]
mod tests;
