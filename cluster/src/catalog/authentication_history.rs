//! Wrong passwords, counted for the whole store.
//!
//! An address that a user has authenticated from has a count of its own. All other addresses share one count for each
//! name. Unknown names are counted, too, which hides who exists.

use super::names::MAX_NAME;
use super::state::CatalogState;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// Most names. The one with the lowest count is evicted; to force that, an attacker must give all others more wrong
/// passwords.
pub const MAX_NAMES: usize = 10_000;
/// Most known clients. The one that authenticated longest ago is evicted.
const MAX_CLIENTS: usize = 10_000;
/// A count expires after this time without a wrong password. Milliseconds.
const EXPIRY_MS: i64 = 24 * 60 * 60 * 1000;

/// So many different wrong passwords are recognised when they come again.
const MAX_GUESSES: usize = 8;

/// Tells wrong passwords apart: 32 bits of a salted Argon2id hash. It protects them as well as the right one is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guess(pub u32);

/// Consecutive wrong passwords for a name. A client that repeats an outdated password makes one guess.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrongPasswords {
    /// How many different ones.
    pub count: u32,
    /// Time of the last one, milliseconds since the epoch.
    pub last_ms: i64,
    /// The last ones, the newest first.
    pub guesses: [Option<Guess>; MAX_GUESSES],
}

impl WrongPasswords {
    /// Whether this password is counted already.
    pub fn includes(&self, guess: Guess) -> bool {
        self.guesses.contains(&Some(guess))
    }

    /// Counts a password, unless it is counted already.
    pub fn add(&mut self, guess: Guess, now_ms: i64) {
        if !self.includes(guess) {
            self.count = self.count.saturating_add(1);
            // Members' clocks differ, so the last time never goes back.
            self.last_ms = self.last_ms.max(now_ms);
            self.guesses.rotate_right(1);
            self.guesses[0] = Some(guess);
        }
    }
}

/// A user at an address that it has authenticated from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownClient {
    /// Its last recorded authentication, in milliseconds since the epoch.
    #[serde(rename = "signed_in_ms")]
    pub authenticated_ms: i64,
    /// Its wrong passwords since.
    pub wrong: Option<WrongPasswords>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct AuthenticationHistory {
    names: OrdMap<String, WrongPasswords>,
    /// By [`client_key`].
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
        // The proposer knows of an authentication, but its record may have been lost.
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

/// The count after another wrong password.
fn counted(before: Option<WrongPasswords>, guess: Guess, now_ms: i64) -> WrongPasswords {
    let recent = before.filter(|before| now_ms.saturating_sub(before.last_ms) < EXPIRY_MS);
    let mut wrong = recent.unwrap_or_default();
    wrong.add(guess, now_ms);
    wrong
}

/// Inserts into a map of at most `most` entries. The entry of the lowest rank makes room.
fn insert<V: Clone, R: Ord>(map: &mut OrdMap<String, V>, key: String, value: V, most: usize, rank: impl Fn(&V) -> R) {
    if !map.contains_key(&key) && map.len() >= most {
        let least = map.iter().min_by_key(|(_, value)| rank(value));
        if let Some(least) = least.map(|(key, _)| key.clone()) {
            map.remove(&least);
        }
    }
    map.insert(key, value);
}

/// The part of a name that is used as the key. No user has a longer name.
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
    /// Consecutive wrong passwords for a name, from addresses that it has not authenticated from.
    pub fn wrong_passwords(&self, name: &str) -> Option<WrongPasswords> {
        self.authentication_history.names.get(key(name)).copied()
    }

    /// What is recorded of a user at an address.
    pub fn known_client(&self, name: &str, address: IpAddr) -> Option<KnownClient> {
        self.authentication_history
            .clients
            .get(&client_key(name, address))
            .copied()
    }
}
