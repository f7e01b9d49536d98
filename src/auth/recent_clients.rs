//! Remembers the clients that authenticated on this node within the last day. Being on this list affects when a
//! client's password is checked, and how its wrong passwords are counted. It grants no access.

use super::queue::AuthClient;
use std::collections::HashMap;

/// How long a successful authentication is remembered. This exceeds the lifetime of a session, so a client still counts
/// as known when its session expires.
const LIFETIME_MS: i64 = 24 * 60 * 60 * 1_000;
/// The stored time of a client's last authentication is updated at most once in this many milliseconds.
const REFRESH_MS: i64 = 60 * 1_000;
/// Maximum number of clients remembered.
const MAX_CLIENTS: usize = 10_000;

/// For each client, the time of its last authentication, in milliseconds since the epoch.
#[derive(Default)]
pub(super) struct RecentClients(HashMap<AuthClient, i64>);

impl RecentClients {
    /// Records that `client` has authenticated at `now_ms`. Does nothing and returns false if that was already recorded
    /// less than [`REFRESH_MS`] ago.
    pub(super) fn add(&mut self, client: AuthClient, now_ms: i64) -> bool {
        if self
            .0
            .get(&client)
            .is_some_and(|at| now_ms.saturating_sub(*at) < REFRESH_MS)
        {
            return false;
        }
        self.0.insert(client, now_ms);
        if self.0.len() > MAX_CLIENTS {
            // Evict the oldest entry. A linear search is cheap enough, because it runs only when a new client is added.
            let oldest = self.0.iter().min_by_key(|(_, at)| **at);
            let oldest = oldest.map(|(client, _)| client.clone());
            oldest.and_then(|oldest| self.0.remove(&oldest));
        }
        true
    }

    pub(super) fn has(&self, client: &AuthClient, now_ms: i64) -> bool {
        let at = self.0.get(client);
        at.is_some_and(|at| now_ms.saturating_sub(*at) < LIFETIME_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successful_authentication_is_remembered_for_a_day_and_bounded() {
        let mut known = RecentClients::default();
        let client = |n: usize| AuthClient::new(None, &n.to_string());
        known.add(client(0), 0);
        assert!(known.has(&client(0), LIFETIME_MS - 1));
        assert!(!known.has(&client(0), LIFETIME_MS));
        assert!(!known.has(&client(1), 0));
        for n in 0..MAX_CLIENTS + 5 {
            known.add(client(n), n as i64);
        }
        assert_eq!(known.0.len(), MAX_CLIENTS);
        assert!(!known.has(&client(4), MAX_CLIENTS as i64) && known.has(&client(5), MAX_CLIENTS as i64));
    }
}
