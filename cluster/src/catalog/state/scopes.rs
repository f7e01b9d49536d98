//! How the store, its namespaces and their databases contain each other.

use super::CatalogState;
use crate::catalog::model::Scope;
use storage::ids::NamespaceId;

impl CatalogState {
    /// Whether the scope is declared.
    pub fn has_scope(&self, scope: Scope) -> bool {
        match scope {
            Scope::Store => true,
            Scope::Namespace(id) => self.namespace_by_id(id).is_some(),
            Scope::Database(id) => self.database_by_id(id).is_some(),
        }
    }

    /// The namespace that a scope is, or is in. A dropped database has one as long as it has groups.
    pub fn namespace_of(&self, scope: Scope) -> Option<NamespaceId> {
        match scope {
            Scope::Store => None,
            Scope::Namespace(id) => Some(id),
            Scope::Database(id) => match self.database_by_id(id) {
                Some(database) => Some(database.namespace),
                None => Some(self.dropped_databases.get(&id)?.namespace),
            },
        }
    }

    /// The scopes that contain `inner`, from the store down to `inner` itself.
    pub fn scopes_around(&self, inner: Scope) -> impl Iterator<Item = Scope> + use<> {
        let namespace = self.namespace_of(inner).map(Scope::Namespace);
        [Some(Scope::Store), namespace, inner.database().map(Scope::Database)]
            .into_iter()
            .flatten()
    }

    /// Whether `inner` is `outer`, or lies within it.
    pub fn is_within(&self, inner: Scope, outer: Scope) -> bool {
        self.scopes_around(inner).any(|around| around == outer)
    }

    /// How the full names of the topics in a declared scope begin, such as `shop.orders.`.
    pub fn name_prefix(&self, scope: Scope) -> String {
        let namespace = self.namespace_of(scope).and_then(|id| self.namespace_by_id(id));
        let database = scope.database().and_then(|id| self.database_by_id(id));
        let names = namespace
            .map(|row| &row.name)
            .into_iter()
            .chain(database.map(|row| &row.name));
        names.flat_map(|name| [name, "."]).collect()
    }
}
