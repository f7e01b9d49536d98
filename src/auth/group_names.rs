//! Which Kafka group a name means. A group is identified by its *home* and its id, never by its topics.
//!
//! | name | home |
//! |---|---|
//! | `billing` | the node's default database if it lies within the user's scope, else that scope |
//! | `@shop.orders:billing`, `@shop:billing`, `@:billing` | that database, that namespace, the store |
//!
//! The form alone tells a full name from an id, so no declaration turns one into the other.

use crate::topic_names::{TopicNames, is_part};
use cluster::catalog::{CatalogState, Scope};

/// Why a name does not identify a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupNameError {
    /// The home in a full name is not declared, or lies outside the user's scope. Both look the same.
    #[error(
        "the namespace or database does not exist for this user; a group's full name is @<namespace>.<database>:<id>"
    )]
    UnknownHome,
    /// The group would lose its offsets if it began in another home.
    #[error("groups belong to the database of --kafka-database, which is not declared; declare it")]
    NoDefaultDatabase,
}

/// The path of the home, and the id. `None` if the name is only an id.
fn split(name: &str) -> Option<(&str, &str)> {
    let (path, id) = name.strip_prefix('@')?.split_once(':')?;
    (path.is_empty() || path.splitn(2, '.').all(is_part)).then_some((path, id))
}

/// Whether the name of a group includes its home.
pub fn is_full_name(name: &str) -> bool {
    split(name).is_some()
}

/// The name that means this group to all users.
pub fn full_name(state: &CatalogState, home: Scope, id: &str) -> String {
    format!("@{}:{id}", state.name_prefix(home).trim_end_matches('.'))
}

impl TopicNames {
    /// The home of the groups that the users of a scope name by their ids.
    pub fn group_home(&self, state: &CatalogState, scope: Scope) -> Scope {
        let default = self.default_database(state).map(Scope::Database);
        default.filter(|home| state.is_within(*home, scope)).unwrap_or(scope)
    }

    /// Namespace and name of the default database, if it will be that home but is not declared yet.
    pub fn undeclared_home(&self, state: &CatalogState, scope: Scope) -> Option<&(String, String)> {
        self.database.as_ref().filter(|(namespace, database)| {
            state.database(namespace, database).is_none()
                && format!("{namespace}.").starts_with(&state.name_prefix(scope))
        })
    }

    /// The home and the id of the group that the users of a scope mean by a name. The group need not exist.
    ///
    /// # Errors
    /// The home does not exist for these users.
    pub fn group<'n>(
        &self,
        state: &CatalogState,
        scope: Scope,
        name: &'n str,
    ) -> Result<(Scope, &'n str), GroupNameError> {
        let Some((path, id)) = split(name) else {
            // Plain names reach no topic before their database exists, so there are no offsets to lose.
            if self.plain_database().is_none() && self.undeclared_home(state, scope).is_some() {
                return Err(GroupNameError::NoDefaultDatabase);
            }
            return Ok((self.group_home(state, scope), name));
        };
        let home = match path.split_once('.') {
            Some((namespace, database)) => state.database(namespace, database).map(|row| Scope::Database(row.id)),
            None if path.is_empty() => Some(Scope::Store),
            None => state.namespace(path).map(|row| Scope::Namespace(row.id)),
        };
        let home = home.filter(|home| state.is_within(*home, scope));
        Ok((home.ok_or(GroupNameError::UnknownHome)?, id))
    }

    /// The shortest name that means a group to the users of a scope.
    pub fn group_name(&self, state: &CatalogState, scope: Scope, home: Scope, id: &str) -> String {
        if self.group(state, scope, id) == Ok((home, id)) {
            id.to_owned()
        } else {
            full_name(state, home, id)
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
