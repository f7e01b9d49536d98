//! Grants: the permissions of a user on named topics and groups. They correspond to Kafka's ALLOW ACLs for any host
//! (KIP-11, KIP-290). A grant refers to a name, so its topic or group need not exist.

use super::error::{CatalogError, ObjectKind};
use super::names::{MAX_GROUP_ID, MAX_NAME, MAX_TOPIC_NAME};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An operation that a grant allows, with its code in Kafka's protocol.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    strum::Display,
    strum::EnumString,
    strum::FromRepr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case", ascii_case_insensitive)]
#[repr(i8)]
pub enum Operation {
    All = 2,
    Read = 3,
    Write = 4,
    Create = 5,
    Delete = 6,
    Alter = 7,
    Describe = 8,
    DescribeConfigs = 10,
    AlterConfigs = 11,
    IdempotentWrite = 12,
}

impl Operation {
    /// Whether a grant of this operation also allows `other`, as in Kafka.
    pub fn implies(self, other: Self) -> bool {
        match (self, other) {
            (Self::All, _)
            | (Self::Read | Self::Write | Self::Delete | Self::Alter, Self::Describe)
            | (Self::AlterConfigs, Self::DescribeConfigs) => true,
            _ => self == other,
        }
    }
}

/// The kind of resource that a grant applies to, with its code in Kafka's protocol.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::Display, strum::FromRepr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
#[repr(i8)]
pub enum ResourceKind {
    /// Topics, by their full names.
    Topic = 2,
    /// Consumer groups, by their ids.
    Group = 3,
    /// Kafka's cluster resource, which has no name.
    Store = 4,
}

impl ResourceKind {
    /// The operations that can be granted on this kind of resource. Administering the store can't be granted: it needs
    /// the `owner` role.
    pub fn operations(self) -> &'static [Operation] {
        use Operation::*;
        match self {
            Self::Topic => &[
                All,
                Read,
                Write,
                Create,
                Delete,
                Alter,
                Describe,
                DescribeConfigs,
                AlterConfigs,
            ],
            Self::Group => &[All, Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            Self::Store => &[Create, Describe, DescribeConfigs, IdempotentWrite],
        }
    }
}

/// The target of a grant: one name, or all names with a prefix. It covers only objects within the user's scope.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Resource {
    pub kind: ResourceKind,
    /// Whether `name` is a prefix. The empty prefix is Kafka's `*`.
    pub is_prefix: bool,
    pub name: String,
}

impl Resource {
    /// The resource with exactly this name.
    pub fn named(kind: ResourceKind, name: impl Into<String>) -> Self {
        Self {
            kind,
            is_prefix: false,
            name: name.into(),
        }
    }

    /// All resources whose names begin with `prefix`.
    pub fn prefixed(kind: ResourceKind, prefix: impl Into<String>) -> Self {
        Self {
            is_prefix: true,
            ..Self::named(kind, prefix)
        }
    }

    /// Whether this resource covers some name that begins with `prefix`.
    pub fn overlaps(&self, prefix: &str) -> bool {
        self.name.starts_with(prefix) || self.is_prefix && prefix.starts_with(&self.name)
    }

    /// Whether this resource covers all names that `other` covers.
    pub fn contains(&self, other: &Self) -> bool {
        self == other || (self.kind == other.kind && self.is_prefix && other.name.starts_with(&self.name))
    }
}

/// The permission for one operation on one resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    pub resource: Resource,
    pub operation: Operation,
    /// Whether the Kafka client that created this grant gave the topic name or prefix without its database. ACL
    /// listings then show the name in the same short form.
    pub has_short_name: bool,
}

impl Grant {
    /// Creates a grant whose resource is given by its full name.
    pub fn new(operation: Operation, resource: Resource) -> Self {
        Self {
            resource,
            operation,
            has_short_name: false,
        }
    }

    /// Refuses a grant that could never allow anything.
    pub(super) fn check(&self) -> Result<(), CatalogError> {
        let Resource { kind, is_prefix, name } = &self.resource;
        if !kind.operations().contains(&self.operation) {
            let known: Vec<String> = kind.operations().iter().map(Operation::to_string).collect();
            let why = format!(
                "{} can't be granted on a {kind}, only {}",
                self.operation,
                known.join(", ")
            );
            return Err(CatalogError::InvalidValue(why));
        }
        let is_valid = match kind {
            ResourceKind::Topic => {
                name.len() <= 2 * (MAX_NAME + 1) + MAX_TOPIC_NAME && name.chars().all(|c| ObjectKind::Topic.allows(c))
            }
            // Refuse a group that is literally named `*`: Kafka's tools would show the grant as one on all groups.
            ResourceKind::Group => name.len() <= MAX_GROUP_ID && (*is_prefix || !matches!(name.as_str(), "" | "*")),
            ResourceKind::Store => name.is_empty() && !is_prefix,
        };
        if !is_valid {
            let why = format!("a grant can't name the {kind} `{name:.200}`; for several names, use a prefix");
            return Err(CatalogError::InvalidValue(why));
        }
        Ok(())
    }
}

/// The grants of a user. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "Vec<Grant>", into = "Vec<Grant>")]
pub struct Grants(OrdMap<Resource, Operations>);

/// The operations that are granted on one resource. The value says whether the grant named its topic without the
/// database ([`Grant::has_short_name`]).
type Operations = BTreeMap<Operation, bool>;

fn implies(granted: &Operations, wanted: Operation) -> bool {
    granted.keys().any(|operation| operation.implies(wanted))
}

impl Grants {
    /// All grants, sorted by resource.
    pub fn iter(&self) -> impl Iterator<Item = Grant> {
        self.0.iter().flat_map(|(resource, operations)| {
            operations.iter().map(|(&operation, &has_short_name)| Grant {
                resource: resource.clone(),
                operation,
                has_short_name,
            })
        })
    }

    /// Whether a grant allows the operation on this name. Takes logarithmic time.
    pub fn allow(&self, operation: Operation, kind: ResourceKind, name: impl Into<String>) -> bool {
        any_covering(&self.0, Resource::named(kind, name), |_, granted| {
            implies(granted, operation)
        })
    }

    /// Like [`Self::allow`], but ignores wildcard grants (Kafka's `*`), which cover all names.
    pub fn allow_explicitly(&self, operation: Operation, kind: ResourceKind, name: String) -> bool {
        any_covering(&self.0, Resource::named(kind, name), |resource, granted| {
            !resource.name.is_empty() && implies(granted, operation)
        })
    }

    /// Whether a grant allows `operation` on some topic whose full name begins with `prefix`. If `operation` is `None`,
    /// any operation counts.
    pub fn allow_within(&self, operation: Option<Operation>, prefix: &str) -> bool {
        let mut topics = self
            .0
            .iter()
            .take_while(|(resource, _)| resource.kind == ResourceKind::Topic);
        topics.any(|(resource, granted)| {
            resource.overlaps(prefix) && operation.is_none_or(|wanted| implies(granted, wanted))
        })
    }

    pub(super) fn insert(&mut self, grant: Grant) {
        self.0
            .entry(grant.resource)
            .or_default()
            .insert(grant.operation, grant.has_short_name);
    }

    /// Removes a grant and returns it as it was stored. The lookup ignores `has_short_name`, which only affects how a
    /// grant is displayed.
    pub(super) fn remove(&mut self, grant: Grant) -> Option<Grant> {
        let operations = self.0.get_mut(&grant.resource)?;
        let has_short_name = operations.remove(&grant.operation)?;
        if operations.is_empty() {
            self.0.remove(&grant.resource);
        }
        Some(Grant {
            has_short_name,
            ..grant
        })
    }
}

impl From<Vec<Grant>> for Grants {
    fn from(rows: Vec<Grant>) -> Self {
        let mut grants = Self::default();
        rows.into_iter().for_each(|grant| grants.insert(grant));
        grants
    }
}

impl From<Grants> for Vec<Grant> {
    fn from(grants: Grants) -> Self {
        grants.iter().collect()
    }
}

/// Whether any entry of `map` covers the name in `key` and satisfies the predicate `holds`. An entry covers a name if
/// it has exactly that name, or if it is a prefix entry and the name begins with that prefix.
fn any_covering<V>(map: &OrdMap<Resource, V>, mut key: Resource, holds: impl Fn(&Resource, &V) -> bool) -> bool {
    if map.get(&key).is_some_and(|value| holds(&key, value)) {
        return true;
    }
    key.is_prefix = true;
    // Find the prefix entries that match `key.name`, longest first, without scanning the whole map. Each step looks up
    // the nearest entry that sorts at or before the name. It then shortens the name to what the two have in common,
    // because no longer prefix can be in the map.
    while let Some((nearest, value)) = map.get_prev(&key).filter(|(at, _)| at.is_prefix && at.kind == key.kind) {
        let common = key.name.chars().zip(nearest.name.chars()).take_while(|(a, b)| a == b);
        key.name
            .truncate(common.map(|(character, _)| character.len_utf8()).sum());
        if key.name == nearest.name {
            if holds(nearest, value) {
                return true;
            }
            if key.name.pop().is_none() {
                break;
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_search_finds_what_a_scan_of_all_grants_finds(
            rows in prop::collection::vec((any::<[bool; 3]>(), "[aäö]{0,4}"), 0..200),
            wanted in "[aäö]{0,5}",
            shortest in 0..8usize,
        ) {
            let rows = rows.into_iter().filter(|(_, name)| name.len() >= shortest);
            let rows = rows.map(|([is_group, is_prefix, reads], name)| {
                let kind = if is_group { ResourceKind::Group } else { ResourceKind::Topic };
                let operation = if reads { Operation::Read } else { Operation::Delete };
                Grant::new(operation, Resource { kind, is_prefix, name })
            });
            let rows: Vec<Grant> = rows.collect();
            let expected = rows.iter().any(|Grant { resource, operation, .. }| {
                let covers = wanted == resource.name || resource.is_prefix && wanted.starts_with(&resource.name);
                covers && (resource.kind, *operation) == (ResourceKind::Group, Operation::Read)
            });
            prop_assert_eq!(Grants::from(rows).allow(Operation::Read, ResourceKind::Group, wanted), expected);
        }
    }
}
