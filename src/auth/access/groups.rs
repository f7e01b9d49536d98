//! Permissions on Kafka's groups, queues and named readers.
//!
//! A user has the permissions of its role plus those of its grants. There is one exception: once a user has a `read`
//! grant that names a group, other users with the role `viewer` need a grant of their own for that group.
//!
//! Groups in different group scopes may have the same id. The exception then applies to only one of them: the group
//! that the grant's holder gets when it uses that name.

use super::{AccessTarget, Action, Permissions};
use crate::group_names::full_name;
use crate::topic_names::TopicNames;
use cluster::catalog::{ResourceKind, Role, Scope, Topic, User};

impl Permissions<'_> {
    /// True if `action` is allowed on the Kafka group with this id in `group_scope`. The group need not exist.
    pub fn may_group(&self, action: Action, group_scope: Scope, group: &str, names: &TopicNames) -> bool {
        let Some(user) = self.user else { return true };
        let view = self.view;
        // Groups in different group scopes can have the same id. A grant on a bare id such as `billing`, or on `*`,
        // applies only in the user's default group scope. `is_own(scope)` tests whether `group_scope` is that default
        // for the users of `scope`.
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

    /// True if `action` is allowed on a topic's message group or named reader. The permission on the topic itself must
    /// be checked separately.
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

    /// Whether the user's role alone allows `action` on a group. Once any user has a `read` grant that names the group,
    /// the role `viewer` no longer suffices. The callback `is_closed_by(scope)` must return whether a user of `scope`
    /// has such a grant.
    fn role_allows(&self, action: Action, group_scope: Scope, is_closed_by: impl Fn(Scope) -> bool) -> bool {
        self.role() >= action.role()
            && (self.role() > Role::Viewer || !self.view.scopes_around(group_scope).any(is_closed_by))
    }
}
