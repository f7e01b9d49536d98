//! Session tokens for authenticated users. They live in the memory of the node that issued them.

use super::authentication::Auth;
use super::largest::keep_largest_group;
use super::principal::{Principal, Subject};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cluster::catalog::Account;
use rand::Rng;
use ring::digest::{SHA256, digest};
use std::collections::HashMap;
use std::time::Duration;
use zeroize::Zeroizing;

/// Lifetime of a session.
pub const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 60 * 60);
/// Maximum number of sessions per user. Opening another session ends the user's oldest session.
const MAX_PER_USER: usize = 64;
/// Maximum number of sessions on a node. Opening another session ends a session of the tenant that has the most.
const MAX_SESSIONS: usize = 100_000;
/// Length of a token: 32 bytes in base64.
pub const TOKEN_LENGTH: usize = 43;

/// A new session. The node keeps only a hash of the token, so the token can't be read again.
#[derive(derive_more::Debug)]
pub struct LoginSession {
    /// 256 random bits, URL-safe base64.
    #[debug(skip)]
    pub token: Zeroizing<String>,
    /// Expiry, in milliseconds since the epoch.
    pub expires_ms: i64,
}

/// The hash of a session token. The node stores only this hash, so that a memory dump reveals no valid token.
type Digest = [u8; 32];

#[derive(Default)]
pub(super) struct Sessions(HashMap<Digest, OpenSession>);

struct OpenSession {
    principal: Principal,
    account: Account,
    expires_ms: i64,
}

fn digest_of(token: &str) -> Digest {
    let mut out = [0; 32];
    out.copy_from_slice(digest(&SHA256, token.as_bytes()).as_ref());
    out
}

impl Auth {
    /// Opens a session for a user who has authenticated. It ends after [`SESSION_LIFETIME`], when the user is dropped,
    /// when the password used for the login is no longer valid, or by [`Auth::end_session`].
    pub fn open_session(&self, principal: Principal) -> LoginSession {
        let mut bytes = Zeroizing::new([0; 32]);
        rand::rng().fill_bytes(&mut *bytes);
        let token = Zeroizing::new(URL_SAFE_NO_PAD.encode(*bytes));
        let now_ms = self.now_ms();
        let expires_ms = now_ms.saturating_add(SESSION_LIFETIME.as_millis() as i64);
        let account = self.account(&Subject::User(principal.clone()));
        let mut sessions = self.sessions.lock();
        sessions.evict_if_full(&principal, now_ms);
        sessions.0.insert(
            digest_of(&token),
            OpenSession {
                principal,
                account,
                expires_ms,
            },
        );
        LoginSession { token, expires_ms }
    }

    /// The user of a session; `None` if the token is unknown or expired. It does not check whether the user has changed
    /// since the login: [`super::permissions_of`] does that.
    pub fn session(&self, token: &str) -> Option<Principal> {
        if token.len() != TOKEN_LENGTH {
            return None;
        }
        let sessions = self.sessions.lock();
        let open = sessions.0.get(&digest_of(token))?;
        (self.now_ms() < open.expires_ms).then(|| open.principal.clone())
    }

    /// Ends a session. Returns false if it does not exist.
    pub fn end_session(&self, token: &str) -> bool {
        self.sessions.lock().0.remove(&digest_of(token)).is_some()
    }
}

impl Sessions {
    fn evict_if_full(&mut self, principal: &Principal, now_ms: i64) {
        // Remove the expired sessions. Also remove this user's sessions that can no longer be valid: those of a dropped
        // user with the same name, and those opened with a password older than the last two.
        self.0.retain(|_, open| {
            let is_outdated = open.principal.id != principal.id || open.principal.credential + 1 < principal.credential;
            now_ms < open.expires_ms && !(open.principal.name == principal.name && is_outdated)
        });
        let own = |open: &OpenSession| open.principal.id == principal.id;
        if self.0.values().filter(|open| own(open)).count() >= MAX_PER_USER {
            self.end_oldest(own);
        }
        if self.0.len() >= MAX_SESSIONS {
            let mut accounts: Vec<_> = self.0.values().map(|open| open.account.for_transient()).collect();
            keep_largest_group(&mut accounts, |account| account.tenant());
            keep_largest_group(&mut accounts, |account| *account);
            self.end_oldest(|open| open.account.for_transient() == accounts[0]);
        }
    }

    fn end_oldest(&mut self, eligible: impl Fn(&OpenSession) -> bool) {
        let candidates = self.0.iter().filter(|(_, open)| eligible(open));
        if let Some(oldest) = candidates
            .min_by_key(|(_, open)| open.expires_ms)
            .map(|(digest, _)| *digest)
        {
            self.0.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use storage::ids::{DatabaseId, NamespaceId, UserId};

    /// A session of a separate user for each `number`. A lower number gives an older session.
    fn session(number: usize, namespace: u32, database: u32) -> OpenSession {
        let id = UserId(number as u64);
        OpenSession {
            principal: Principal {
                name: number.to_string().into(),
                id,
                credential: 0,
            },
            account: Account {
                namespace: Some(NamespaceId(namespace)),
                database: Some(DatabaseId(database)),
                user: Some(id),
                is_for_readers: false,
            },
            expires_ms: 1 + number as i64,
        }
    }

    #[test]
    fn a_full_node_ends_a_session_of_the_largest_database_in_the_largest_namespace() {
        let mut sessions = Sessions::default();
        for number in 0..MAX_SESSIONS {
            let open = match number {
                0..45_000 => session(number, 1, 1),
                45_000..65_000 => session(number, 2, 2),
                _ => session(number, 2, 3),
            };
            sessions.0.insert(digest_of(&open.principal.name), open);
        }
        sessions.evict_if_full(&session(0, 1, 1).principal, 0);
        assert_eq!(sessions.0.len(), MAX_SESSIONS - 1);
        assert!(!sessions.0.contains_key(&digest_of("65000")));
    }
}
