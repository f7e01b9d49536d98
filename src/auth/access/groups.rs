//! Permissions on Kafka's groups, queues and named readers.
//!
//! A user has the permissions of its role plus those of its grants. Consuming in a group changes the group, so the role
//! `viewer` only sees groups.

use super::{AccessTarget, Action, Permissions};
use crate::group_names::full_name;
use crate::topic_names::TopicNames;
use cluster::catalog::identifier::{Identifier, Quoted};
use cluster::catalog::{ResourceKind, Role, Scope, Topic};

impl Permissions<'_> {
    /// True if `action` is allowed on the Kafka group with this id in `group_scope`. The group need not exist.
    pub fn may_group(&self, action: Action, group_scope: Scope, group: &str, names: &TopicNames) -> bool {
        let Some(user) = self.user else { return true };
        let view = self.view;
        // Groups in different group scopes can have the same id. A grant on a bare id such as `billing`, or on `*`,
        // applies only in the user's default group scope.
        let is_own = names.group_scope_for(view, user.scope) == group_scope;
        let is_granted = |operation| {
            let in_full = || full_name(view, group_scope, group);
            (is_own && user.grants.allow(operation, ResourceKind::Group, group))
                || user.grants.allow_explicitly(operation, ResourceKind::Group, in_full())
        };
        view.is_within(group_scope, user.scope)
            && (self.role_allows_on_groups(action) || action.operation().is_some_and(is_granted))
    }

    /// True if `action` is allowed on a topic's message group or named reader. The permission on the topic itself must
    /// be checked separately.
    pub fn may_message_group(&self, action: Action, topic: &Topic, group: &str) -> bool {
        self.covers(AccessTarget::Topic(topic))
            && (self.role_allows_on_groups(action) || self.has_grant(action.operation(), ResourceKind::Group, group))
    }

    fn role_allows_on_groups(&self, action: Action) -> bool {
        self.role()
            >= if action == Action::Read {
                Role::Editor
            } else {
                action.role()
            }
    }

    /// Describes a group in a refusal of `action`, with the statement that grants what is missing.
    pub fn refused_group(&self, action: Action, group: &str) -> String {
        let (Some(user), Some(operation)) = (self.name(), action.operation()) else {
            return format!("the group {group}");
        };
        let (quoted, user) = (Quoted(group), Identifier(user));
        format!("the group {group}; an owner can run GRANT {operation} ON GROUP {quoted} TO {user}")
    }
}
