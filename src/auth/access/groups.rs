//! Permissions on Kafka's groups, queues and named readers.
//!
//! Role and grants add up, with one exception: a `read` grant that names a group closes that group to other viewers.
//! The exception applies only to the group that the name resolves to for the grantee.

use super::{AccessTarget, Action, Permissions};
use crate::group_names::full_name;
use crate::topic_names::TopicNames;
use cluster::catalog::{ResourceKind, Role, Scope, Topic, User};

impl Permissions<'_> {
    /// True if `action` is allowed on the Kafka group with this id in `group_scope`. The group need not exist.
    pub fn may_group(&self, action: Action, group_scope: Scope, group: &str, names: &TopicNames) -> bool {
        let Some(user) = self.user else { return true };
        let view = self.view;
        // A grant with a bare group id applies only in the group scope where the grantee's own bare ids resolve. So a
        // grant on Kafka's wildcard `*` does not cover the groups of other teams.
        let is_own = |scope| names.group_scope_for(view, scope) == group_scope;
        let in_full = || full_name(view, group_scope, group);
        let is_granted = |operation| {
            (is_own(user.scope) && user.grants.allow(operation, ResourceKind::Group, group))
                || user.grants.allow_explicitly(operation, ResourceKind::Group, in_full())
        };
        let is_closed_by = |scope| {
            (is_own(scope) && view.is_group_granted(scope, group, |_| true))
                || view.is_group_granted(scope, &in_full(), |_| true)
        };
        view.is_within(group_scope, user.scope)
            && (self.role_allows(action, group_scope, is_closed_by) || action.operation().is_some_and(is_granted))
    }

    /// True if `action` is allowed on a topic's message group or named reader. The caller checks the permission on the
    /// topic.
    pub fn may_message_group(&self, action: Action, topic: &Topic, group: &str) -> bool {
        let view = self.view;
        let reads_topic = |grantee: &User| {
            let user = Some(grantee);
            Permissions { view, user }.may(Action::Read, AccessTarget::Topic(topic))
        };
        let is_closed_by = |scope| view.is_group_granted(scope, group, reads_topic);
        self.covers(AccessTarget::Topic(topic))
            && (self.role_allows(action, Scope::Database(topic.database), is_closed_by)
                || self.has_grant(action.operation(), ResourceKind::Group, group))
    }

    /// True if the user's role allows `action` on a group. `is_closed_by` returns whether a grant to a user of the
    /// given scope closes the group to other viewers.
    fn role_allows(&self, action: Action, group_scope: Scope, is_closed_by: impl Fn(Scope) -> bool) -> bool {
        self.role() >= action.role()
            && (self.role() > Role::Viewer || !self.view.scopes_around(group_scope).any(is_closed_by))
    }
}
