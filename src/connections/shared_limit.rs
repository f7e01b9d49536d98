//! Divides a limit on connections, waiting requests or sessions among tenants. A tenant may take 15/16 of what all
//! other tenants leave free ([`Charges::transient_capacity`]).
//!
//! A tenant's share thus shrinks when other tenants use more. A tenant above its share gets no new permits, and the
//! others can take what it releases. So busy tenants end up with equal amounts.

use cluster::catalog::{Account, Charges};
use parking_lot::Mutex;
use std::sync::Arc;

/// A limit on a count, such as the number of connections. The limit is divided into shares, so that no database can use
/// all of it. Clones use the same limit.
#[derive(Clone, Debug)]
pub struct SharedLimit {
    limit: u64,
    charges: Arc<Mutex<Charges>>,
}

/// An amount taken from a [`SharedLimit`]. Dropping the permit returns the amount.
#[derive(Debug)]
pub struct SharePermit {
    from: SharedLimit,
    pub(super) account: Account,
    amount: u64,
}

impl SharedLimit {
    /// Creates a limit of `limit` for all accounts together.
    pub fn new(limit: usize) -> Self {
        Self {
            limit: limit as u64,
            charges: Arc::default(),
        }
    }

    /// Takes `amount` for a user's account. Returns `None` if that would exceed the account's share.
    pub fn try_take(&self, account: Account, amount: usize) -> Option<SharePermit> {
        let account = account.for_transient();
        let amount = amount as u64;
        let mut charges = self.charges.lock();
        if amount > charges.transient_capacity(account, self.limit)? {
            return None;
        }
        charges.add((account, amount));
        Some(SharePermit {
            from: self.clone(),
            account,
            amount,
        })
    }

    /// The total amount that all accounts hold.
    pub fn used(&self) -> usize {
        self.charges.lock().total() as usize
    }
}

impl SharePermit {
    /// The amount that this permit holds.
    pub fn amount(&self) -> usize {
        self.amount as usize
    }

    /// Whether the permit's account now holds more than its share of the limit. An account's share shrinks when other
    /// accounts use more.
    pub fn is_above_share(&self) -> bool {
        self.from
            .charges
            .lock()
            .transient_capacity(self.account, self.from.limit)
            .is_none()
    }
}

impl Drop for SharePermit {
    fn drop(&mut self) {
        self.from.charges.lock().remove((self.account, self.amount));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use storage::ids::{DatabaseId, NamespaceId, UserId};

    /// Takes a database's whole share, each permit for a different user.
    fn fill(limit: &SharedLimit, namespace: u32, database: u32) -> Vec<SharePermit> {
        let account = |user| Account {
            namespace: Some(NamespaceId(namespace)),
            database: Some(DatabaseId(database)),
            user: Some(UserId(user)),
            is_for_readers: false,
        };
        (0..10_000).map_while(|user| limit.try_take(account(user), 1)).collect()
    }

    #[test]
    fn a_single_tenant_gets_nearly_all() {
        let limit = SharedLimit::new(600);
        assert_eq!(fill(&limit, 1, 1).len(), 526);
        assert!(limit.try_take(Account::default(), 600).is_some());
        assert!(limit.try_take(Account::default(), 601).is_none());
        assert_eq!(fill(&SharedLimit::new(1), 1, 1).len(), 1);
    }

    #[test]
    fn further_databases_do_not_raise_the_share_of_a_namespace() {
        let limit = SharedLimit::new(600);
        let _held: Vec<_> = (1..100).map(|database| fill(&limit, 1, database)).collect();
        assert_eq!(limit.used(), 562);
        assert_eq!(fill(&limit, 2, 100).len(), 32);
    }

    #[test]
    fn shares_even_out_as_permits_end() {
        let limit = SharedLimit::new(600);
        let mut charges = [Vec::new(), Vec::new()];
        for team in [0, 1].repeat(30) {
            charges[team].clear();
            charges[team] = fill(&limit, team as u32, team as u32);
        }
        assert!(charges.iter().all(|permits| permits.len() > 260));
    }
}
