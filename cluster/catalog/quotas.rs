//! Byte-rate quotas for users and client ids (KIP-13, KIP-55). Databases and namespaces can have both byte-rate quotas
//! and storage quotas.

use super::command::ScopeName;
use super::error::{CatalogError, ObjectKind};
use super::model::Scope;
use super::names::check_name;
use super::state::CatalogState;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of entities (such as users, client ids or databases) that may have quotas.
const MAX_ENTITIES: usize = 10_000;
/// The maximum length of a client id in a quota, in bytes.
const MAX_CLIENT_ID: usize = 255;

/// What a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QuotaKind {
    /// Kafka's `producer_byte_rate`.
    Write,
    /// Kafka's `consumer_byte_rate`.
    Read,
    /// The bytes of records in a database or namespace. Only one replica of each partition counts.
    Storage,
}

/// The users or client ids that a quota is for.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QuotaName {
    /// The default for all users or client ids that have no quota of their own. They don't share the rate: each gets it
    /// in full.
    Default,
    /// The user or client id with this name, which need not exist.
    Named(String),
}

/// The clients that a quota applies to, selected by user, client id or scope. At least one field is set. A field that
/// is `None` does not distinguish clients: for example, with only a user set, all client ids of that user share one
/// rate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QuotaEntity {
    /// The database or namespace whose users share the quota. If it is set, the other fields are `None`. The scope is
    /// stored by name, so the quota survives if the scope is dropped and declared again.
    ///
    /// Keep this field first: `CatalogState::scope_quota` relies on entities with a scope sorting last.
    pub scope: Option<ScopeName>,
    pub user: Option<QuotaName>,
    pub client: Option<QuotaName>,
}

/// The quotas of an entity. Rates are in bytes per second on each member, and storage is in bytes. Each value is at
/// least 1.
pub type QuotaRates = BTreeMap<QuotaKind, u64>;

impl QuotaEntity {
    /// The quota entity that stands for a whole database or namespace. All users of that scope share its quotas.
    pub fn of_scope(scope: ScopeName) -> Self {
        Self {
            scope: Some(scope),
            ..Self::default()
        }
    }

    fn check(&self) -> Result<(), CatalogError> {
        let invalid = |why: String| Err(CatalogError::InvalidValue(why));
        match (&self.user, &self.client) {
            (None, None) if self.scope.as_ref().is_some_and(|scope| *scope != ScopeName::Store) => Ok(()),
            _ if self.scope.is_some() => {
                invalid("a quota must apply to a database, a namespace, or clients".to_owned())
            }
            (None, None) => invalid("a quota needs a user or a client id".to_owned()),
            (_, Some(QuotaName::Named(id))) if id.is_empty() || id.len() > MAX_CLIENT_ID => {
                invalid(format!("a client id in a quota must have 1 to {MAX_CLIENT_ID} bytes"))
            }
            (Some(QuotaName::Named(user)), _) => check_name(ObjectKind::User, user),
            _ => Ok(()),
        }
    }
}

impl CatalogState {
    /// The number of entities that have quotas, as a percentage of the maximum.
    pub fn quota_entity_percentage(&self) -> u64 {
        (self.quotas.len() * 100 / MAX_ENTITIES) as u64
    }

    /// All entities with quotas.
    pub fn quotas(&self) -> impl Iterator<Item = (&QuotaEntity, &QuotaRates)> {
        self.quotas.iter()
    }

    /// The quotas that are set for this entity itself, without falling back to defaults.
    pub fn quotas_of(&self, entity: &QuotaEntity) -> Option<&QuotaRates> {
        self.quotas.get(entity)
    }

    /// Whether any entity has a quota.
    pub fn has_quotas(&self) -> bool {
        !self.quotas.is_empty()
    }

    /// The quota that is set for this database or namespace itself. A database does not inherit its namespace's quota
    /// here.
    pub fn scope_quota(&self, kind: QuotaKind, scope: Scope) -> Option<u64> {
        if self.quotas.get_max().is_none_or(|(last, _)| last.scope.is_none()) {
            return None;
        }
        let namespace = self.namespace_by_id(self.namespace_of(scope)?)?.name.clone();
        let name = match scope.database() {
            Some(id) => ScopeName::Database {
                namespace,
                name: self.database_by_id(id)?.name.clone(),
            },
            None => ScopeName::Namespace(namespace),
        };
        self.quotas.get(&QuotaEntity::of_scope(name))?.get(&kind).copied()
    }

    /// The database or namespace of an entity. `None` if the entity has no scope, or if its scope is not declared.
    pub fn quota_scope(&self, entity: &QuotaEntity) -> Option<Scope> {
        self.find_scope(entity.scope.as_ref()?).ok()
    }

    /// The most specific quota of a client, and the entity that has this quota. The user takes precedence over the
    /// client id, and a name over the default (KIP-55). `client` is `None` if the protocol has no client ids.
    pub fn quota(&self, kind: QuotaKind, user: &str, client: Option<&str>) -> Option<(QuotaEntity, u64)> {
        fn candidates(name: Option<&str>) -> impl Iterator<Item = Option<QuotaName>> {
            let names = name.map(|name| [QuotaName::Named(name.to_owned()), QuotaName::Default]);
            names.into_iter().flatten().map(Some).chain([None])
        }
        if self.quotas.get_min().is_none_or(|(first, _)| first.scope.is_some()) {
            return None;
        }
        candidates(Some(user)).find_map(|user| {
            candidates(client).find_map(|client| {
                let user = user.clone();
                let entity = QuotaEntity {
                    scope: None,
                    user,
                    client,
                };
                let rate = *self.quotas.get(&entity)?.get(&kind)?;
                Some((entity, rate))
            })
        })
    }

    pub(super) fn alter_quota(
        &mut self,
        entity: QuotaEntity,
        changes: Vec<(QuotaKind, Option<u64>)>,
    ) -> Result<(), CatalogError> {
        entity.check()?;
        match &entity.scope {
            // Removing an existing quota is allowed even if its database or namespace was dropped. Any other change
            // needs the scope to exist.
            Some(_) if self.quotas.contains_key(&entity) && changes.iter().all(|(_, value)| value.is_none()) => {}
            Some(scope) => {
                self.find_scope(scope)?;
            }
            None if changes.iter().any(|(kind, _)| *kind == QuotaKind::Storage) => {
                let why = "only a database or a namespace can have a storage quota";
                return Err(CatalogError::InvalidValue(why.to_owned()));
            }
            None => {}
        }
        let mut rates = self.quotas.remove(&entity).unwrap_or_default();
        for (kind, rate) in changes {
            match rate {
                Some(0) => return Err(CatalogError::InvalidValue("a quota must be above 0".to_owned())),
                Some(rate) => rates.insert(kind, rate),
                None => rates.remove(&kind),
            };
        }
        if !rates.is_empty() {
            self.quotas.insert(entity, rates);
        }
        if self.quotas.len() > MAX_ENTITIES {
            return Err(CatalogError::InvalidValue(format!(
                "{MAX_ENTITIES} users, client ids and databases have quotas, which is the limit; remove some"
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CatalogCommand;
    use crate::state::Rows;

    fn entity(user: Option<&str>, client: Option<&str>) -> QuotaEntity {
        let [user, client] = [user, client].map(|name| match name? {
            "*" => Some(QuotaName::Default),
            name => Some(QuotaName::Named(name.to_owned())),
        });
        QuotaEntity {
            scope: None,
            user,
            client,
        }
    }

    fn set(state: &mut CatalogState, entity: QuotaEntity, rate: Option<u64>) -> Result<(), CatalogError> {
        let changes = vec![(QuotaKind::Write, rate)];
        state.apply(CatalogCommand::AlterQuota { entity, changes }).map(drop)
    }

    #[test]
    fn the_most_specific_quota_applies() {
        let in_order = [
            entity(Some("ada"), Some("app")),
            entity(Some("ada"), Some("*")),
            entity(Some("ada"), None),
            entity(Some("*"), Some("app")),
            entity(Some("*"), Some("*")),
            entity(Some("*"), None),
            entity(None, Some("app")),
            entity(None, Some("*")),
        ];
        let mut state = CatalogState::default();
        for entity in &in_order {
            set(&mut state, entity.clone(), Some(7)).unwrap();
        }
        let saved = serde_json::to_vec(&Rows::from(&state)).unwrap();
        assert_eq!(
            CatalogState::from(serde_json::from_slice::<Rows>(&saved).unwrap()),
            state
        );
        assert_eq!(state.quota(QuotaKind::Read, "ada", Some("app")), None);
        assert_eq!(state.quota(QuotaKind::Write, "bob", None).unwrap().0, in_order[5]);
        for entity in in_order {
            let found = state.quota(QuotaKind::Write, "ada", Some("app"));
            assert_eq!(found, Some((entity.clone(), 7)));
            set(&mut state, entity, None).unwrap();
        }
        assert!(!state.has_quotas());
    }

    #[test]
    fn invalid_quotas_are_refused() {
        let mut state = CatalogState::default();
        let long = "x".repeat(MAX_CLIENT_ID + 1);
        for (entity, rate) in [
            (entity(None, None), 1),
            (entity(Some(""), None), 1),
            (entity(None, Some("")), 1),
            (entity(None, Some(&long)), 1),
            (entity(Some("ada"), None), 0),
        ] {
            assert!(set(&mut state, entity.clone(), Some(rate)).is_err(), "{entity:?}");
        }
        assert!(!state.has_quotas());
    }
}
