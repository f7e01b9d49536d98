//! How the store, its namespaces and their databases contain each other.

use super::CatalogState;
use crate::command::ScopeName;
use crate::model::Scope;
use storage::ids::NamespaceId;

impl CatalogState {
    /// All scopes: the store, its namespaces and their databases.
    pub fn scopes(&self) -> impl Iterator<Item = Scope> {
        let namespaces = self.namespace_names.keys().copied().map(Scope::Namespace);
        let databases = self.databases_by_id.keys().copied().map(Scope::Database);
        [Scope::Store].into_iter().chain(namespaces).chain(databases)
    }

    /// The name of a scope; `None` if it is not declared.
    pub fn name_of_scope(&self, scope: Scope) -> Option<ScopeName> {
        let namespace = || self.namespace_names.get(&self.namespace_of(scope)?).cloned();
        Some(match scope {
            Scope::Store => ScopeName::Store,
            Scope::Namespace(_) => ScopeName::Namespace(namespace()?),
            Scope::Database(id) => ScopeName::Database {
                namespace: namespace()?,
                name: self.database_by_id(id)?.name.clone(),
            },
        })
    }

    /// Whether the scope is declared.
    pub fn has_scope(&self, scope: Scope) -> bool {
        match scope {
            Scope::Store => true,
            Scope::Namespace(id) => self.namespace_by_id(id).is_some(),
            Scope::Database(id) => self.database_by_id(id).is_some(),
        }
    }

    /// The namespace of a namespace scope or a database scope. `None` for the store, or for an unknown database.
    pub fn namespace_of(&self, scope: Scope) -> Option<NamespaceId> {
        match scope {
            Scope::Store => None,
            Scope::Namespace(id) => Some(id),
            Scope::Database(id) => Some(self.database_by_id(id)?.namespace),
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

    /// The common prefix of the full topic names in a declared scope, such as `shop.orders.`.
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
