//! Divides a limited amount of memory among tenants.
//!
//! A tenant may grow up to half of what all others leave (dynamic thresholds, Choudhury and Hahne, 1998). So one that
//! takes all it can still leaves room. The same rule divides the share of a namespace among its databases, and that of
//! a database among its users. So a tenant gains nothing by declaring more of those.
//!
//! Connections and waits end soon, or can be ended. So a tenant may take more of those:
//! [`Charges::transient_capacity`].

use super::error::CatalogError;
use super::model::{Scope, User};
use super::queues::Queue;
use super::state::CatalogState;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use storage::ids::{DatabaseId, NamespaceId, UserId};

/// Who pays for stored state. The default is the store itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Account {
    /// The namespace that it belongs to, if any.
    pub namespace: Option<NamespaceId>,
    /// The database within that namespace, if any.
    pub database: Option<DatabaseId>,
    /// The user, if the state has one.
    pub user: Option<UserId>,
    /// Whether it pays for readers of TessariQL. They have a share of their own, so they can't block consumer groups.
    pub is_for_readers: bool,
}

/// A holder of a share. An account pays into each share on its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Holder {
    Namespace(NamespaceId),
    Database(DatabaseId),
    /// A user has a share in each database that pays for something of it.
    User(Account),
}

impl Account {
    /// The same user's account for readers of TessariQL.
    pub fn for_readers(self) -> Self {
        Self {
            is_for_readers: true,
            ..self
        }
    }

    /// The account for connections and waits. All users of a database have the same one.
    pub fn for_transient(self) -> Self {
        match self.database {
            Some(_) => Self { user: None, ..self },
            None => self,
        }
    }

    /// A number that all accounts of a namespace share. Each user of the whole store has its own.
    pub fn tenant(self) -> u64 {
        match self.namespace {
            Some(namespace) => 2 * u64::from(namespace.0) + 1,
            None => 2 * self.user.map_or(0, |user| user.0),
        }
    }

    /// The shares that it pays into, the outermost first.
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

/// An account, and the bytes that it pays for one thing.
pub type Charge = (Account, u64);

/// The bytes that all accounts hold of one limit. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Charges {
    used: OrdMap<Holder, u64>,
    total: u64,
}

impl Charges {
    /// Adds a charge, whether or not there is room for it.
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

    /// How many more bytes an account may take, if all together may have `limit`.
    pub fn remaining_capacity(&self, account: Account, limit: u64) -> u64 {
        let (share, used) = self.share_and_usage(account, limit, |left| left / 2);
        share.saturating_sub(used)
    }

    /// The same for connections and waits, of which a tenant may take 15/16 of what all others leave, and at least one.
    /// The clients of a store without users may take all. `None`: the account holds more than its share, because others
    /// have grown.
    pub fn transient_capacity(&self, account: Account, limit: u64) -> Option<u64> {
        if account == Account::default() {
            return limit.checked_sub(self.total);
        }
        let (share, used) = self.share_and_usage(account, limit, |left| (left - left.div_ceil(16)).max(left.min(1)));
        share.checked_sub(used)
    }

    /// `part_of` gives the share of a holder from what the others leave.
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

    /// The bytes of all accounts.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Adds a charge if there is room for it.
    pub(super) fn admit(&mut self, (account, bytes): Charge, limit: u64) -> Result<(), CatalogError> {
        if bytes > self.remaining_capacity(account, limit) {
            return Err(CatalogError::NoCapacity);
        }
        self.add((account, bytes));
        Ok(())
    }
}

impl CatalogState {
    /// The account for what is declared in a scope.
    pub fn scope_account(&self, scope: Scope) -> Account {
        Account {
            namespace: self.namespace_of(scope),
            database: scope.database(),
            ..Account::default()
        }
    }

    /// The account of a new queue: its creator's share in the database of its topic. So the queues of one database
    /// can't stop those of another, even if one user has created both.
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
