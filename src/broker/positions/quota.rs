//! The memory of reader positions, by account.
//!
//! An account may grow only while it has no more than is free (dynamic thresholds, Choudhury and Hahne, 1998). A single
//! account gets half of the limit, and any account that takes too much still leaves room for the others.

use cluster::peer::proto;
use std::collections::BTreeMap;
use storage::ids::UserId;

/// Who is charged for a reader. The default is for TessariQL in a store without users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Account {
    /// The id of the user, or 0.
    user: u64,
    /// A user's consumer groups have an account of their own.
    is_for_groups: bool,
}

impl From<Account> for proto::Account {
    fn from(Account { user, is_for_groups }: Account) -> Self {
        Self { user, is_for_groups }
    }
}

impl From<proto::Account> for Account {
    fn from(proto::Account { user, is_for_groups }: proto::Account) -> Self {
        Self { user, is_for_groups }
    }
}

impl Account {
    /// The account for the consumer groups of a user, or of clients without one.
    pub fn for_groups(user: Option<UserId>) -> Self {
        Self {
            is_for_groups: true,
            ..Self::for_readers(user)
        }
    }

    /// The account for all other readers.
    pub fn for_readers(user: Option<UserId>) -> Self {
        Self {
            user: user.map_or(0, |user| user.0),
            is_for_groups: false,
        }
    }
}

/// The bytes that are charged to the accounts of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Charges {
    accounts: BTreeMap<Account, u64>,
    total: u64,
}

impl Charges {
    pub fn add(&mut self, (account, bytes): (Account, u64)) {
        if bytes > 0 {
            *self.accounts.entry(account).or_default() += bytes;
            self.total += bytes;
        }
    }

    pub fn remove(&mut self, (account, bytes): (Account, u64)) {
        if let Some(charged) = self.accounts.get_mut(&account) {
            *charged -= bytes;
            self.total -= bytes;
            if *charged == 0 {
                self.accounts.remove(&account);
            }
        }
    }

    /// Whether an account may take this many more bytes, if all together may have `limit`.
    pub fn admits(&self, account: Account, more: u64, limit: u64) -> bool {
        let charged = self.accounts.get(&account).copied().unwrap_or(0);
        more == 0 || charged + more <= limit.saturating_sub(self.total + more)
    }

    #[cfg(test)]
    pub fn total(&self) -> u64 {
        self.total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accounts_that_take_all_they_can_leave_room_for_another() {
        let (mut charges, limit) = (Charges::default(), 1024);
        for (user, share) in [(1, 512), (2, 256), (3, 128)] {
            let account = Account::for_readers(Some(UserId(user)));
            while charges.admits(account, 1, limit) {
                charges.add((account, 1));
            }
            assert_eq!(charges.accounts[&account], share);
            assert!(charges.admits(account, 0, limit));
            assert!(charges.admits(Account::for_groups(Some(UserId(user))), 1, limit));
        }
    }
}
