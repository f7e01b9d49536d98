//! Rights on consumer groups. The first rule that applies decides:
//!
//! 1. A user who has had a grant on groups since it got its role has only what its grants allow.
//! 2. Editors and owners may do everything.
//! 3. A group that a grant names is closed.
//! 4. Any other group is open to the users who read something in its namespace. They can't delete or configure it.

use super::{AccessRights, Action};
use crate::topic_names::TopicNames;
use cluster::catalog::{ResourceKind, Role, Scope, Topic};

impl AccessRights<'_> {
    /// True if the caller may move a group that it reads. The group's members continue from there, so it is not enough that the
    /// group is open.
    pub fn may_move_groups(&self) -> bool {
        self.role() >= Role::Editor || self.has_group_grants()
    }

    /// True if only grants decide which groups the caller may use.
    pub fn has_group_grants(&self) -> bool {
        self.user.is_some_and(|user| user.has_group_grants)
    }

    /// [`Self::may_group`] for a message group. It belongs to its topic, which the caller has named.
    pub fn may_message_group(&self, action: Action, topic: &Topic, group: &str) -> bool {
        self.may_group(action, Scope::Database(topic.database), group, &TopicNames::default())
    }

    /// True if `action` is allowed on a group, which need not exist. `home`: its database, or the scope of its users while
    /// it has none. `names`: those of the node, not those of the user.
    pub fn may_group(&self, action: Action, home: Scope, group: &str, names: &TopicNames) -> bool {
        let Some(user) = self.user else { return true };
        let view = self.view;
        // With plain names, each database is a Kafka cluster. The grants of one say nothing about the groups of another.
        let is_named_from = |scope: Scope| {
            scope == home
                || names.plain_database().is_none()
                || view
                    .group_database(scope, group)
                    .or_else(|| names.default_database(view))
                    .map(Scope::Database)
                    == Some(home)
        };
        if !view.is_within(home, user.scope) {
            return false;
        }
        if user.has_group_grants {
            return is_named_from(user.scope) && self.has_grant(action.operation(), ResourceKind::Group, group);
        }
        if self.role() >= Role::Editor {
            return true;
        }
        let is_closed = view
            .scopes_around(home)
            .any(|scope| view.is_group_granted(scope, group) && is_named_from(scope));
        if is_closed || action.role() > Role::Viewer {
            return false;
        }
        // A user's own group may have begun in a namespace that it no longer reads, or that was dropped.
        let is_own = view
            .records_of_group(group)
            .any(|record| record.account.user == Some(user.id) && home == Scope::Database(record.database));
        let namespace = view.namespace_of(home).filter(|_| view.has_scope(home) && !is_own);
        self.role() == Role::Viewer
            || is_named_from(user.scope)
                && self.may_within(Action::Read, namespace.map_or(Scope::Store, Scope::Namespace))
    }
}
