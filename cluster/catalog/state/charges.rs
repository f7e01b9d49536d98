//! Accounts for the memory that declarations use. Each declaration is charged to the database or namespace that
//! contains it, until the declaration is dropped.

use super::CatalogState;
use crate::accounts::{Charge, Charges};
use crate::error::CatalogError;
use crate::model::{Scope, Topic, User};
use serde::Serialize;

/// The limit on all declarations of a store, in bytes.
pub const MAX_DECLARED_BYTES: u64 = 128 << 20;
/// The estimated bytes that one catalog row takes in the in-memory indexes.
const ROW_BYTES: u64 = 64;
/// Each partition counts as this many bytes against its tenant's share of the catalog's size limit. The charge covers
/// the partition's entry in responses that list topics.
const PARTITION_BYTES: u64 = 256;
/// The bytes of catalog capacity that are charged for each namespace, database or user. The charge is far more than the
/// size of a row. This keeps the number of these objects low, because some requests iterate over all of them.
const CONTAINER_BYTES: u64 = 8 << 10;

/// The bytes of catalog capacity that a row is charged: its size in a snapshot, plus a fixed amount for its memory in
/// the indexes.
pub fn row_bytes(row: &impl Serialize) -> u64 {
    // Serializing can't fail, because rows have only strings and numbers.
    ROW_BYTES + serde_json::to_vec(row).map_or(0, |json| json.len() as u64)
}

impl CatalogState {
    /// The bytes that the tenants' declarations take, and the limit for all tenants together.
    pub fn declaration_charges(&self) -> (Charges, u64) {
        (self.charges.clone(), MAX_DECLARED_BYTES)
    }

    /// The fixed charge for declaring one namespace, database or user. It goes to the account of `scope`. The topics or
    /// grants within that object are charged separately.
    pub fn container_charge(&self, scope: Scope) -> Charge {
        (self.scope_account(scope), CONTAINER_BYTES)
    }

    pub fn row_charge(&self, scope: Scope, row: &impl Serialize) -> Charge {
        (self.scope_account(scope), row_bytes(row))
    }

    pub(super) fn topic_charge(&self, topic: &Topic) -> Charge {
        let (account, row) = self.row_charge(Scope::Database(topic.database), topic);
        (account, row + PARTITION_BYTES * topic.partitions.len() as u64)
    }

    /// The account that pays for a user, and the bytes of catalog capacity that the user and its grants take.
    pub fn user_charge(&self, user: &User) -> Charge {
        let grants: u64 = user.grants.iter().map(|grant| row_bytes(&grant)).sum();
        (self.scope_account(user.scope), CONTAINER_BYTES + grants)
    }

    /// Charges the size of a declaration to a tenant's account. Fails if the account has too little capacity left.
    pub fn admit(&mut self, charge: Charge) -> Result<(), CatalogError> {
        self.charges.admit(charge, MAX_DECLARED_BYTES)
    }

    /// Refuses a new or changed topic if the additional bytes that it takes in the catalog exceed what its database may
    /// still use.
    pub(super) fn check_capacity_for(&self, topic: &Topic) -> Result<(), CatalogError> {
        let before = self
            .topic_by_id(topic.id)
            .map_or(0, |before| self.topic_charge(before).1);
        let (account, after) = self.topic_charge(topic);
        if after > before + self.charges.remaining_capacity(account, MAX_DECLARED_BYTES) {
            return Err(CatalogError::NoCapacity);
        }
        Ok(())
    }

    /// Recomputes each tenant's usage of catalog capacity, after the state was decoded from a checkpoint or snapshot.
    pub(super) fn restore_charges(&mut self) {
        let namespaces = self.namespaces().map(|_| Scope::Store);
        let databases = self.databases.values().map(|row| Scope::Namespace(row.namespace));
        let mut all: Vec<Charge> = namespaces
            .chain(databases)
            .map(|scope| self.container_charge(scope))
            .collect();
        all.extend(self.topics_by_id.values().map(|topic| self.topic_charge(topic)));
        all.extend(self.kept_topics().map(|kept| kept.charge));
        all.extend(self.users().map(|user| self.user_charge(user)));
        all.extend(self.group_settings.iter().map(|row| self.row_charge(row.0.0, &row)));
        all.into_iter().for_each(|charge| self.charges.add(charge));
    }
}
