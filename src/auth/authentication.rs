//! Authenticates clients by name and password, for every port.

use super::attempts::Attempts;
use super::audit::Audit;
use super::clients::ClientTable;
use super::hasher::Hasher;
use super::password::{self, Cost, HashError, MAX_PASSWORD, cost, dummy_hash, verify};
use super::principal::{Origin, Principal, Subject, Surface};
use super::queue::{AuthClient, ClientClass};
use super::quotas::Quotas;
use super::sessions::Sessions;
use super::verified::VerifiedPasswords;
use cluster::catalog::identifier::Identifier;
use cluster::catalog::{
    Account, Catalog, CatalogCommand, CatalogFailure, CatalogLags, CatalogState, Guess, MAX_NAME, PasswordHash, Role,
    ScopeName, User,
};
use cluster::raft::ProposeError;
use connections::QuotaHolder;
use metrics::AuthMetrics;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// A clock that returns milliseconds since the epoch.
pub type WallClock = Arc<dyn Fn() -> i64 + Send + Sync>;

/// Configuration of the password checks of a node.
#[derive(Clone)]
pub struct AuthConfig {
    /// How many passwords are hashed in parallel. Each hash occupies a core for tens of milliseconds and takes 19 MiB.
    /// The default is half the cores, at least one, so that the other cores keep serving requests.
    pub parallel: usize,
    /// How many clients without a recent successful authentication may wait for a password check. Default 1,024. The
    /// limit for clients with a recent success is eight times as high.
    pub waiting: usize,
    /// How long a client that has authenticated before waits for its password check. The default is long (60 s),
    /// because a store may have many clients to check, and most clients give up for good if they are refused.
    pub known_timeout: Duration,
    /// The longest time that a client without a recent successful authentication waits in the queue for password
    /// checks. If its check has not begun by then, it gets `AuthenticationError::Busy`. Default 20 s.
    pub stranger_timeout: Duration,
    /// The source of the time of day. Default: the system clock.
    pub clock: WallClock,
}

impl Default for AuthConfig {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            parallel: (cores / 2).max(1),
            waiting: 1_024,
            known_timeout: Duration::from_secs(60),
            stranger_timeout: Duration::from_secs(20),
            clock: Arc::new(|| jiff::Timestamp::now().as_millisecond()),
        }
    }
}

/// Why an authentication failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthenticationError {
    /// Unknown user or wrong password.
    #[error("authentication failed: wrong user name or password")]
    Refused,
    /// Too many wrong passwords were tried for this user name, so the client must wait. An address from which the user
    /// has recently authenticated has its own count. All other addresses share one. This password was not checked.
    #[error("too many wrong passwords; try again in {} s", seconds(*wait))]
    Throttled {
        /// How long the client must wait before its next password is checked.
        wait: Duration,
    },
    /// The queue for password checks is full, mostly with requests from one address. This password was not checked.
    #[error("too many clients are authenticating from the same address; try again in a moment")]
    Crowded,
    /// The request timed out in the queue for password checks. This password was not checked.
    #[error("too many clients are authenticating; try again in a moment")]
    Busy,
    /// The password is wrong according to this member's catalog, which may be outdated.
    #[error(
        "authentication failed: wrong user name or password, or this member does not know these credentials yet; try \
         again, or use another member"
    )]
    Unconfirmed,
}

fn seconds(wait: Duration) -> u64 {
    wait.as_millis().div_ceil(1000) as u64
}

impl AuthenticationError {
    /// Seconds until the next try makes sense, if known.
    pub fn retry_after(&self) -> Option<u64> {
        match self {
            Self::Throttled { wait } => Some(seconds(*wait)),
            Self::Crowded | Self::Busy | Self::Unconfirmed => Some(1),
            Self::Refused => None,
        }
    }
}

/// Authenticates users. Each node has one instance, which its ports share.
pub struct Auth {
    catalog: Catalog,
    clock: WallClock,
    pub(super) hasher: Hasher,
    attempts: Attempts,
    pub(super) verified: Mutex<VerifiedPasswords>,
    pub(super) sessions: Mutex<Sessions>,
    pub metrics: AuthMetrics,
    /// Limits the bytes that clients write and read.
    pub quotas: Quotas,
    pub(super) clients: ClientTable,
    audit: Audit,
}

/// The outcome label, in the audit log and the metrics, for a user that authenticates with its previous password while
/// that is still valid.
const OLD_PASSWORD: &str = "old_password";
/// After a wrong password, the node computes a dummy hash for each Argon2 cost setting in the store, so that the
/// response time does not reveal whether the user exists. This is the maximum number of settings that it hashes with.
const MAX_COSTS: usize = 4;

/// Returns the Argon2 costs of the dummy hashes to compute after a wrong password, so that the response takes the same
/// time for every user name.
///
/// To that end, every failed check computes the same hashes: one for each of the [`MAX_COSTS`] highest cost settings in
/// the store. If any user has two valid passwords, it computes two for each setting. `done` lists the costs of the
/// hashes that this check has already computed. They are left out of the result.
fn other_costs(view: &CatalogState, done: &[Cost]) -> Vec<Cost> {
    let hashes = view
        .users()
        .flat_map(|user| user.passwords())
        .map(|(_, hash)| Some(hash));
    let costs: BTreeSet<Cost> = hashes.chain([None]).map(cost).collect();
    let rounds = 1 + usize::from(view.users().any(|user| user.old_hash.is_some()));
    let missing = |cost| std::iter::repeat_n(cost, rounds - done.iter().filter(|done| **done == cost).count());
    costs.into_iter().rev().take(MAX_COSTS).flat_map(missing).collect()
}

/// Checks `password`, and returns the user and the version of the password that matched. On failure, returns a
/// fingerprint of the wrong password. A failed check takes the same time for every user name, so it does not reveal
/// whether the user exists.
fn verify_evenly<'v>(view: &'v CatalogState, name: &str, password: &[u8]) -> Result<(&'v User, u64), Guess> {
    let mut guess = None;
    let mut done = Vec::new();
    if let Some(user) = view.user(name).filter(|_| password.len() <= MAX_PASSWORD) {
        for (credential, hash) in user.passwords() {
            let Err(wrong) = verify(hash, password) else {
                return Ok((user, credential));
            };
            guess.get_or_insert(wrong);
            done.push(cost(Some(hash)));
        }
    }
    for cost in other_costs(view, &done) {
        let burnt = dummy_hash(cost, name, password);
        guess.get_or_insert(burnt);
    }
    Err(guess.expect("at least one hash was computed"))
}

impl Auth {
    pub fn new(catalog: Catalog, config: AuthConfig) -> Self {
        let metrics = AuthMetrics::default();
        Self {
            attempts: Attempts::new(catalog.clone(), config.clock.clone()),
            quotas: Quotas::new(catalog.clone(), metrics.clone()),
            catalog,
            hasher: Hasher::new(&config),
            clock: config.clock,
            verified: Mutex::default(),
            sessions: Mutex::default(),
            metrics,
            clients: ClientTable::new(),
            audit: Audit::default(),
        }
    }

    /// Authenticates by name and password. Takes tens of milliseconds, most of it on another thread, whether or not the
    /// user exists. Under load, the check first waits in the queue of `queue.rs`.
    ///
    /// # Errors
    /// See [`AuthenticationError`]. Only `Refused` and `Unconfirmed` count as a wrong password.
    pub async fn authenticate(
        self: &Arc<Self>,
        name: &str,
        password: &[u8],
        origin: &Origin,
    ) -> Result<Principal, AuthenticationError> {
        self.authenticate_as(ClientClass::Stranger, name, password, origin)
            .await
    }

    /// Like [`Self::authenticate`], but for a client that is already authenticated as `name`. Its password check has
    /// priority over those of clients that have not authenticated before.
    pub async fn reauthenticate(
        self: &Arc<Self>,
        name: &str,
        password: &[u8],
        origin: &Origin,
    ) -> Result<Principal, AuthenticationError> {
        self.authenticate_as(ClientClass::Known, name, password, origin).await
    }

    /// Authenticates by name and password. `class` selects the queue in which the password check waits. A client that
    /// has recently authenticated with this name and address always uses the queue for known clients.
    async fn authenticate_as(
        self: &Arc<Self>,
        class: ClientClass,
        name: &str,
        password: &[u8],
        origin: &Origin,
    ) -> Result<Principal, AuthenticationError> {
        let address = origin.remote.map(|remote| remote.ip());
        let client = AuthClient::new(address, truncated(name)).charged_to(self.account_of(name));
        let result = self.check(name, password, &client, class).await;
        let (outcome, logged) = match &result {
            Ok(principal) if self.is_old(principal) => (OLD_PASSWORD, OLD_PASSWORD),
            Ok(_) => ("good", "good"),
            Err(AuthenticationError::Refused | AuthenticationError::Unconfirmed) => ("refused", "refused"),
            Err(AuthenticationError::Throttled { .. }) => ("throttled", "throttled"),
            Err(AuthenticationError::Crowded | AuthenticationError::Busy) => ("busy", "not looked at"),
        };
        self.metrics
            .authentications
            .get_or_create(&[("outcome", outcome)])
            .inc();
        self.audit
            .authentication(truncated(name), origin, logged, result.is_ok());
        result
    }

    async fn check(
        self: &Arc<Self>,
        name: &str,
        password: &[u8],
        client: &AuthClient,
        mut class: ClientClass,
    ) -> Result<Principal, AuthenticationError> {
        self.attempts.admit(client)?;
        if self.attempts.is_known(client) {
            class = ClientClass::Known;
        }
        // Truncate the name and the password, because they stay in memory while the check is queued. Keep one character
        // beyond the maximum length, so that the check still refuses them as too long.
        let owned: String = name.chars().take(MAX_NAME + 1).collect();
        let password = copy(&password[..password.len().min(MAX_PASSWORD + 1)]);
        let auth = self.clone();
        let from = client.clone();
        let check = move || {
            // Check the limit on wrong passwords again: more of them may have been counted while this request waited in
            // the queue.
            let count = auth.attempts.admit(&from)?;
            let checked = auth.check_password(&owned, &password);
            if checked.is_ok() {
                auth.hasher.mark_known(&from);
            }
            // Count a wrong password on this node. If the same wrong password was already counted, the result becomes
            // `Err(None)`, so that the password is not recorded in the catalog again.
            let checked =
                checked.map_err(|guess| guess.filter(|guess| auth.attempts.note_failure(&from, count, *guess)));
            Ok((checked, count))
        };
        let permissions_version = self.view().progress().permissions_version;
        let (checked, count) = self.hasher.run(class, client, check).await??;
        match checked {
            Ok(_) => self.attempts.record_success(client, count).await,
            Err(Some(guess)) => self.attempts.record_failure(client, count, guess).await,
            Err(None) => {}
        }
        if checked.is_err() && !self.catalog.confirms_denial(permissions_version).await {
            return Err(AuthenticationError::Unconfirmed);
        }
        checked.map_err(|_| AuthenticationError::Refused)
    }

    /// Returns the user if the password is correct. Occupies the thread for tens of milliseconds, whether or not the
    /// user exists. The only quick case is a correct password that is cached from a recent check.
    ///
    /// Even the cache lookup must wait in the queue for password checks. If it skipped the queue, only wrong passwords
    /// would be delayed. An attacker could then recognise a wrong guess by the delay, and disconnect before it is
    /// counted.
    fn check_password(&self, name: &str, password: &[u8]) -> Result<Principal, Option<Guess>> {
        let view = self.catalog.view();
        let now_ms = self.now_ms();
        let recent = view
            .user(name)
            .and_then(|user| Some((&**user, self.verified.lock().find(user, password, now_ms)?)));
        let (user, credential) = match recent {
            Some(recent) => recent,
            None => {
                let (user, credential) = verify_evenly(&view, name, password)?;
                self.verified.lock().add(user, credential, password, now_ms);
                (user, credential)
            }
        };
        let principal = Principal {
            name: name.into(),
            id: user.id,
            credential,
        };
        // The user's password may have been changed during the check. The authentication then fails, but does not count
        // as an attempt with a wrong password.
        let is_current = self.view().user(name).is_some_and(|user| principal.is_valid_for(user));
        is_current.then_some(principal).ok_or(None)
    }

    /// Whether the user has a newer password than the password that `principal` authenticated with.
    fn is_old(&self, principal: &Principal) -> bool {
        self.view()
            .user(&principal.name)
            .is_some_and(|user| user.credential > principal.credential)
    }

    /// Waits until this node knows the current permissions. Call it before each request of a client.
    ///
    /// # Errors
    /// This node's catalog lags behind, so it might grant permissions that were revoked.
    pub async fn wait_for_permissions(&self) -> Result<(), CatalogLags> {
        self.catalog.wait_for_permissions().await
    }

    /// Hashes a new password. Only the hash goes into the catalog.
    ///
    /// # Errors
    /// See [`HashError`].
    pub async fn hash(&self, password: &[u8]) -> Result<PasswordHash, HashError> {
        self.hash_for(Account::default(), password).await
    }

    /// Like [`Self::hash`], but on behalf of a client. Tenants share the hashing threads fairly, and this hash is
    /// charged to the tenant of `account`.
    ///
    /// # Errors
    /// See [`HashError`].
    pub async fn hash_for(&self, account: Account, password: &[u8]) -> Result<PasswordHash, HashError> {
        if password.len() > MAX_PASSWORD {
            return Err(HashError::TooLong);
        }
        if password.contains(&0) {
            return Err(HashError::Nul);
        }
        let password = copy(password);
        let here = AuthClient::new(None, "").charged_to(account);
        let hash = self
            .hasher
            .run(ClientClass::Known, &here, move || password::hash(&password));
        hash.await.map_err(|_| HashError::Busy)?.ok_or(HashError::Failed)
    }

    /// Whether `password` is the newest password of `user`. This is no authentication: a mismatch is neither counted
    /// nor throttled. So call it only for a client that may set this password, and whose account is `account`.
    ///
    /// # Errors
    /// [`HashError::Busy`].
    pub async fn is_password_of(&self, user: &User, account: Account, password: &[u8]) -> Result<bool, HashError> {
        // The cache authenticates clients by user id. A user that is not committed yet may lose its id to another.
        let is_committed = self.view().user(&user.name).is_some_and(|row| **row == *user);
        let recent = self.verified.lock().find(user, password, self.now_ms());
        if let Some(credential) = recent.filter(|_| is_committed) {
            return Ok(credential == user.credential);
        }
        let hash = user.hash.clone();
        let given = copy(password);
        let here = AuthClient::new(None, "").charged_to(account);
        let check = move || verify(&hash, &given).is_ok();
        let checked = self.hasher.run(ClientClass::Known, &here, check).await;
        let is_same = checked.map_err(|_| HashError::Busy)?;
        if is_same && is_committed {
            self.verified.lock().add(user, user.credential, password, self.now_ms());
        }
        Ok(is_same)
    }

    /// Declares the first owner of a store without users. A store with users stays unchanged.
    ///
    /// # Errors
    /// The catalog refused the command, or the password is invalid.
    pub async fn declare_first(&self, name: &str, password: &[u8]) -> Result<(), FirstUserError> {
        if !self.view().is_open() {
            return Ok(());
        }
        let command = CatalogCommand::DefineUser {
            name: name.to_owned(),
            if_not_exists: false,
            only_first: true,
            subject: None,
            scope: ScopeName::Store,
            role: Role::Owner,
            hash: self.hash(password).await?,
        };
        let origin = Origin {
            surface: Surface::Node,
            remote: None,
        };
        let what = format!("DEFINE USER {} ROLE owner", Identifier(name));
        let entry = self.audit.begin(&Subject::LocalShell, origin, what);
        let declared = self.catalog.propose(command).await.map(drop);
        entry.finish(&declared, |failure| {
            matches!(failure, CatalogFailure::Range(ProposeError::Unknown(_)))
        });
        Ok(declared?)
    }

    /// The current catalog state, against which [`super::permissions_of`] checks permissions.
    pub fn view(&self) -> Arc<CatalogState> {
        self.catalog.view()
    }

    /// The tenant account that a client is charged to, for the limits on what it may store.
    pub fn account(&self, subject: &Subject) -> Account {
        let Subject::User(user) = subject else {
            return Account::default();
        };
        Account {
            // Set the user id even if the user was just dropped from the catalog. Without the id, the account would get
            // the limits that apply in an open store, which has no users.
            user: Some(user.id),
            ..self.account_of(&user.name)
        }
    }

    fn account_of(&self, name: &str) -> Account {
        let view = self.view();
        view.account(view.user(name).map(|user| &**user))
    }

    /// Whose share of the response pool this client's responses use. A user confined to a database uses that database's
    /// share, and any other user uses its tenant's share. A client without a user uses the share of its IP address.
    pub fn quota_holder(&self, subject: &Subject, address: IpAddr) -> QuotaHolder {
        match subject {
            Subject::User(_) => {
                let account = self.account(subject);
                match account.database {
                    Some(database) => QuotaHolder::Database(account.tenant(), database),
                    None => QuotaHolder::Tenant(account.tenant()),
                }
            }
            Subject::Anonymous | Subject::LocalShell => QuotaHolder::Address(address.to_canonical()),
        }
    }

    pub fn audit(&self) -> &Audit {
        &self.audit
    }

    pub(super) fn now_ms(&self) -> i64 {
        (self.clock)()
    }
}

/// Why the first owner was not declared.
#[derive(Debug, thiserror::Error)]
pub enum FirstUserError {
    /// The password is invalid.
    #[error(transparent)]
    Hash(#[from] HashError),
    /// The catalog refused the command.
    #[error(transparent)]
    Catalog(#[from] CatalogFailure),
}

/// Truncates a name to the maximum length of a user name, for counting and logging.
fn truncated(name: &str) -> &str {
    let end = (0..=name.len().min(MAX_NAME))
        .rev()
        .find(|at| name.is_char_boundary(*at));
    &name[..end.unwrap_or(0)]
}

/// Copies a password into a buffer that is zeroed on drop.
fn copy(password: &[u8]) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(password.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEAR: &str = "$argon2id$v=19$m=65536,t=2,p=1$c29tZXNhbHQ$CTFhFdXPJO1aFaMaO6Mm5c8y7cJHAph8ArZWb2GRPPc";

    #[test]
    fn wrong_passwords_take_the_same_time_for_all_users() {
        let mut state = CatalogState::default();
        for (name, hash) in [("ada", DEAR.to_owned()), ("bob", DEAR.replace("65536", "19456"))] {
            let define = CatalogCommand::DefineUser {
                name: name.to_owned(),
                if_not_exists: false,
                only_first: false,
                subject: None,
                scope: ScopeName::Store,
                role: Role::Owner,
                hash: PasswordHash::new(hash),
            };
            state.apply(define).unwrap();
        }
        let spent = |name: &str| {
            let own = cost(state.user(name).map(|user| &user.hash));
            let mut all = other_costs(&state, &[own]);
            all.push(own);
            all.sort_unstable();
            all
        };
        assert_eq!(spent("nobody"), [(19456, 2, 1), (65536, 2, 1)]);
        assert_eq!(spent("ada"), spent("nobody"));
        assert_eq!(spent("bob"), spent("nobody"));
    }
}
