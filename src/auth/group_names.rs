//! Resolves the names of Kafka groups. A group is identified by its *group scope* and its id, never by its topics.
//!
//! | name | group scope |
//! |---|---|
//! | `billing` | the node's default database if that lies within the user's scope, else the user's scope. See also `CatalogState::keeps_store_groups` |
//! | `@shop.orders:billing`, `@shop:billing`, `@:billing` | that database, that namespace, the store |
//!
//! The syntax alone decides whether a name is a full name or a group id. The contents of the catalog play no part in
//! that.

use crate::topic_names::{TopicNames, is_part};
use cluster::catalog::{CatalogState, Scope, Topic};

/// Why a name does not identify a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupNameError {
    /// The group scope in a full name is not declared, or lies outside the user's scope. The user can't tell the two
    /// cases apart.
    #[error(
        "the namespace or database does not exist for this user; a group's full name is @<namespace>.<database>:<id>"
    )]
    UnknownGroupScope,
    /// The name is a bare group id, which refers to the default database, but that database is not declared yet. There
    /// is no fallback to another group scope, because the group would lose its committed offsets when the database is
    /// declared.
    #[error("groups belong to the database of --kafka-database, which is not declared; declare it")]
    NoDefaultDatabase,
}

/// Splits a group's full name, such as `@shop.orders:billing`, into the group scope (`shop.orders`) and the group id
/// (`billing`). Returns `None` if the name is only an id.
fn split(name: &str) -> Option<(&str, &str)> {
    let (path, id) = name.strip_prefix('@')?.split_once(':')?;
    (path.is_empty() || path.splitn(2, '.').all(is_part)).then_some((path, id))
}

/// Whether the name of a group includes its group scope.
pub fn is_full_name(name: &str) -> bool {
    split(name).is_some()
}

/// The full name of a group, which identifies the group for all users.
pub fn full_name(state: &CatalogState, group_scope: Scope, id: &str) -> String {
    format!("@{}:{id}", state.name_prefix(group_scope).trim_end_matches('.'))
}

impl TopicNames {
    /// The group scope that a bare group id, such as `billing`, refers to for users whose scope is `scope`.
    pub fn group_scope_for(&self, state: &CatalogState, scope: Scope) -> Scope {
        if self.keeps_own_groups(state, scope) {
            return scope;
        }
        let default = self.default_database(state).map(Scope::Database);
        default
            .filter(|group_scope| state.is_within(*group_scope, scope))
            .unwrap_or(scope)
    }

    /// Whether the groups of `scope` were in use before the default database existed, and so do not belong to it.
    fn keeps_own_groups(&self, state: &CatalogState, scope: Scope) -> bool {
        scope == Scope::Store && state.keeps_store_groups() && self.plain_database().is_some()
    }

    /// Whether a group of `group_scope` may have offsets in `topic`: some user has both in its scope. Any other offset
    /// would show a lag that grows for ever, and keep the group's owner from dropping the group.
    pub fn is_in_group_scope(&self, state: &CatalogState, group_scope: Scope, topic: &Topic) -> bool {
        let mut scopes = state.scopes_around(Scope::Database(topic.database));
        scopes.any(|scope| scope == group_scope || self.group_scope_for(state, scope) == group_scope)
    }

    /// Checks whether the users of `scope` lack their default group scope, because the default database is not declared
    /// yet. If so, returns that database's namespace and name. Returns `None` if the database exists, is not
    /// configured, or lies outside `scope`.
    pub fn undeclared_group_scope(&self, state: &CatalogState, scope: Scope) -> Option<&(String, String)> {
        self.database.as_ref().filter(|(namespace, database)| {
            state.database(namespace, database).is_none()
                && !self.keeps_own_groups(state, scope)
                && format!("{namespace}.").starts_with(&state.name_prefix(scope))
        })
    }

    /// Resolves `name` to a group scope and a group id, as users who are confined to `scope` see it. The group need not
    /// exist.
    ///
    /// # Errors
    /// The group scope does not exist for these users.
    pub fn group<'n>(
        &self,
        state: &CatalogState,
        scope: Scope,
        name: &'n str,
    ) -> Result<(Scope, &'n str), GroupNameError> {
        let Some((path, id)) = split(name) else {
            // Refuse a bare group id while the default database is not declared. Declaring it later would change the
            // id's group scope, and the group would lose its committed offsets. With plain names, the first topic
            // declares that database, so consumers must be able to wait for it. The store's groups keep their scope.
            let stays = self.plain_database().is_some() && (scope == Scope::Store || state.topics().next().is_none());
            if !stays && self.undeclared_group_scope(state, scope).is_some() {
                return Err(GroupNameError::NoDefaultDatabase);
            }
            return Ok((self.group_scope_for(state, scope), name));
        };
        let group_scope = match path.split_once('.') {
            Some((namespace, database)) => state.database(namespace, database).map(|row| Scope::Database(row.id)),
            None if path.is_empty() => Some(Scope::Store),
            None => state.namespace(path).map(|row| Scope::Namespace(row.id)),
        };
        let group_scope = group_scope.filter(|group_scope| state.is_within(*group_scope, scope));
        Ok((group_scope.ok_or(GroupNameError::UnknownGroupScope)?, id))
    }

    /// The shortest name that identifies the group for the users of `scope`.
    pub fn group_name(&self, state: &CatalogState, scope: Scope, group_scope: Scope, id: &str) -> String {
        if self.group(state, scope, id) == Ok((group_scope, id)) {
            id.to_owned()
        } else {
            full_name(state, group_scope, id)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_ids_are_no_full_names() {
        for id in [
            "shop.orders.billing",
            "shop:billing",
            "@shop/billing",
            "@shop/app:1",
            "@a.b.c:g",
            "@a.:g",
        ] {
            assert_eq!(split(id), None, "{id}");
        }
        assert_eq!(split("@shop.orders:a:b"), Some(("shop.orders", "a:b")));
    }
}
