//! Converts between the store's grants and Kafka's ACLs. An ACL gives each topic the name (plain, short or full) that
//! the clients of the ACL's user would use.

use auth::topic_names::TopicNames;
use cluster::catalog::{CatalogCommand, CatalogState, Grant, Operation, Resource, ResourceKind, User};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::protocol::StrBytes;
use std::fmt;

/// Kafka's pattern type for an exact resource name.
pub(super) const LITERAL: i8 = 3;
/// Kafka's pattern type for a prefix of resource names.
pub(super) const PREFIXED: i8 = 4;
/// Kafka's permission type ALLOW. All grants have it, because there are no DENY rules.
pub(super) const ALLOW: i8 = 3;
pub(super) const ALL_NAMES: &str = "*";
pub(super) const ALL_HOSTS: &str = "*";
pub(super) const USER_PREFIX: &str = "User:";
const CLUSTER_NAME: &str = "kafka-cluster";

/// A grant as a Kafka ACL, with the resource name and the pattern type that Kafka's tools show. `Display` prints it for
/// the audit log.
pub(super) struct Acl<'s> {
    pub user: &'s User,
    pub grant: Grant,
    pub name: StrBytes,
    pub pattern: i8,
}

impl<'s> Acl<'s> {
    /// Converts a grant to an ACL.
    pub fn of_grant(user: &'s User, grant: Grant, names: &TopicNames) -> Self {
        let resource = &grant.resource;
        let name = match (resource.kind, names.default_prefix()) {
            (ResourceKind::Store, _) => CLUSTER_NAME,
            (ResourceKind::Topic, Some(database))
                if names.plain_database().is_some() && resource.overlaps(&database) =>
            {
                resource.name.strip_prefix(&database).unwrap_or_default()
            }
            (ResourceKind::Topic, Some(database)) if grant.has_short_name => {
                resource.name.strip_prefix(&database).unwrap_or(&resource.name)
            }
            _ => &resource.name,
        };
        let (name, pattern) = match name {
            "" => (ALL_NAMES, LITERAL),
            name if resource.is_prefix => (name, PREFIXED),
            name => (name, LITERAL),
        };
        let name = StrBytes::from_string(name.to_owned());
        Self {
            user,
            grant,
            name,
            pattern,
        }
    }

    /// Converts an entry of CreateAcls to an ACL of `user`.
    ///
    /// # Errors
    /// Says why no grant can express the ACL.
    pub fn of_creation(
        user: &'s User,
        creation: &AclCreation,
        state: &CatalogState,
        names: &TopicNames,
    ) -> Result<Self, String> {
        if creation.permission_type != ALLOW {
            return Err(
                "an ACL can only allow: instead of DENY, give the user the role none and allow what it needs".into(),
            );
        }
        if creation.host.as_str() != ALL_HOSTS {
            return Err("an ACL applies to all hosts: use the host *".into());
        }
        let kind = ResourceKind::from_repr(creation.resource_type).ok_or(
            "only topics, groups and the cluster have ACLs: there are no transactions and no delegation tokens",
        )?;
        let operation = Operation::from_repr(creation.operation).ok_or("this operation can't be granted")?;
        let name = creation.resource_name.clone();
        let pattern = creation.resource_pattern_type;
        let mut resource = match (kind, pattern, name.as_str()) {
            (ResourceKind::Store, LITERAL, CLUSTER_NAME) => Resource::named(kind, ""),
            (ResourceKind::Store, ..) => return Err(format!("the cluster must have the literal name {CLUSTER_NAME}")),
            (_, _, "") => return Err("the name of the resource is empty".into()),
            (_, LITERAL, ALL_NAMES) => Resource::prefixed(kind, ""),
            (_, LITERAL, name) => Resource::named(kind, name),
            (_, PREFIXED, name) => Resource::prefixed(kind, name),
            _ => return Err("the pattern type must be LITERAL or PREFIXED".into()),
        };
        let has_short_name = kind == ResourceKind::Topic && complete(&mut resource, state, names)?;
        Ok(Self {
            user,
            grant: Grant {
                resource,
                operation,
                has_short_name,
            },
            name,
            pattern,
        })
    }

    pub fn principal(&self) -> StrBytes {
        StrBytes::from_string(format!("{USER_PREFIX}{}", self.user.name))
    }

    pub fn grant_command(&self) -> CatalogCommand {
        CatalogCommand::Grant {
            user: self.user.into(),
            grants: vec![self.grant.clone()],
        }
    }

    pub fn revoke_command(&self) -> CatalogCommand {
        CatalogCommand::Revoke {
            user: self.user.into(),
            grants: vec![self.grant.clone()],
        }
    }
}

/// Expands a topic name or prefix to a full name, by prepending the default database if necessary. Returns true if it
/// was a short name; false for a full name or a plain name.
fn complete(topics: &mut Resource, state: &CatalogState, names: &TopicNames) -> Result<bool, String> {
    if !topics.is_prefix {
        let path = names.parse(state, &topics.name).map_err(|error| error.to_string())?;
        if path.topic != topics.name {
            return Ok(false);
        }
    }
    let is_plain = names.plain_database().is_some();
    let is_short = is_plain || !topics.name.is_empty() && names.is_short(&topics.name);
    let Some(database) = names.default_prefix().filter(|_| is_short) else {
        return Ok(false);
    };
    topics.name.insert_str(0, &database);
    Ok(!is_plain)
}

impl fmt::Display for Acl<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Resource { kind, is_prefix, name } = &self.grant.resource;
        let prefix = if *is_prefix { " prefix" } else { "" };
        write!(
            f,
            "{} may {} {kind}{prefix} '{name}'",
            self.user.name, self.grant.operation
        )
    }
}
