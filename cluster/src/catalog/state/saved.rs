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
        // The pattern has no `..`, so that a new field needs a decision here.
        let Self {
            store,
            default_retain_ms,
            namespaces,
            databases,
            topics,
            group_settings,
            queues,
            users,
            quotas,
            next,
            // A restored store has its own members, ranges, backup and history.
            incarnation: _,
            store_version: _,
            is_version_held: _,
            members: _,
            banned: _,
            ranges: _,
            retired_term: _,
            moves: _,
            backup: _,
            dropped: _,
            has_changed_users: _,
            sign_ins: _,
            first_producer_id: _,
            version: _,
            rights_version: _,
            // These are derived from other fields, or temporary.
            namespace_names: _,
            databases_by_id: _,
            topics_by_id: _,
            topics_by_uuid: _,
            closed_groups: _,
            charges: _,
            avoided: _,
            avoided_ranges: _,
        } = self;
        let state = Self {
            store: *store,
            default_retain_ms: *default_retain_ms,
            namespaces: namespaces.clone(),
            databases: databases.clone(),
            topics: topics.clone(),
            group_settings: group_settings.clone(),
            queues: queues.clone(),
            users: users.clone(),
            quotas: quotas.clone(),
            next: NextIds {
                topic: next.topic,
                producer_id: next.producer_id,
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
