//! The part of the catalog that a backup holds.

use super::{CatalogState, NextIds, Rows};
use crate::group_settings::GroupSettings;
use crate::model::{Database, Namespace, Scope, Topic, User};
use crate::queues::Queue;
use crate::quotas::{QuotaEntity, QuotaRates};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use storage::ids::RangeId;
use uuid::Uuid;

/// The declarations of a store, without its members, ranges and authentication history. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, derive_more::Deref)]
#[serde(from = "Rows", into = "Rows")]
#[deref(forward)]
pub struct SavedCatalog(Arc<CatalogState>);

/// The content of a [`SavedCatalog`], without indexes.
#[derive(Clone, Debug, Default)]
pub struct SavedRows {
    pub store: Option<Uuid>,
    pub default_retain_ms: Option<u64>,
    pub keeps_store_groups: bool,
    pub namespaces: Vec<Namespace>,
    pub databases: Vec<Database>,
    pub topics: Vec<Topic>,
    pub group_settings: Vec<((Scope, String), GroupSettings)>,
    pub queues: Vec<Queue>,
    pub users: Vec<User>,
    pub quotas: Vec<(QuotaEntity, QuotaRates)>,
    pub next_topic: u64,
    pub next_producer_id: i64,
}

/// Builds the catalog for the backup, and clears the fields that a restore has no use for, such as range ids. As a
/// result, an event such as a range split does not change the backed-up catalog.
impl From<SavedRows> for SavedCatalog {
    fn from(rows: SavedRows) -> Self {
        let mut state = CatalogState {
            store: rows.store,
            default_retain_ms: rows.default_retain_ms,
            keeps_store_groups: rows.keeps_store_groups,
            group_settings: rows.group_settings.into_iter().collect(),
            quotas: rows.quotas.into_iter().collect(),
            next: NextIds {
                topic: rows.next_topic,
                producer_id: rows.next_producer_id,
                ..NextIds::default()
            },
            ..CatalogState::default()
        };
        for mut row in rows.namespaces {
            row.coordinator = RangeId::default();
            row.has_replicated_groups = false;
            state.namespaces.insert(row.name.clone(), Arc::new(row));
        }
        for row in rows.databases {
            state.databases.insert((row.namespace, row.name.clone()), Arc::new(row));
        }
        for mut row in rows.topics {
            row.partitions.fill(RangeId::default());
            row.previous = None;
            row.gaps = crate::Gaps::inherited(row.gaps.steps());
            row.restored_from = None;
            row.migrated_from = None;
            state.topics.insert((row.database, row.name.clone()), Arc::new(row));
        }
        for row in rows.queues {
            state.queues.insert(Arc::new(row));
        }
        for row in rows.users {
            state.users.insert(row.name.clone(), Arc::new(row));
        }
        // Only the rows were filled in above. Convert the state to `Rows` and back, which builds its lookup indexes.
        Rows::from(&state).into()
    }
}

fn copies<'r, T: Clone + 'r>(rows: impl Iterator<Item = &'r Arc<T>>) -> Vec<T> {
    rows.map(|row| T::clone(row)).collect()
}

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
    /// Returns a copy whose topics are replaced by `topics`, and which has no queues.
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

    /// Returns a catalog with only the store's id and the namespace `name`, if that namespace exists.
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
    /// The part of this state that a backup holds.
    pub fn to_saved(&self) -> SavedCatalog {
        self.saved_rows().into()
    }

    /// The rows of [`Self::to_saved`]. Topics that are being restored are left out.
    pub fn saved_rows(&self) -> SavedRows {
        // This pattern lists every field, so that adding one fails to compile until you decide whether to back it up.
        let Self {
            store,
            default_retain_ms,
            keeps_store_groups,
            namespaces,
            databases,
            group_settings,
            users,
            quotas,
            next,
            // Topics and queues are read through their accessor methods below.
            topics: _,
            queues: _,
            // These fields are not backed up, because a restored store has its own members, ranges, backup and
            // authentication history.
            incarnation: _,
            store_version: _,
            is_version_held: _,
            members: _,
            banned: _,
            ranges: _,
            retired_term: _,
            given_up: _,
            reassignments: _,
            backup: _,
            dropped: _,
            has_changed_users: _,
            authentication_history: _,
            first_producer_id: _,
            version: _,
            permissions_version: _,
            // These fields are derived from other fields, or temporary.
            namespace_names: _,
            databases_by_id: _,
            topics_by_id: _,
            topics_by_uuid: _,
            charges: _,
            avoided: _,
            avoided_ranges: _,
        } = self;
        SavedRows {
            store: *store,
            default_retain_ms: *default_retain_ms,
            keeps_store_groups: *keeps_store_groups,
            namespaces: copies(namespaces.values()),
            databases: copies(databases.values()),
            topics: copies(self.topics()),
            group_settings: group_settings.clone().into_iter().collect(),
            queues: copies(self.queues()),
            users: copies(users.values()),
            quotas: quotas.clone().into_iter().collect(),
            next_topic: next.topic,
            next_producer_id: next.producer_id,
        }
    }

    /// Whether this state could have evolved from the state `earlier`, judging by their topic ids. False suggests that
    /// the store was rolled back to an old data directory.
    pub fn follows(&self, earlier: &Self) -> bool {
        let is_same = |old: &Arc<Topic>| self.stored_topic(old.id).is_none_or(|now| now.uuid == old.uuid);
        self.next.topic >= earlier.next.topic && earlier.topics().all(is_same)
    }

    /// Translates a scope of the state `other` to the scope with the same name in this state.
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
