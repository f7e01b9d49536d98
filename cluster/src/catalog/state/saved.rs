//! The part of the catalog that a backup holds.

use super::{CatalogState, NextIds, Rows};
use crate::catalog::model::{Scope, Topic};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The declarations of a store, without its members, ranges and sign-ins. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, derive_more::Deref)]
#[serde(from = "Rows", into = "Rows")]
#[deref(forward)]
pub struct SavedCatalog(Arc<CatalogState>);

impl From<Rows> for SavedCatalog {
    fn from(rows: Rows) -> Self {
        Self(Arc::new(rows.into()))
    }
}

impl From<SavedCatalog> for Rows {
    fn from(saved: SavedCatalog) -> Self {
        Self::from(&*saved)
    }
}

impl SavedCatalog {
    /// The same with these topics in place of its own, and without queues.
    pub fn with_topics(&self, topics: impl Iterator<Item = Topic>) -> Self {
        let mut state = CatalogState::clone(self);
        state.topics.clear();
        state.queues = Default::default();
        state.topics_by_id.clear();
        state.topics_by_uuid.clear();
        for topic in topics {
            state.put_topic(topic);
        }
        Self(Arc::new(state))
    }

    /// Only the store's id, and the namespace with this name if it has one.
    pub fn only_namespace(&self, name: &str) -> Self {
        let namespace = self.namespace(name).map(|row| (name.to_owned(), row.clone()));
        Self(Arc::new(CatalogState {
            store: self.store,
            namespaces: namespace.into_iter().collect(),
            ..CatalogState::default()
        }))
    }
}

impl CatalogState {
    /// What a backup holds of this state.
    pub fn to_saved(&self) -> SavedCatalog {
        let state = Self {
            store: self.store,
            default_retain_ms: self.default_retain_ms,
            namespaces: self.namespaces.clone(),
            databases: self.databases.clone(),
            topics: self.topics.clone(),
            groups: self.groups.clone(),
            dropped_databases: self.dropped_databases.clone(),
            group_settings: self.group_settings.clone(),
            queues: self.queues.clone(),
            users: self.users.clone(),
            quotas: self.quotas.clone(),
            next: NextIds {
                topic: self.next.topic,
                producer_id: self.next.producer_id,
                ..NextIds::default()
            },
            ..Self::default()
        };
        // This builds the indexes.
        Rows::from(&state).into()
    }

    /// Whether this state can have followed `earlier`. That is false for a store that was set back to an old folder.
    pub fn follows(&self, earlier: &Self) -> bool {
        let is_same = |old: &Arc<Topic>| self.topic_by_id(old.id).is_none_or(|now| now.uuid == old.uuid);
        self.next.topic >= earlier.next.topic && earlier.topics().all(is_same)
    }

    /// The scope that has the same name here as `scope` has in `other`.
    pub fn same_scope(&self, other: &Self, scope: Scope) -> Option<Scope> {
        Some(match scope {
            Scope::Store => Scope::Store,
            Scope::Namespace(id) => Scope::Namespace(self.namespace(&other.namespace_by_id(id)?.name)?.id),
            Scope::Database(id) => {
                let database = other.database_by_id(id)?;
                let namespace = other.namespace_by_id(database.namespace)?;
                Scope::Database(self.database(&namespace.name, &database.name)?.id)
            }
        })
    }
}
