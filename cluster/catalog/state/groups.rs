//! What the catalog knows of Kafka's groups: their coordinator ranges and their settings.
//!
//! A group is identified by its *group scope* and its id. The group scope is a database, a namespace or the store.
//! Dropping a group scope deletes its groups.

use super::CatalogState;
use super::pool::DEFAULT_REPLICAS;
use crate::command::{CatalogCommand, ScopeName};
use crate::error::{CatalogError, ObjectKind};
use crate::group_settings::{GroupSetting, GroupSettings, SettingValue};
use crate::model::{Scope, ScopeKey};
use storage::ids::RangeId;

/// The store version of [`CatalogCommand::KeepStoreGroups`].
const KEPT_GROUPS_VERSION: u32 = 4;

impl CatalogState {
    /// The range that stores the groups and readers of the group scope with this [scope key](Scope::key).
    /// `None` if the group scope is not declared, or if the store has no namespace.
    pub fn coordinator_range(&self, scope_key: ScopeKey) -> Option<RangeId> {
        match scope_key.scope() {
            Scope::Store => self.store_coordinator(),
            group_scope => Some(self.namespace_by_id(self.namespace_of(group_scope)?)?.coordinator),
        }
    }

    pub(super) fn store_coordinator(&self) -> Option<RangeId> {
        self.ranges().find(|row| row.coordinates_store).map(|row| row.id)
    }

    /// Assigns a coordinator range to the store-wide groups, if the store has any namespace. Once assigned, the range
    /// changes only if it is given up.
    ///
    /// The groups share the coordinator range of a namespace that has at least the default number of replicas. If there
    /// is no such namespace, they get a new range.
    pub(super) fn place_store_groups(&mut self) {
        let is_intact = |state: &Self, id| state.range(id).is_some_and(|row| !row.lost);
        if let Some(current) = self.store_coordinator() {
            let stays = self.has_recovery_commands() || is_intact(self, current);
            if stays && !self.namespaces.is_empty() {
                return;
            }
            self.change_range(current, |row| row.coordinates_store = false);
        }
        if self.namespaces.is_empty() {
            return;
        }
        let shared = self
            .namespaces()
            .filter(|row| row.has_replicated_groups || row.replication.is_none_or(|factor| factor >= DEFAULT_REPLICAS))
            .map(|namespace| namespace.coordinator)
            .find(|range| is_intact(self, *range));
        if let Some(range) = shared.or_else(|| self.create_range(None)) {
            self.change_range(range, |row| row.coordinates_store = true);
        }
    }

    /// Whether a bare group id of a store-wide user means the store's group, even on a node with plain names. That is
    /// so if such groups were used before the default database existed, whose declaration would otherwise move them.
    pub fn keeps_store_groups(&self) -> bool {
        self.keeps_store_groups
    }

    /// The command that must be applied before a group of the store gets offsets, on a node whose plain names belong to
    /// this database. `None` if there is nothing to do.
    pub fn command_to_keep_store_groups(&self, (namespace, database): &(String, String)) -> Option<CatalogCommand> {
        let is_needed =
            !self.keeps_store_groups && self.database(namespace, database).is_none() && !self.topics.is_empty();
        (is_needed && self.store_version >= KEPT_GROUPS_VERSION).then(|| CatalogCommand::KeepStoreGroups {
            namespace: namespace.clone(),
            database: database.clone(),
        })
    }

    pub(super) fn keep_store_groups(&mut self, namespace: &str, name: String) -> Result<(), CatalogError> {
        if !self.keeps_store_groups && self.database(namespace, &name).is_some() {
            return Err(CatalogError::NameTaken {
                kind: ObjectKind::Database,
                name,
            });
        }
        self.keeps_store_groups = true;
        Ok(())
    }

    /// Whether the group scope that `scope_key` identifies was dropped. False for a scope that was declared so recently
    /// that this state of the catalog does not have it yet.
    pub fn was_scope_dropped(&self, scope_key: ScopeKey) -> bool {
        let group_scope = scope_key.scope();
        let was_declared = match group_scope {
            Scope::Store => true,
            Scope::Namespace(id) => id.0 < self.next.namespace,
            Scope::Database(id) => id.0 < self.next.database,
        };
        was_declared && !self.has_scope(group_scope)
    }

    /// The settings of a group. A group can have settings before it exists.
    pub fn group_settings(&self, group_scope: Scope, group: &str) -> GroupSettings {
        let found = self.group_settings.get(&(group_scope, group.to_owned()));
        found.cloned().unwrap_or_default()
    }

    /// The group scope and the id of each group that has settings.
    pub fn groups_with_settings(&self) -> impl Iterator<Item = &(Scope, String)> {
        self.group_settings.keys()
    }

    /// Sets or removes settings of a group. Their size is charged to the account of the group scope.
    pub(super) fn alter_group(
        &mut self,
        group_scope: &ScopeName,
        group: String,
        changes: Vec<(GroupSetting, Option<SettingValue>)>,
    ) -> Result<(), CatalogError> {
        let key = (self.find_scope(group_scope)?, group);
        let mut settings = self.take_group_settings(&key);
        for (setting, value) in changes {
            match value {
                Some(value) => settings.0.insert(setting, value),
                None => settings.0.remove(&setting),
            };
        }
        if !settings.is_empty() {
            self.admit(self.row_charge(key.0, &(&key, &settings)))?;
            self.group_settings.insert(key, settings);
        }
        Ok(())
    }

    fn take_group_settings(&mut self, key: &(Scope, String)) -> GroupSettings {
        let Some(settings) = self.group_settings.remove(key) else {
            return GroupSettings::default();
        };
        self.charges.remove(self.row_charge(key.0, &(key, &settings)));
        settings
    }

    /// Removes the settings and the queues of the groups in a group scope that is being dropped.
    pub(super) fn end_groups_of(&mut self, group_scope: Scope) {
        let settings = self.group_settings.clone();
        for key in settings.keys().filter(|(of, _)| *of == group_scope) {
            self.take_group_settings(key);
        }
        let queues = self
            .share_queues_from(group_scope, "")
            .map(|queue| (queue.topic, queue.id))
            .collect();
        self.drop_queues(queues);
    }
}
