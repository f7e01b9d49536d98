//! The catalog as it is stored in checkpoints and snapshots: its rows, without indexes.

use super::dropped::Dropped;
use super::queues::DeclaredQueues;
use super::{CatalogState, NextIds};
use crate::accounts::Charges;
use crate::authentication_history::AuthenticationHistory;
use crate::backup::BackupState;
use crate::group_settings::GroupSettings;
use crate::member::Member;
use crate::model::{Database, Namespace, RangeRow, Scope, Topic, User};
use crate::quotas::{QuotaEntity, QuotaRates};
use crate::reassignments::ReassignmentSettings;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use storage::ids::{NodeId, RangeId};
use storage::machine::NewerVersion;
use storage::version::check_supported;
use uuid::Uuid;

#[derive(Serialize, Deserialize)]
pub struct Rows {
    store: Option<Uuid>,
    incarnation: Option<Uuid>,
    store_version: u32,
    is_version_held: bool,
    default_retain_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    keeps_store_groups: bool,
    members: Vec<Arc<Member>>,
    banned: Vec<NodeId>,
    namespaces: Vec<Arc<Namespace>>,
    databases: Vec<Arc<Database>>,
    topics: Vec<Arc<Topic>>,
    ranges: Vec<Arc<RangeRow>>,
    retired_term: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    given_up: Vec<RangeId>,
    #[serde(rename = "moves")]
    reassignments: ReassignmentSettings,
    backup: BackupState,
    group_settings: Vec<((Scope, String), GroupSettings)>,
    queues: DeclaredQueues,
    dropped: Dropped,
    users: Vec<Arc<User>>,
    has_changed_users: bool,
    quotas: Vec<(QuotaEntity, QuotaRates)>,
    #[serde(rename = "sign_ins")]
    authentication_history: AuthenticationHistory,
    next: NextIds,
    first_producer_id: i64,
    version: u64,
    #[serde(rename = "rights_version")]
    permissions_version: u64,
}

impl CatalogState {
    /// The JSON of a checkpoint or a snapshot.
    pub fn encode(&self) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(&Rows::from(self))
    }

    /// Decodes the JSON of a checkpoint or a snapshot. The outer error means that the JSON is damaged. The inner error
    /// means that its store version is too new for this build. Without that check, this build would silently drop the
    /// fields that it does not know, and diverge from the other members.
    pub fn decode(json: &[u8]) -> serde_json::Result<Result<Self, NewerVersion>> {
        #[derive(Deserialize)]
        struct Versioned {
            store_version: u32,
        }
        let Versioned { store_version } = serde_json::from_slice(json)?;
        if let Err(newer) = check_supported("the catalog", store_version) {
            return Ok(Err(newer));
        }
        Ok(Ok(serde_json::from_slice::<Rows>(json)?.into()))
    }
}

impl From<&CatalogState> for Rows {
    fn from(s: &CatalogState) -> Self {
        Self {
            store: s.store,
            incarnation: s.incarnation,
            store_version: s.store_version,
            is_version_held: s.is_version_held,
            default_retain_ms: s.default_retain_ms,
            keeps_store_groups: s.keeps_store_groups,
            members: s.members.values().cloned().collect(),
            banned: s.banned.iter().copied().collect(),
            namespaces: s.namespaces.values().cloned().collect(),
            databases: s.databases.values().cloned().collect(),
            topics: s.topics.values().cloned().collect(),
            ranges: s.ranges.values().cloned().collect(),
            retired_term: s.retired_term,
            given_up: s.given_up.iter().copied().collect(),
            reassignments: s.reassignments,
            backup: s.backup.clone(),
            group_settings: s.group_settings.clone().into_iter().collect(),
            queues: s.queues.clone(),
            dropped: s.dropped.clone(),
            users: s.users.values().cloned().collect(),
            has_changed_users: s.has_changed_users,
            quotas: s.quotas.clone().into_iter().collect(),
            authentication_history: s.authentication_history.clone(),
            next: s.next,
            first_producer_id: s.first_producer_id,
            version: s.version,
            permissions_version: s.permissions_version,
        }
    }
}

fn index<K: Ord + Clone, V>(rows: &[Arc<V>], key: fn(&V) -> K) -> OrdMap<K, Arc<V>> {
    rows.iter().map(|row| (key(row), row.clone())).collect()
}

impl From<Rows> for CatalogState {
    fn from(r: Rows) -> Self {
        let mut state = Self {
            store: r.store,
            incarnation: r.incarnation,
            store_version: r.store_version,
            is_version_held: r.is_version_held,
            default_retain_ms: r.default_retain_ms,
            keeps_store_groups: r.keeps_store_groups,
            members: index(&r.members, |m| m.broker),
            banned: r.banned.into_iter().collect(),
            namespaces: index(&r.namespaces, |n| n.name.clone()),
            databases: index(&r.databases, |d| (d.namespace, d.name.clone())),
            namespace_names: r.namespaces.iter().map(|n| (n.id, n.name.clone())).collect(),
            databases_by_id: index(&r.databases, |d| d.id),
            topics_by_id: index(&r.topics, |t| t.id),
            topics_by_uuid: index(&r.topics, |t| t.uuid),
            topics: index(&r.topics, |t| (t.database, t.name.clone())),
            ranges: index(&r.ranges, |g| g.id),
            retired_term: r.retired_term,
            given_up: r.given_up.into_iter().collect(),
            reassignments: r.reassignments,
            backup: r.backup,
            group_settings: r.group_settings.into_iter().collect(),
            queues: r.queues,
            dropped: r.dropped,
            users: index(&r.users, |u| u.name.clone()),
            has_changed_users: r.has_changed_users,
            quotas: r.quotas.into_iter().collect(),
            authentication_history: r.authentication_history,
            next: r.next,
            first_producer_id: r.first_producer_id,
            version: r.version,
            permissions_version: r.permissions_version,
            avoided: Vec::new(),
            avoided_ranges: Vec::new(),
            charges: Charges::default(),
        };
        state.restore_charges();
        state
    }
}
