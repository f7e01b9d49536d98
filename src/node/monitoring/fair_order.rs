//! Orders the items of several tenants, so that a list can be cut off anywhere without favouring a tenant.

use cluster::catalog::Account;
use std::collections::HashMap;

/// The ids of an account's namespace, database and user. A store-wide user is a tenant of its own, so it already
/// differs from other accounts in the first element.
pub(super) fn account_path(account: Account) -> [Option<u64>; 3] {
    let user = account.user.map(|id| id.0);
    // Count users down from the largest number, so that no user has the number of a namespace.
    let tenant = account
        .namespace
        .map(|id| id.0.into())
        .or_else(|| user.map(|id| u64::MAX - id));
    [tenant, account.database.map(|id| id.0.into()), user]
}

/// Sorts `items` as in hierarchical fair queueing. `describe` returns an item's owners, from the outermost inwards, and
/// its cost. In each prefix of the result, the owners on one level have about equal costs, unless an owner has no more
/// items. Items with the same owners keep their order.
pub(super) fn fair_order<T, const LEVELS: usize>(
    items: Vec<T>,
    describe: impl Fn(&T) -> ([Option<u64>; LEVELS], usize),
) -> Vec<T> {
    let mut ranked: Vec<(usize, T)> = items.into_iter().map(|item| (0, item)).collect();
    for level in (1..=LEVELS).rev() {
        let mut totals = HashMap::new();
        for (rank, item) in &mut ranked {
            let (mut owners, cost) = describe(item);
            owners[level..].fill(None);
            let total = totals.entry(owners).or_insert(0);
            *total += cost;
            *rank = *total;
        }
        ranked.sort_by_key(|(rank, _)| *rank);
    }
    ranked.into_iter().map(|(_, item)| item).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn further_databases_do_not_raise_the_share_of_a_namespace() {
        let items = vec![[1, 1], [1, 1], [1, 2], [1, 3], [2, 4], [2, 4]];
        let ordered = fair_order(items, |owners| (owners.map(Some), 1));
        assert_eq!(ordered, [[1, 1], [2, 4], [1, 2], [2, 4], [1, 3], [1, 1]]);
    }
}
