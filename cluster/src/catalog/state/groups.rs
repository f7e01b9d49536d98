//! What the catalog knows of consumer groups: their namespaces, where nothing else decides them, and their settings.

use super::CatalogState;
use crate::catalog::{CatalogError, CatalogReply};
use serde::{Deserialize, Serialize};
use storage::ids::NamespaceId;

/// Most groups whose namespace is recorded, and most groups with settings. Without a bound, any client that may read a
/// topic could add groups for ever.
pub(super) const MAX_GROUPS: usize = 100_000;

/// A setting of a consumer group with the protocol of KIP-848. All values are milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GroupSetting {
    /// The least time between two computations of the assignment.
    AssignmentInterval,
    /// The time between two heartbeats of a member, while nothing changes.
    HeartbeatInterval,
    /// A member is removed after this time without a heartbeat.
    SessionTimeout,
}

/// The settings that a group has.
pub type GroupSettings = std::collections::BTreeMap<GroupSetting, u32>;

fn too_many(what: &str) -> CatalogError {
    CatalogError::InvalidValue(format!(
        "{MAX_GROUPS} consumer groups {what}, which is the limit; delete unused ones first"
    ))
}

impl CatalogState {
    /// The namespace recorded for a group, where nothing else decides it.
    pub fn group_namespace(&self, group: &str) -> Option<NamespaceId> {
        self.groups.get(group).copied()
    }

    /// The settings of a group, which need not exist. Those that were set without a namespace apply to the group
    /// whose namespace is recorded, or not decided yet.
    pub fn group_settings(&self, namespace: Option<NamespaceId>, group: &str) -> GroupSettings {
        let is_shared = namespace == self.group_namespace(group);
        let keys = is_shared.then_some(None).into_iter().chain([namespace]);
        let found = keys.filter_map(|key| self.group_settings.get(&(key, group.to_owned())));
        found.flatten().map(|(setting, value)| (*setting, *value)).collect()
    }

    pub(super) fn record_group(&mut self, group: String, namespace: NamespaceId) -> Result<CatalogReply, CatalogError> {
        let known = self.group_namespace(&group);
        if let Some(known) = known.filter(|known| self.namespace_by_id(*known).is_some()) {
            return Ok(CatalogReply::Namespace(known));
        }
        if known.is_none() && self.groups.len() >= MAX_GROUPS {
            return Err(too_many("exist"));
        }
        self.groups.insert(group, namespace);
        Ok(CatalogReply::Namespace(namespace))
    }

    pub(super) fn alter_group(
        &mut self,
        key: (Option<NamespaceId>, String),
        changes: Vec<(GroupSetting, Option<u32>)>,
    ) -> Result<(), CatalogError> {
        let mut settings = self.group_settings.remove(&key).unwrap_or_default();
        for (setting, value) in changes {
            match value {
                Some(value) => settings.insert(setting, value),
                None => settings.remove(&setting),
            };
        }
        if !settings.is_empty() {
            self.group_settings.insert(key, settings);
        }
        if self.group_settings.len() > MAX_GROUPS {
            return Err(too_many("have settings"));
        }
        Ok(())
    }

    pub(super) fn forget_groups(&mut self, namespace: NamespaceId) {
        let groups = std::mem::take(&mut self.groups).into_iter();
        self.groups = groups.filter(|(_, of)| *of != namespace).collect();
        let settings = std::mem::take(&mut self.group_settings).into_iter();
        self.group_settings = settings.filter(|((of, _), _)| *of != Some(namespace)).collect();
    }
}
