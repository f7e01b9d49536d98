//! Passwords that were verified a moment ago. Many clients of one user then cost one Argon2id check.
//!
//! Only keyed digests are kept, in memory. The key is random and never leaves the process.

use cluster::catalog::User;
use ring::hmac;
use std::collections::HashMap;
use storage::ids::UserId;
use zeroize::Zeroizing;

/// How long a password is recognised after its check, in milliseconds. Using it does not extend that.
const LIFETIME_MS: i64 = 5 * 60 * 1000;

pub(super) struct VerifiedPasswords {
    key: hmac::Key,
    users: HashMap<UserId, Verified>,
}

struct Verified {
    /// Changes with the user's password.
    credential: u64,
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
    /// Remembers the password that matches the user's hash.
    pub(super) fn add(&mut self, user: &User, password: &[u8], at_ms: i64) {
        self.users.retain(|_, verified| verified.is_recent(at_ms));
        let (credential, digest) = (user.credential, hmac::sign(&self.key, password));
        self.users.insert(
            user.id,
            Verified {
                credential,
                digest,
                at_ms,
            },
        );
    }

    /// Whether this is the user's current password, and was verified a moment ago.
    pub(super) fn has(&self, user: &User, password: &[u8], now_ms: i64) -> bool {
        self.users.get(&user.id).is_some_and(|verified| {
            verified.credential == user.credential
                && verified.is_recent(now_ms)
                && hmac::verify(&self.key, password, verified.digest.as_ref()).is_ok()
        })
    }
}

impl Verified {
    fn is_recent(&self, now_ms: i64) -> bool {
        (0..LIFETIME_MS).contains(&now_ms.saturating_sub(self.at_ms))
    }
}
