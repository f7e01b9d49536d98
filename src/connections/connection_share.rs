//! Counts a connection against the limits of its user's database.
//!
//! Tenants behind a load balancer share one address. So not only the port's connection limit is divided among tenants,
//! but also the limit of each address.

use super::shared_limit::{SharePermit, SharedLimit};
use cluster::catalog::Account;
use parking_lot::Mutex;
use std::sync::OnceLock;

/// The tenant has used up its share of connections. The connection must be closed right after its authentication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the user or its database has used up its share of the connections, and must close some")]
pub struct TooManyConnections;

/// The permits that charge one connection to its tenant. Each tenant may use only a share of each limit on the number
/// of connections.
#[derive(Default)]
pub struct ConnectionShare {
    /// The limits on the number of connections: that of the port, and that of the client's address.
    pub(super) limits: OnceLock<[SharedLimit; 2]>,
    permits: Mutex<Vec<SharePermit>>,
}

impl ConnectionShare {
    /// Charges the connection to `account`. Call it after each authentication. A client that logs out stays charged,
    /// because it keeps its connection.
    ///
    /// # Errors
    /// The account has used up its share of connections.
    pub fn charge_to(&self, account: Account) -> Result<(), TooManyConnections> {
        let mut permits = self.permits.lock();
        if account == Account::default() || permits.iter().any(|permit| permit.account == account.for_transient()) {
            return Ok(());
        }
        let limits = self.limits.get().into_iter().flatten();
        let taken: Option<_> = limits.map(|limit| limit.try_take(account, 1)).collect();
        *permits = taken.ok_or(TooManyConnections)?;
        Ok(())
    }

    /// Returns the account that this connection is charged to, if that account has more connections than its share
    /// allows.
    pub(super) fn exceeded_by(&self) -> Option<Account> {
        let permits = self.permits.lock();
        permits
            .iter()
            .find(|permit| permit.is_above_share())
            .map(|permit| permit.account)
    }

    pub(super) fn release(&self) {
        self.permits.lock().clear();
    }
}
