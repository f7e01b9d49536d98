//! Access control: what a user may do by its role, scope and grants, in one view of the catalog.
//!
//! | role | on the user's scope and everything within |
//! |---|---|
//! | none | nothing |
//! | viewer | Describe, DescribeConfigs, and Read on topics |
//! | editor | all but Administer |
//! | owner | everything |
//!
//! A grant adds one operation on topics, groups or the store, within the user's scope. It takes no permission away.

mod groups;

use super::principal::Subject;
use cluster::catalog::{Account, CatalogState, Database, Namespace, Operation, ResourceKind, Role, Scope, Topic, User};
use storage::ids::UserId;

/// An action that needs a permission. `Display` prints its name in TessariQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "snake_case")]
pub enum Action {
    /// See that an object exists, and its state.
    Describe,
    /// See the settings of an object.
    DescribeConfigs,
    /// Read messages, commit offsets, and be a member of a group.
    Read,
    /// Reset the offsets of a group, or discard the queue records that were handed out to its consumers.
    #[display("read")]
    Move,
    /// Append messages to a topic. If the object is the whole store, this action allows getting a producer id.
    Write,
    /// Declare a topic. If the object is the whole store, this action allows declaring any topic.
    Create,
    /// Drop a topic or a group, or delete its records or offsets.
    Delete,
    /// Add partitions.
    Alter,
    /// Change the settings of a topic or a group.
    AlterConfigs,
    /// Declare, alter or drop namespaces and databases.
    #[display("declaring")]
    Declare,
    /// Manage users and grants in this scope; on the store, also its members.
    #[display("administering")]
    Administer,
}

impl Action {
    /// The operation that a grant must name to allow this action; `None` if only a role can allow the action.
    pub fn operation(self) -> Option<Operation> {
        match self {
            Self::Describe => Some(Operation::Describe),
            Self::DescribeConfigs => Some(Operation::DescribeConfigs),
            Self::Read | Self::Move => Some(Operation::Read),
            Self::Write => Some(Operation::Write),
            Self::Create => Some(Operation::Create),
            Self::Delete => Some(Operation::Delete),
            Self::Alter => Some(Operation::Alter),
            Self::AlterConfigs => Some(Operation::AlterConfigs),
            Self::Declare | Self::Administer => None,
        }
    }

    /// The lowest role that allows this action.
    fn role(self) -> Role {
        match self {
            Self::Describe | Self::DescribeConfigs | Self::Read => Role::Viewer,
            Self::Move
            | Self::Write
            | Self::Create
            | Self::Delete
            | Self::Alter
            | Self::AlterConfigs
            | Self::Declare => Role::Editor,
            Self::Administer => Role::Owner,
        }
    }
}

/// The three parts of a topic's name. `Display` prints the full name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{namespace}.{database}.{topic}")]
pub struct TopicPath<'a> {
    pub namespace: &'a str,
    pub database: &'a str,
    pub topic: &'a str,
}

/// The object of an action.
#[derive(Clone, Copy, Debug)]
pub enum AccessTarget<'a> {
    Store,
    Namespace(&'a Namespace),
    Database(&'a Database),
    Topic(&'a Topic),
    /// A topic identified by its name. Neither the topic nor its database has to exist.
    Path(TopicPath<'a>),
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

/// Why a caller has no permissions at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotAuthenticated {
    /// The store has users, and the caller is not authenticated.
    #[error("authentication required")]
    AuthenticationRequired,
    /// Since the authentication, the user was dropped or declared again, or its password has changed.
    #[error("the user was changed since you authenticated; authenticate again")]
    UserChanged,
}

/// The permissions of a caller in one view of the catalog. Valid for one request.
#[derive(Clone, Copy, Debug)]
pub struct Permissions<'v> {
    view: &'v CatalogState,
    /// `None` if the caller has no restrictions.
    user: Option<&'v User>,
}

/// The permissions of `subject` in `view`.
///
/// # Errors
/// The caller has no permissions at all: see [`NotAuthenticated`]. A dropped user is refused even if the store is open
/// again.
pub fn permissions_of<'v>(view: &'v CatalogState, subject: &Subject) -> Result<Permissions<'v>, NotAuthenticated> {
    let user = match subject {
        Subject::LocalShell => None,
        Subject::Anonymous if view.is_open() => None,
        Subject::Anonymous => return Err(NotAuthenticated::AuthenticationRequired),
        Subject::User(principal) => {
            let user = view.user(&principal.name).map(|user| &**user);
            let same = user.filter(|user| principal.is_valid_for(user));
            Some(same.ok_or(NotAuthenticated::UserChanged)?)
        }
    };
    Ok(Permissions { view, user })
}

impl<'v> Permissions<'v> {
    /// The permissions of a user regardless of its current password, for work that continues in the user's name. `user`
    /// is `None` for an anonymous client. Returns `None` if the user was dropped, or if the client is anonymous and the
    /// store now has users.
    pub fn of(view: &'v CatalogState, user: Option<UserId>) -> Option<Self> {
        let user = match user {
            Some(id) => Some(&**view.users().find(|user| user.id == id)?),
            None if view.is_open() => None,
            None => return None,
        };
        Some(Self { view, user })
    }

    /// True if `action` is allowed on the object `on` itself. Permissions on objects inside it do not count, with one
    /// exception: a user who has any permission inside a namespace or database may describe that namespace or database.
    /// This does not let the user see the other objects in it.
    pub fn may(&self, action: Action, on: AccessTarget<'_>) -> bool {
        let Some(user) = self.user else { return true };
        if self.role() >= action.role() && self.covers(on) {
            return true;
        }
        match on {
            AccessTarget::Store => self.covers(on) && self.has_store_grant(action),
            AccessTarget::Namespace(namespace) => {
                action == Action::Describe && self.has_permissions_in(user, Scope::Namespace(namespace.id))
            }
            AccessTarget::Database(database) => {
                action == Action::Describe && self.has_permissions_in(user, Scope::Database(database.id))
            }
            AccessTarget::Topic(topic) => self.covers(on) && self.has_topic_grant(action, topic.full_name()),
            AccessTarget::Path(path) => self.covers(on) && self.has_topic_grant(action, path.to_string()),
        }
    }

    /// The permissions of `user`, which must be a user of `view`. `None` stands for a caller without restrictions.
    pub fn new(view: &'v CatalogState, user: Option<&'v User>) -> Self {
        Self { view, user }
    }

    /// True if `action` is allowed on at least one object in `scope`, even if that object does not exist yet.
    pub fn may_within(&self, action: Action, scope: Scope) -> bool {
        let Some(user) = self.user else { return true };
        self.common_scope(scope).is_some_and(|common| {
            let is_granted = |operation| {
                user.grants
                    .allow_within(Some(operation), &self.view.name_prefix(common))
            };
            self.role() >= action.role() || action.operation().is_some_and(is_granted)
        })
    }

    /// True if `action` is allowed on the user's whole scope: its database, its namespace or the store. This check is
    /// used where Kafka would require a permission on the cluster.
    pub fn may_on_own_scope(&self, action: Action) -> bool {
        self.role() >= action.role() || self.has_store_grant(action)
    }

    fn has_permissions_in(&self, user: &User, scope: Scope) -> bool {
        self.common_scope(scope).is_some_and(|common| {
            self.role() > Role::None
                || self.has_store_grant(Action::Create)
                || user.grants.allow_within(None, &self.view.name_prefix(common))
        })
    }

    fn has_grant(&self, operation: Option<Operation>, kind: ResourceKind, name: impl Into<String>) -> bool {
        self.user
            .zip(operation)
            .is_some_and(|(user, operation)| user.grants.allow(operation, kind, name))
    }

    pub(crate) fn has_topic_grant(&self, action: Action, full_name: String) -> bool {
        self.has_grant(action.operation(), ResourceKind::Topic, full_name)
            || (action == Action::Create && self.has_store_grant(action))
    }

    /// True if a grant on the store allows `action`, whatever the role.
    pub fn has_store_grant(&self, action: Action) -> bool {
        let operation = match action {
            Action::Write => Some(Operation::IdempotentWrite),
            action => action.operation(),
        };
        self.has_grant(operation, ResourceKind::Store, "")
    }

    /// True if `on` lies within the user's scope.
    pub fn covers(&self, on: AccessTarget<'_>) -> bool {
        match (self.scope(), on) {
            (Scope::Store, _) => true,
            (_, AccessTarget::Store) => false,
            (scope, AccessTarget::Path(path)) => path.to_string().starts_with(&self.view.name_prefix(scope)),
            (Scope::Namespace(id), AccessTarget::Namespace(namespace)) => namespace.id == id,
            (Scope::Namespace(id), AccessTarget::Database(database)) => database.namespace == id,
            (Scope::Namespace(id), AccessTarget::Topic(topic)) => topic.namespace == id,
            (Scope::Database(_), AccessTarget::Namespace(_)) => false,
            (Scope::Database(id), AccessTarget::Database(database)) => database.id == id,
            (Scope::Database(id), AccessTarget::Topic(topic)) => topic.database == id,
        }
    }

    /// The intersection of `other` and the user's scope: the smaller scope if one contains the other, else `None`.
    fn common_scope(&self, other: Scope) -> Option<Scope> {
        if self.view.is_within(other, self.scope()) {
            Some(other)
        } else {
            Some(self.scope()).filter(|own| self.view.is_within(*own, other))
        }
    }

    /// The user's scope, or the whole store for a caller without restrictions.
    pub fn scope(&self) -> Scope {
        self.user.map_or(Scope::Store, |user| user.scope)
    }

    /// The user's role, or owner for a caller without restrictions.
    pub fn role(&self) -> Role {
        self.user.map_or(Role::Owner, |user| user.role)
    }

    /// The account that is charged for what the caller stores.
    pub fn account(&self) -> Account {
        self.view.account(self.user)
    }

    /// The user's name; `None` for a caller without restrictions.
    pub fn name(&self) -> Option<&'v str> {
        self.user.map(|user| user.name.as_str())
    }

    /// The user; `None` for a caller without restrictions.
    pub fn user(&self) -> Option<&'v User> {
        self.user
    }
}

#[cfg(test)]
mod tests;
