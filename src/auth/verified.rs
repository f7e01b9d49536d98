//! Caches recently verified passwords, so that many clients of one user cost only one Argon2id check.
//!
//! Only keyed digests are kept, in memory. The key is random and never leaves the process.

use cluster::catalog::User;
use ring::hmac;
use std::collections::HashMap;
use storage::ids::UserId;
use zeroize::Zeroizing;

/// How long a verified password stays in the cache, in milliseconds. A cache hit does not extend this time.
const LIFETIME_MS: i64 = 5 * 60 * 1000;

pub(super) struct VerifiedPasswords {
    key: hmac::Key,
    /// Keyed by user id and password version.
    users: HashMap<(UserId, u64), Verified>,
}

struct Verified {
    digest: hmac::Tag,
    at_ms: i64,
}

impl Default for VerifiedPasswords {
    fn default() -> Self {
        let secret = Zeroizing::new(rand::random::<[u8; 32]>());
        Self {
            key: hmac::Key::new(hmac::HMAC_SHA256, &*secret),
            users: HashMap::new(),
        }
    }
}

impl VerifiedPasswords {
    /// Remembers a verified password of the user. `credential` is the password's version.
    pub(super) fn add(&mut self, user: &User, credential: u64, password: &[u8], at_ms: i64) {
        self.users.retain(|_, verified| verified.is_recent(at_ms));
        let digest = hmac::sign(&self.key, password);
        self.users.insert((user.id, credential), Verified { digest, at_ms });
    }

    /// Checks whether `password` is one of the user's current passwords and was verified recently. If so, returns that
    /// password's version number.
    pub(super) fn find(&self, user: &User, password: &[u8], now_ms: i64) -> Option<u64> {
        user.passwords().map(|(credential, _)| credential).find(|credential| {
            self.users.get(&(user.id, *credential)).is_some_and(|verified| {
                verified.is_recent(now_ms) && hmac::verify(&self.key, password, verified.digest.as_ref()).is_ok()
            })
        })
    }
}

impl Verified {
    fn is_recent(&self, now_ms: i64) -> bool {
        (0..LIFETIME_MS).contains(&now_ms.saturating_sub(self.at_ms))
    }
}
