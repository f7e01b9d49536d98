//! Divides a limited amount of memory among tenants.
//!
//! A tenant may use up to half of the memory that all other tenants leave free (dynamic thresholds, Choudhury and
//! Hahne, 1998). So even a tenant that takes all it can leaves capacity for the rest. The same rule divides the share
//! of a namespace among its databases, and the share of a database among its users. A tenant therefore gains nothing by
//! declaring more databases or users.
//!
//! The limits on connections and waiting requests are divided more generously. Unlike stored state, these end soon, or
//! the node can end them to make room for another tenant. See [`Charges::transient_capacity`].

use super::error::CatalogError;
use super::model::{Scope, User};
use super::queues::Queue;
use super::state::CatalogState;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use storage::ids::{DatabaseId, NamespaceId, UserId};

/// The tenant that is charged for stored state. The default account is the store itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Account {
    pub namespace: Option<NamespaceId>,
    pub database: Option<DatabaseId>,
    /// The user that is charged, if the state belongs to a user.
    pub user: Option<UserId>,
    /// Whether this account is charged for the stored positions of named TessariQL consumers. These positions get their
    /// own share of the limit on stored state, so they can't use up the share of Kafka's consumer groups.
    pub is_for_readers: bool,
}

/// The namespace, store-wide user or store that an account belongs to. Each limit is divided among these tenants. A
/// namespace's share is then divided among its databases and users.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Tenant {
    /// The store itself, and the clients of a store without users.
    Store,
    /// A user whose scope is the whole store.
    User(UserId),
    /// All users and databases of a namespace.
    Namespace(NamespaceId),
}

/// A namespace, database or user that has a share of a limit. Shares are nested: a charge to a user also counts against
/// the shares of the enclosing database and namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Holder {
    Namespace(NamespaceId),
    Database(DatabaseId),
    /// A user in one database. A user that stores state in several databases has a separate share in each.
    User(Account),
}

impl Account {
    /// The account that is charged for the stored positions of this user's named TessariQL consumers.
    pub fn for_readers(self) -> Self {
        Self {
            is_for_readers: true,
            ..self
        }
    }

    /// The account that is charged for this account's connections and waiting requests. All users of a database share
    /// one such account.
    pub fn for_transient(self) -> Self {
        match self.database {
            Some(_) => Self { user: None, ..self },
            None => self,
        }
    }

    /// The narrowest scope that contains this account.
    pub fn scope(self) -> Scope {
        let namespace = self.namespace.map_or(Scope::Store, Scope::Namespace);
        self.database.map_or(namespace, Scope::Database)
    }

    /// The tenant that this account belongs to.
    pub fn tenant(self) -> Tenant {
        match (self.namespace, self.user) {
            (Some(namespace), _) => Tenant::Namespace(namespace),
            (None, Some(user)) => Tenant::User(user),
            (None, None) => Tenant::Store,
        }
    }

    /// The namespace, database and user of this account, in that order. Parts that the account lacks are left out. A
    /// charge to the account counts against the share of each part.
    fn path(self) -> impl Iterator<Item = Holder> {
        let user = (self.user.is_some() || self.namespace.is_none()).then_some(Holder::User(self));
        [
            self.namespace.map(Holder::Namespace),
            self.database.map(Holder::Database),
            user,
        ]
        .into_iter()
        .flatten()
    }
}

/// An account, and the number of bytes that it is charged for one object.
pub type Charge = (Account, u64);

/// The part of `limit` within which new groups and readers are admitted. The rest is a reserve, so that established
/// groups can still grow after short-lived groups have filled a share.
pub fn limit_for_new_groups(limit: u64) -> u64 {
    limit - limit / 4
}

/// Tracks how many bytes each account uses of one shared limit, such as the catalog's capacity. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Charges {
    used: OrdMap<Holder, u64>,
    total: u64,
}

impl Charges {
    /// Charges bytes to an account, even if the account then exceeds its share of the limit.
    pub fn add(&mut self, (account, bytes): Charge) {
        self.change(account, |used| used + bytes);
    }

    /// Removes a charge that was added.
    pub fn remove(&mut self, (account, bytes): Charge) {
        self.change(account, |used| used - bytes);
    }

    fn change(&mut self, account: Account, change: impl Fn(u64) -> u64) {
        self.total = change(self.total);
        for holder in account.path() {
            match change(self.used_by(holder)) {
                0 => self.used.remove(&holder),
                bytes => self.used.insert(holder, bytes),
            };
        }
    }

    fn used_by(&self, holder: Holder) -> u64 {
        self.used.get(&holder).copied().unwrap_or(0)
    }

    /// How many more bytes `account` may be charged, if `limit` is the limit for all accounts together.
    pub fn remaining_capacity(&self, account: Account, limit: u64) -> u64 {
        let (share, used) = self.share_and_usage(account, limit, |left| left / 2);
        share.saturating_sub(used)
    }

    /// How many more connections or waiting requests `account` may have, if `limit` is the limit for all accounts
    /// together. Unlike in [`Self::remaining_capacity`], a tenant's share is 15/16 of the capacity that all other
    /// tenants leave free, and at least 1 if any is free. The clients of a store without users may take the whole
    /// limit.
    ///
    /// Returns `None` if the account already exceeds its share. That can happen because a share shrinks when other
    /// tenants use more.
    pub fn transient_capacity(&self, account: Account, limit: u64) -> Option<u64> {
        if account == Account::default() {
            return limit.checked_sub(self.total);
        }
        let (share, used) = self.share_and_usage(account, limit, |left| (left - left.div_ceil(16)).max(left.min(1)));
        share.checked_sub(used)
    }

    /// Returns the account's share of `limit`, and the account's usage. The limit is divided among namespaces, a
    /// namespace's share among its databases, and a database's share among its users. At each level, `part_of` receives
    /// the capacity that the other accounts on that level leave free, and returns how much of it this account may use.
    fn share_and_usage(&self, account: Account, limit: u64, part_of: fn(u64) -> u64) -> (u64, u64) {
        let mut share = limit;
        let mut used = self.total;
        for holder in account.path() {
            let own = self.used_by(holder);
            share = part_of(share.saturating_sub(used - own));
            used = own;
        }
        (share, used)
    }

    /// Each namespace, database and user that has a charge, with the percentage that it uses of its share of `limit`.
    /// The percentage can exceed 100, because a share shrinks when other tenants use more.
    pub fn percentages(&self, limit: u64, catalog: &CatalogState) -> impl Iterator<Item = (Account, u64)> {
        let account_of = |scope| catalog.has_scope(scope).then(|| catalog.scope_account(scope));
        self.used.keys().filter_map(move |holder| {
            let account = match *holder {
                Holder::Namespace(id) => account_of(Scope::Namespace(id))?,
                Holder::Database(id) => account_of(Scope::Database(id))?,
                Holder::User(account) => account,
            };
            let (share, used) = self.share_and_usage(account, limit, |left| left / 2);
            Some((account, used * 100 / share.max(1)))
        })
    }

    /// The bytes that all accounts use together.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Adds a charge if the account has enough capacity left.
    pub(super) fn admit(&mut self, (account, bytes): Charge, limit: u64) -> Result<(), CatalogError> {
        if bytes > self.remaining_capacity(account, limit) {
            return Err(CatalogError::NoCapacity);
        }
        self.add((account, bytes));
        Ok(())
    }
}

impl CatalogState {
    /// The account that is charged for the declarations in a scope.
    pub fn scope_account(&self, scope: Scope) -> Account {
        Account {
            namespace: self.namespace_of(scope),
            database: scope.database(),
            ..Account::default()
        }
    }

    /// The account to charge for a new queue: that of the queue's creator, in the database of the queue's topic. So the
    /// queues of one database can't use up the capacity of another database, even if one user has created all of them.
    pub(super) fn queue_account(&self, queue: &Queue) -> Account {
        self.topic_by_id(queue.topic).map_or(queue.account, |topic| Account {
            user: queue.account.user,
            ..self.scope_account(Scope::Database(topic.database))
        })
    }

    /// The account of a user, or of the clients of a store without users.
    pub fn account(&self, user: Option<&User>) -> Account {
        user.map_or_else(Account::default, |user| Account {
            user: Some(user.id),
            ..self.scope_account(user.scope)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: u64 = 1 << 20;

    fn account(namespace: u32, database: u32, user: u64) -> Account {
        Account {
            namespace: Some(NamespaceId(namespace)),
            database: Some(DatabaseId(database)),
            user: Some(UserId(user)),
            is_for_readers: false,
        }
    }

    fn fill(charges: &mut Charges, account: Account) -> u64 {
        let capacity = charges.remaining_capacity(account, LIMIT);
        charges.add((account, capacity));
        assert_eq!(charges.remaining_capacity(account, LIMIT), 0);
        capacity
    }

    #[test]
    fn each_account_gets_half_of_what_the_others_leave() {
        let mut charges = Charges::default();
        let groups = Account::default();
        assert_eq!(fill(&mut charges, groups), LIMIT / 2);
        assert_eq!(fill(&mut charges, groups.for_readers()), LIMIT / 4);
        charges.remove((groups, LIMIT / 2));
        charges.remove((groups.for_readers(), LIMIT / 4));
        assert_eq!(charges, Charges::default());
    }

    #[test]
    fn a_user_has_a_share_in_each_database() {
        let mut charges = Charges::default();
        fill(&mut charges, account(1, 1, 7));
        assert!(fill(&mut charges, account(1, 2, 7)) > LIMIT / 16);
    }

    #[test]
    fn further_users_and_databases_do_not_raise_a_tenants_share() {
        let mut charges = Charges::default();
        for user in 0..100 {
            fill(&mut charges, account(1, 1, user));
        }
        assert!(charges.total() <= LIMIT / 4);
        for database in 100..200 {
            fill(&mut charges, account(1, database, database.into()));
        }
        assert!(charges.total() <= LIMIT / 2);
        assert!(charges.remaining_capacity(account(2, 2, 1000), LIMIT) >= LIMIT / 16);
    }
}
