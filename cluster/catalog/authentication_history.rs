//! Wrong passwords, counted for the whole store.
//!
//! An address that a user has authenticated from has its own count. All other addresses share one count for each user
//! name. Unknown names are counted, too, so that the counts do not reveal which users exist.

use super::names::MAX_NAME;
use super::state::CatalogState;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The maximum number of user names whose wrong passwords are counted. Beyond it, the name with the lowest count is
/// evicted. This makes it expensive for an attacker to reset a count by eviction: all other names would first need a
/// higher count.
pub const MAX_NAMES: usize = 10_000;
/// The maximum number of remembered pairs of a user and an address that it has authenticated from. Beyond it, the pair
/// that authenticated longest ago is evicted.
const MAX_CLIENTS: usize = 10_000;
/// A count of wrong passwords expires after this many milliseconds without a further wrong password.
const EXPIRY_MS: i64 = 24 * 60 * 60 * 1000;

/// The number of recent wrong passwords that are remembered, so that a repetition is not counted again.
const MAX_GUESSES: usize = 8;

/// The fingerprint of a wrong password: 32 bits of a salted Argon2id hash. The hash is slow on purpose, so that a
/// mistyped password is as hard to crack from its fingerprint as the correct password is from its stored hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guess(pub u32);

/// Consecutive wrong passwords for a user name. If a client repeats an outdated password, that counts only once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrongPasswords {
    /// The number of different wrong passwords.
    pub count: u32,
    /// The time of the last wrong password, in milliseconds since the epoch.
    pub last_ms: i64,
    /// The fingerprints of the last wrong passwords, the newest first.
    pub guesses: [Option<Guess>; MAX_GUESSES],
}

impl WrongPasswords {
    /// Whether the wrong password with the fingerprint `guess` was counted recently.
    pub fn includes(&self, guess: Guess) -> bool {
        self.guesses.contains(&Some(guess))
    }

    /// Counts the wrong password with the fingerprint `guess`, unless it was counted recently.
    pub fn add(&mut self, guess: Guess, now_ms: i64) {
        if !self.includes(guess) {
            self.count = self.count.saturating_add(1);
            // The clocks of members differ, so keep `last_ms` from going backwards.
            self.last_ms = self.last_ms.max(now_ms);
            self.guesses.rotate_right(1);
            self.guesses[0] = Some(guess);
        }
    }
}

/// The authentication history of one user at one address from which it has authenticated before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownClient {
    /// The time of the client's last recorded authentication, in milliseconds since the epoch.
    #[serde(rename = "signed_in_ms")]
    pub authenticated_ms: i64,
    /// The client's wrong passwords since its last recorded authentication.
    pub wrong: Option<WrongPasswords>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct AuthenticationHistory {
    names: OrdMap<String, WrongPasswords>,
    /// The addresses that each user has authenticated from, with the wrong passwords sent from there. [`client_key`]
    /// builds the keys from user name and address.
    clients: OrdMap<String, KnownClient>,
}

impl AuthenticationHistory {
    pub(super) fn count(&mut self, name: &str, guess: Guess, now_ms: i64) {
        let name = key(name);
        let wrong = counted(self.names.get(name).copied(), guess, now_ms);
        insert(&mut self.names, name.to_owned(), wrong, MAX_NAMES, |wrong| {
            (wrong.count, wrong.last_ms)
        });
    }

    pub(super) fn forget(&mut self, name: &str) {
        self.names.remove(key(name));
    }

    pub(super) fn record(&mut self, name: &str, address: IpAddr, authenticated_ms: i64) {
        self.put(
            client_key(name, address),
            KnownClient {
                authenticated_ms,
                wrong: None,
            },
        );
    }

    pub(super) fn count_from(&mut self, name: &str, address: IpAddr, guess: Guess, now_ms: i64) {
        let key = client_key(name, address);
        // The user has authenticated from this address before, but the command that records this may have been lost. So
        // add the pair of user and address to the history if it is missing.
        let before = self.clients.get(&key);
        let client = KnownClient {
            authenticated_ms: before.map_or(now_ms, |before| before.authenticated_ms),
            wrong: Some(counted(before.and_then(|before| before.wrong), guess, now_ms)),
        };
        self.put(key, client);
    }

    fn put(&mut self, key: String, client: KnownClient) {
        insert(&mut self.clients, key, client, MAX_CLIENTS, |client| {
            client.authenticated_ms
        });
    }
}

/// Adds one wrong password (`guess`) to the count `before`, and returns the new count. If `before` has expired,
/// counting starts again from zero.
fn counted(before: Option<WrongPasswords>, guess: Guess, now_ms: i64) -> WrongPasswords {
    let recent = before.filter(|before| now_ms.saturating_sub(before.last_ms) < EXPIRY_MS);
    let mut wrong = recent.unwrap_or_default();
    wrong.add(guess, now_ms);
    wrong
}

/// Inserts into a map of at most `most` entries. If the map is full, the entry with the lowest rank is evicted.
fn insert<V: Clone, R: Ord>(map: &mut OrdMap<String, V>, key: String, value: V, most: usize, rank: impl Fn(&V) -> R) {
    if !map.contains_key(&key) && map.len() >= most {
        let least = map.iter().min_by_key(|(_, value)| rank(value));
        if let Some(least) = least.map(|(key, _)| key.clone()) {
            map.remove(&least);
        }
    }
    map.insert(key, value);
}

/// Truncates a name to the maximum length of a user name, for use as a key.
fn key(name: &str) -> &str {
    let end = (0..=name.len().min(MAX_NAME))
        .rev()
        .find(|at| name.is_char_boundary(*at));
    &name[..end.unwrap_or(0)]
}

fn client_key(name: &str, address: IpAddr) -> String {
    format!("{address} {}", key(name))
}

impl CatalogState {
    /// The consecutive wrong passwords for a user name, from addresses that the user has not authenticated from.
    pub fn wrong_passwords(&self, name: &str) -> Option<WrongPasswords> {
        self.authentication_history.names.get(key(name)).copied()
    }

    /// The authentication history of a user at one address.
    pub fn known_client(&self, name: &str, address: IpAddr) -> Option<KnownClient> {
        self.authentication_history
            .clients
            .get(&client_key(name, address))
            .copied()
    }
}
