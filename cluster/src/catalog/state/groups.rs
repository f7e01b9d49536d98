//! What the catalog knows of consumer groups: their databases and their settings.
//!
//! A group lives in a database. A record says which one a group id means to the users of a scope. It is made with the
//! group's first topic or offset, so later changes of flags or subscriptions can't hide the offsets. The group's
//! coordinator removes it when nothing is left of the group.

use super::charges::row_bytes;
use super::{CatalogState, unknown};
use crate::catalog::accounts::{Account, Charge, Charges};
use crate::catalog::command::CatalogReply;
use crate::catalog::error::{CatalogError, ObjectKind};
use crate::catalog::group_settings::{GroupSetting, GroupSettings, SettingValue};
use crate::catalog::model::{Database, Scope};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use storage::ids::{DatabaseId, NamespaceId, RangeId};
use uuid::Uuid;

/// The limit on the records of all groups, in bytes. A record takes about 200.
pub const MAX_GROUP_RECORD_BYTES: u64 = 64 << 20;

/// Where the users of a scope find a group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupRecord {
    /// The group id.
    pub group: Arc<str>,
    /// The scope of its users.
    pub scope: Scope,
    /// The database that has the group.
    pub database: DatabaseId,
    /// Who pays for the record.
    pub account: Account,
    /// The id of the removal that has marked it. Recording the group again takes the mark away, and so stops that removal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removal: Option<Uuid>,
}

impl GroupRecord {
    fn charge(&self) -> Charge {
        (self.account, row_bytes(self))
    }
}

/// A dropped database that records still name: its groups may have offsets in other databases.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct DroppedDatabase {
    pub(super) namespace: NamespaceId,
    pub(super) coordinator: RangeId,
    pub(super) replication: Option<u8>,
}

/// The records of all groups.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "Vec<GroupRecord>", into = "Vec<GroupRecord>")]
pub(super) struct GroupRecords {
    by_id: OrdMap<(Arc<str>, Scope), GroupRecord>,
    charges: Charges,
}

impl GroupRecords {
    pub(super) fn insert(&mut self, record: GroupRecord) {
        self.charges.add(record.charge());
        self.by_id.insert((record.group.clone(), record.scope), record);
    }

    pub(super) fn set_mark(&mut self, record: GroupRecord, removal: Option<Uuid>) {
        self.remove(&record);
        self.insert(GroupRecord { removal, ..record });
    }

    fn remove(&mut self, record: &GroupRecord) {
        self.charges.remove(record.charge());
        self.by_id.remove(&(record.group.clone(), record.scope));
    }
}

impl From<Vec<GroupRecord>> for GroupRecords {
    fn from(rows: Vec<GroupRecord>) -> Self {
        let mut records = Self::default();
        rows.into_iter().for_each(|record| records.insert(record));
        records
    }
}

impl From<GroupRecords> for Vec<GroupRecord> {
    fn from(records: GroupRecords) -> Self {
        records.by_id.values().cloned().collect()
    }
}

impl CatalogState {
    /// The recorded database of the group that the users of `scope` mean by this id.
    pub fn group_database(&self, scope: Scope, group: &str) -> Option<DatabaseId> {
        self.group_record(scope, group).map(|record| record.database)
    }

    /// That record.
    pub fn group_record(&self, scope: Scope, group: &str) -> Option<&GroupRecord> {
        self.groups.by_id.get(&(group.into(), scope))
    }

    /// The records of all groups.
    pub fn group_records(&self) -> impl Iterator<Item = &GroupRecord> {
        self.groups.by_id.values()
    }

    /// The records of the groups with this id, for all scopes.
    pub fn records_of_group(&self, group: &str) -> impl Iterator<Item = &GroupRecord> {
        let later = self.groups.by_id.range((Arc::from(group), Scope::Store)..);
        later
            .map(|(_, record)| record)
            .take_while(move |record| *record.group == *group)
    }

    /// Whether the account of a new record has room for it.
    pub fn has_room_for_group(&self, record: &GroupRecord) -> bool {
        row_bytes(record) <= self.groups.charges.room(record.account, MAX_GROUP_RECORD_BYTES)
    }

    /// The databases that can have groups and readers. Some may be dropped.
    pub fn group_databases(&self) -> impl Iterator<Item = DatabaseId> {
        self.databases_by_id
            .keys()
            .chain(self.dropped_databases.keys())
            .copied()
    }

    /// The range that stores the groups and readers of a database.
    pub fn coordinator_range(&self, database: DatabaseId) -> Option<RangeId> {
        match self.database_by_id(database) {
            Some(row) => Some(self.namespace_by_id(row.namespace)?.coordinator),
            None => Some(self.dropped_databases.get(&database)?.coordinator),
        }
    }

    /// Whether the database was dropped, and has no groups left. False for one that this state has not seen yet.
    pub fn has_ended(&self, database: DatabaseId) -> bool {
        database.0 < self.next.database && self.coordinator_range(database).is_none()
    }

    /// The settings of a group, which need not exist. Those that were set before it had a database apply, too.
    pub fn group_settings(&self, home: Scope, group: &str) -> GroupSettings {
        let found = self
            .scopes_of_group(home, group)
            .filter_map(|scope| self.group_settings.get(&(scope, group.to_owned())));
        GroupSettings(found.flat_map(|settings| settings.0.clone()).collect())
    }

    /// The scopes whose users mean the group in `home` by this id, the widest first.
    fn scopes_of_group(&self, home: Scope, group: &str) -> impl Iterator<Item = Scope> {
        self.scopes_around(home).filter(move |scope| {
            *scope == home || self.group_database(*scope, group).map(Scope::Database) == Some(home)
        })
    }

    pub(super) fn record_group(&mut self, record: GroupRecord) -> Result<CatalogReply, CatalogError> {
        let database = record.database;
        if let Some(known) = self.group_record(record.scope, &record.group).cloned() {
            let reply = CatalogReply::Database(known.database);
            self.groups.set_mark(known, None);
            return Ok(reply);
        }
        if self.coordinator_range(database).is_none() {
            return Err(unknown(ObjectKind::Database, database));
        }
        if !self.has_room_for_group(&record) {
            return Err(CatalogError::NoRoom);
        }
        self.groups.insert(record);
        Ok(CatalogReply::Database(database))
    }

    /// The records of these groups that name this database.
    fn records_in(&self, database: DatabaseId, groups: &[String]) -> Vec<GroupRecord> {
        let distinct: std::collections::BTreeSet<_> = groups.iter().collect();
        let records = distinct.into_iter().flat_map(|group| self.records_of_group(group));
        records.filter(|record| record.database == database).cloned().collect()
    }

    pub(super) fn mark_ending_groups(&mut self, database: DatabaseId, groups: &[String], removal: Uuid) {
        for record in self.records_in(database, groups) {
            self.groups.set_mark(record, Some(removal));
        }
    }

    pub(super) fn forget_groups(&mut self, database: DatabaseId, groups: &[String], removal: Uuid) {
        for record in self.records_in(database, groups) {
            let has_queues = self.share_queues(database, &record.group).next().is_some();
            if record.removal == Some(removal) && !has_queues {
                self.groups.remove(&record);
            }
        }
        self.release_if_unused(database);
    }

    /// Settings are charged like declarations. Those of a group in a dropped database go to the scope around it.
    pub(super) fn alter_group(
        &mut self,
        scope: Scope,
        group: String,
        changes: Vec<(GroupSetting, Option<SettingValue>)>,
    ) -> Result<(), CatalogError> {
        let key = (
            self.scopes_around(scope)
                .filter(|around| self.has_scope(*around))
                .last()
                .unwrap_or_default(),
            group,
        );
        let mut settings = GroupSettings::default();
        let scopes: Vec<Scope> = self.scopes_of_group(scope, &key.1).chain([key.0]).collect();
        for scope in scopes {
            settings.0.extend(self.take_group_settings(&(scope, key.1.clone())).0);
        }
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

    /// Keeps the coordinator range of a database that is being dropped, for the groups of wider scopes. Call
    /// [`Self::end_groups_of`] next.
    pub(super) fn keep_coordinator(&mut self, database: &Database) {
        let Some(namespace) = self.namespace_by_id(database.namespace) else {
            return;
        };
        let dropped = DroppedDatabase {
            namespace: namespace.id,
            coordinator: namespace.coordinator,
            replication: namespace.replication,
        };
        self.change_range(dropped.coordinator, |range| range.coordinated_namespaces += 1);
        self.dropped_databases.insert(database.id, dropped);
    }

    /// Removes the records and settings for a scope that is being dropped.
    pub(super) fn end_groups_of(&mut self, scope: Scope) {
        let before = self.clone();
        for key in before.group_settings.keys().filter(|(of, _)| *of == scope) {
            self.take_group_settings(key);
        }
        for record in before.group_records().filter(|record| record.scope == scope) {
            self.groups.remove(record);
        }
        self.end_lost_groups();
    }

    /// Removes the records for dropped databases whose coordinator ranges are lost. No coordinator would remove them.
    pub(super) fn end_lost_groups(&mut self) {
        let before = self.clone();
        let is_lost = |dropped: &DroppedDatabase| before.range(dropped.coordinator).is_none_or(|range| range.lost);
        let mut unused = before.dropped_databases.clone();
        for record in before.group_records() {
            if before.dropped_databases.get(&record.database).is_some_and(is_lost) {
                self.groups.remove(record);
            } else {
                unused.remove(&record.database);
            }
        }
        unused.keys().for_each(|database| self.release_if_unused(*database));
    }

    /// Forgets a dropped database once no record names it.
    fn release_if_unused(&mut self, database: DatabaseId) {
        if let Some(dropped) = self.dropped_databases.get(&database).copied()
            && self.group_records().all(|record| record.database != database)
        {
            self.dropped_databases.remove(&database);
            self.change_range(dropped.coordinator, |range| range.coordinated_namespaces -= 1);
        }
    }
}
