//! Converts between the grants in statements and the grants in the catalog. The catalog names topics by their full
//! names.

use super::permissions::StatementPermissions;
use crate::ast::{self, GrantTarget, TopicName};
use crate::error::ErrorKind;
use crate::value::Value;
use auth::{AccessTarget, Action};
use cluster::catalog::Operation;
use cluster::catalog::{Grant, Resource, ResourceKind, User};
use std::collections::BTreeMap;

impl StatementPermissions<'_> {
    /// Converts a GRANT or REVOKE statement to grants as the catalog stores them, one for each operation.
    pub(super) fn grants(&self, statement: &ast::Grant) -> Result<Vec<Grant>, ErrorKind> {
        let resource = self.resource(statement)?;
        Ok(statement
            .operations
            .iter()
            .map(|operation| Grant::new(*operation, resource.clone()))
            .collect())
    }

    /// A name without a database means what it means to the Kafka clients of `user`, if nothing is selected or if it is
    /// a full name for them.
    fn as_named_by(&self, user: &str, topic: &TopicName) -> Option<TopicName> {
        let is_open = topic.database.is_none() && self.names.is_short(&topic.name);
        let scope = self.user(user).ok().filter(|_| is_open)?.scope;
        let names = self.names.for_scope(self.state, scope, self.access.user());
        let path = names.parse(self.state, &topic.name).ok();
        let path = path.filter(|path| self.session.namespace.is_none() || path.topic != topic.name)?;
        Some(TopicName {
            database: Some((path.namespace.to_owned(), path.database.to_owned())),
            name: path.topic.to_owned(),
        })
    }

    /// Resolves the resource that a GRANT or a REVOKE names. For a topic, the database must exist, unless the user
    /// already has a grant on that topic name. This exception allows revoking a grant after its database was dropped.
    pub(super) fn resource(&self, statement: &ast::Grant) -> Result<Resource, ErrorKind> {
        let full_name = |topic: &TopicName| {
            let topic = &self
                .as_named_by(&statement.user, topic)
                .unwrap_or_else(|| topic.clone());
            let is_granted = |user: &User| user.grants.iter().any(|grant| grant.resource.name == topic.plain());
            let (namespace, database) = match self.database_of(topic) {
                Err(_) if topic.database.is_some() && self.user(&statement.user).is_ok_and(is_granted) => {
                    return Ok(topic.plain());
                }
                found => found?,
            };
            self.may(Action::Administer, AccessTarget::Database(database), &topic.plain())?;
            Ok::<_, ErrorKind>(format!("{}.{}.{}", namespace.name, database.name, topic.name))
        };
        // Without plain names, a prefix that contains a dot is matched against full topic names, as in a Kafka ACL.
        let is_full = |prefix: &TopicName| prefix.database.is_none() && !self.names.is_short(&prefix.name);
        Ok(match &statement.on {
            GrantTarget::Topic(topic) => Resource::named(ResourceKind::Topic, full_name(topic)?),
            GrantTarget::TopicPrefix(prefix) if is_full(prefix) => {
                Resource::prefixed(ResourceKind::Topic, &prefix.name)
            }
            GrantTarget::TopicPrefix(prefix) => Resource::prefixed(ResourceKind::Topic, full_name(prefix)?),
            GrantTarget::FullPrefix(prefix) => Resource::prefixed(ResourceKind::Topic, prefix),
            GrantTarget::Group(group) => Resource::named(ResourceKind::Group, group),
            GrantTarget::GroupPrefix(prefix) => Resource::prefixed(ResourceKind::Group, prefix),
            GrantTarget::Store => Resource::named(ResourceKind::Store, ""),
        })
    }
}

/// The grants that a REVOKE of `grant` removes. The operation `all` expands to every operation on the resource.
pub(super) fn revoked_with(grant: Grant) -> Vec<Grant> {
    if grant.operation != Operation::All {
        return vec![grant];
    }
    let operations = grant.resource.kind.operations().iter();
    operations
        .map(|operation| Grant::new(*operation, grant.resource.clone()))
        .collect()
}

/// Converts a resource to the `ON` clause of a GRANT. The clause uses full names, so it does not depend on `USE`.
pub(super) fn target(Resource { kind, is_prefix, name }: Resource) -> GrantTarget {
    let topic = match name.splitn(3, '.').collect::<Vec<_>>()[..] {
        [namespace, database, name] if !namespace.is_empty() && !database.is_empty() => Some(TopicName {
            database: Some((namespace.into(), database.into())),
            name: name.into(),
        }),
        _ => None,
    };
    match (kind, topic) {
        (ResourceKind::Topic, Some(prefix)) if is_prefix => GrantTarget::TopicPrefix(prefix),
        (ResourceKind::Topic, Some(topic)) => GrantTarget::Topic(topic),
        (ResourceKind::Topic, None) => GrantTarget::FullPrefix(name),
        (ResourceKind::Group, _) if is_prefix => GrantTarget::GroupPrefix(name),
        (ResourceKind::Group, _) => GrantTarget::Group(name),
        (ResourceKind::Store, _) => GrantTarget::Store,
    }
}

/// The operations that a user is granted on resources of one kind, as an object whose keys are the `ON` clauses.
pub(super) fn describe_grants(user: &User, kind: ResourceKind) -> Value {
    let mut operations: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for grant in user.grants.iter().filter(|grant| grant.resource.kind == kind) {
        operations
            .entry(target(grant.resource).to_string())
            .or_default()
            .push(grant.operation.to_string().into());
    }
    (!operations.is_empty())
        .then(|| Value::object(operations.into_iter().map(|(on, all)| (on, Value::Array(all)))))
        .into()
}
