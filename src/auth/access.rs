//! Access control: what a user may do by its role, scope and grants, in one view of the catalog.
//!
//! | role | on the user's scope and everything within |
//! |---|---|
//! | viewer | Describe, Read |
//! | editor | Describe, Read, Write, Declare |
//! | owner | everything |
//!
//! Once a user has been granted anything, its grants replace its role: Describe and Read, Describe and Write, or
//! all three, on each granted topic within its scope.

use super::principal::Subject;
use cluster::catalog::{CatalogState, Database, Namespace, Privileges, Role, Scope, Topic, User};
use storage::ids::UserId;

/// An action that needs a right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// See that an object exists, and its properties.
    Describe,
    /// Read messages and store positions.
    Read,
    /// Append messages.
    Write,
    /// Declare, alter or drop the direct children of an object; on a topic, alter or drop the topic itself.
    Declare,
    /// Manage users and grants in this scope; on the store, also its members.
    Administer,
}

/// The object of an action.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs)]
pub enum AccessTarget<'a> {
    Store,
    Namespace(&'a Namespace),
    Database(&'a Database),
    Topic(&'a Topic),
}

impl<'a> AccessTarget<'a> {
    /// The object that a scope names; `None` if it was dropped.
    pub fn of_scope(state: &'a CatalogState, scope: Scope) -> Option<Self> {
        Some(match scope {
            Scope::Store => Self::Store,
            Scope::Namespace(id) => Self::Namespace(state.namespace_by_id(id)?),
            Scope::Database(id) => Self::Database(state.database_by_id(id)?),
        })
    }
}

/// Why a caller may do nothing at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotAuthenticated {
    /// The store has users, and the caller is not signed in.
    #[error("sign in first")]
    SignInRequired,
    /// The user was dropped, declared again, or changed its password since the sign-in.
    #[error("the user was changed since you signed in; sign in again")]
    UserChanged,
}

/// The rights of a caller in one view of the catalog. Valid for one request.
#[derive(Clone, Copy, Debug)]
pub struct AccessRights<'v> {
    view: &'v CatalogState,
    /// `None`: no restrictions.
    user: Option<&'v User>,
}

/// The rights of `subject` in `view`.
///
/// # Errors
/// The caller has no rights at all: see [`NotAuthenticated`]. A dropped user is refused even if the store is open
/// again.
pub fn access_rights<'v>(view: &'v CatalogState, subject: &Subject) -> Result<AccessRights<'v>, NotAuthenticated> {
    let user = match subject {
        Subject::LocalShell => None,
        Subject::Anonymous if view.is_open() => None,
        Subject::Anonymous => return Err(NotAuthenticated::SignInRequired),
        Subject::User(principal) => {
            let user = view.user(&principal.name).map(|user| &**user);
            let same = user.filter(|user| user.id == principal.id && user.credential == principal.credential);
            Some(same.ok_or(NotAuthenticated::UserChanged)?)
        }
    };
    Ok(AccessRights { view, user })
}

impl<'v> AccessRights<'v> {
    /// The rights of a user whatever its password is now, for work that continues in its name. `user` is `None` for
    /// an anonymous client. Returns `None` if the user was dropped, or if the store has users by now.
    pub fn of(view: &'v CatalogState, user: Option<UserId>) -> Option<Self> {
        let user = match user {
            Some(id) => Some(&**view.users().find(|user| user.id == id)?),
            None if view.is_open() => None,
            None => return None,
        };
        Some(Self { view, user })
    }

    /// True if `action` is allowed on `on` itself. The namespace and the database around a visible object may be
    /// described, too. That reveals nothing else in them.
    pub fn may(&self, action: Action, on: AccessTarget<'_>) -> bool {
        let Some(user) = self.user else { return true };
        let on_the_way =
            matches!(on, AccessTarget::Namespace(_) | AccessTarget::Database(_)) && action == Action::Describe;
        if user.granted {
            return match on {
                AccessTarget::Topic(topic) => {
                    let granted = user.grants.get(&topic.id).copied().unwrap_or_default();
                    self.covers(on) && allows(granted, action)
                }
                _ => on_the_way && self.may_within(action, on),
            };
        }
        role_allows(user.role, action) && (self.covers(on) || (on_the_way && self.overlaps(user, on)))
    }

    /// True if `action` is allowed on `on` or on anything in it.
    pub fn may_within(&self, action: Action, on: AccessTarget<'_>) -> bool {
        let Some(user) = self.user else { return true };
        if user.granted {
            return user.grants.keys().any(|id| {
                let topic = self.view.topic_by_id(*id);
                topic.is_some_and(|topic| holds(on, topic) && self.may(action, AccessTarget::Topic(topic)))
            });
        }
        role_allows(user.role, action) && (self.covers(on) || self.overlaps(user, on))
    }

    /// True if `on` lies within the user's scope.
    pub fn covers(&self, on: AccessTarget<'_>) -> bool {
        let Some(user) = self.user else { return true };
        match (user.scope, on) {
            (Scope::Store, _) => true,
            (_, AccessTarget::Store) => false,
            (Scope::Namespace(id), AccessTarget::Namespace(namespace)) => namespace.id == id,
            (Scope::Namespace(id), AccessTarget::Database(database)) => database.namespace == id,
            (Scope::Namespace(id), AccessTarget::Topic(topic)) => topic.namespace == id,
            (Scope::Database(_), AccessTarget::Namespace(_)) => false,
            (Scope::Database(id), AccessTarget::Database(database)) => database.id == id,
            (Scope::Database(id), AccessTarget::Topic(topic)) => topic.database == id,
        }
    }

    /// True if the user's scope lies within `on`.
    fn overlaps(&self, user: &User, on: AccessTarget<'_>) -> bool {
        match (user.scope, on) {
            (Scope::Namespace(_) | Scope::Database(_), AccessTarget::Store) => true,
            (Scope::Database(id), AccessTarget::Namespace(namespace)) => {
                self.view.databases(namespace.id).any(|database| database.id == id)
            }
            _ => false,
        }
    }

    /// The user's name; `None` without restrictions.
    pub fn name(&self) -> Option<&'v str> {
        self.user.map(|user| user.name.as_str())
    }

    /// The user; `None` without restrictions.
    pub fn user(&self) -> Option<&'v User> {
        self.user
    }
}

fn role_allows(role: Role, action: Action) -> bool {
    match action {
        Action::Describe | Action::Read => true,
        Action::Write | Action::Declare => role >= Role::Editor,
        Action::Administer => role >= Role::Owner,
    }
}

fn allows(granted: Privileges, action: Action) -> bool {
    match action {
        Action::Describe => !granted.is_empty(),
        Action::Read => granted.read,
        Action::Write => granted.write,
        Action::Declare | Action::Administer => false,
    }
}

fn holds(on: AccessTarget<'_>, topic: &Topic) -> bool {
    match on {
        AccessTarget::Store => true,
        AccessTarget::Namespace(namespace) => topic.namespace == namespace.id,
        AccessTarget::Database(database) => topic.database == database.id,
        AccessTarget::Topic(one) => one.id == topic.id,
    }
}

#[cfg(test)]
mod tests;
