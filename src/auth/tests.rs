//! Tests of authentication, with an in-memory catalog and a manual clock.

use super::*;
use cluster::catalog::{Catalog, CatalogCommand, CatalogMachine, PasswordHash, Role, ScopeName, UserChange, UserRef};
use cluster::raft::{HostConfig, RangeHost, Start};
use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;
use storage::fs::{FileSystem, MemoryFs};
use storage::ids::{NodeId, SYSTEM_RANGE};
use storage::meta::MetaStore;

const ORIGIN: Origin = Origin {
    surface: Surface::Kafka,
    remote: None,
};

/// Maximum number of waiting strangers.
const WAITING: usize = 60;
/// Longer than a slow machine needs to check all waiting passwords.
const TIMEOUT: Duration = Duration::from_secs(3600);

/// The catalog of a single node. It stops when the host is dropped.
pub(crate) async fn catalog() -> (RangeHost, Catalog) {
    let node = NodeId(7);
    let files: Arc<dyn FileSystem> = Arc::new(MemoryFs::new(1));
    files.create_dir(Path::new("/store")).unwrap();
    let meta = Arc::new(MetaStore::open(files.clone(), Path::new("/store/meta")).unwrap());
    let wal = Path::new("/store/wal");
    let host = RangeHost::open(files, wal, node, HostConfig::default()).await.unwrap();
    let machine = CatalogMachine::open(meta).unwrap();
    let source = machine.source();
    let system = host
        .start(SYSTEM_RANGE, Box::new(machine), Start::Bootstrap)
        .await
        .unwrap();
    let catalog = Catalog::new(source, system);
    catalog.propose(CatalogCommand::JoinNode { node }).await.unwrap();
    (host, catalog)
}

/// An HTTP authentication from this address.
fn from(address: &str) -> Origin {
    Origin {
        surface: Surface::Http,
        remote: Some(SocketAddr::new(address.parse().unwrap(), 1)),
    }
}

struct Store {
    host: RangeHost,
    catalog: Catalog,
    now: Arc<AtomicI64>,
    auth: Arc<Auth>,
}

impl Store {
    async fn new() -> Self {
        let (host, catalog) = catalog().await;
        let now = Arc::new(AtomicI64::new(1_000_000));
        let clock = now.clone();
        let config = AuthConfig {
            parallel: 1,
            waiting: WAITING,
            known_timeout: TIMEOUT,
            stranger_timeout: TIMEOUT,
            clock: Arc::new(move || clock.load(Relaxed)),
        };
        let auth = Arc::new(Auth::new(catalog.clone(), config));
        Self {
            host,
            catalog,
            now,
            auth,
        }
    }

    async fn with_ada() -> Self {
        let store = Self::new().await;
        store.auth.declare_first("ada", b"right").await.unwrap();
        store
    }

    /// Tries a wrong password that was not tried before.
    async fn guess(&self, name: &str) -> Result<Principal, AuthenticationError> {
        self.try_as(name, &uuid::Uuid::new_v4().to_string()).await
    }

    async fn try_as(&self, name: &str, password: &str) -> Result<Principal, AuthenticationError> {
        self.auth.authenticate(name, password.as_bytes(), &ORIGIN).await
    }

    /// Occupies the only thread. No password is checked until the result is dropped.
    async fn occupy_hasher(&self) -> std::sync::mpsc::Sender<()> {
        hasher::tests::occupy(&self.auth.hasher).await
    }

    fn pass(&self, time: Duration) {
        self.now.fetch_add(time.as_millis() as i64, Relaxed);
    }

    fn version(&self) -> u64 {
        self.catalog.view().version()
    }
}

fn user(name: &str) -> UserRef {
    UserRef {
        name: name.into(),
        id: None,
    }
}

fn throttled(seconds: u64) -> Result<Principal, AuthenticationError> {
    let wait = Duration::from_secs(seconds);
    Err(AuthenticationError::Throttled { wait })
}

#[tokio::test]
async fn a_user_authenticates_with_its_password_only() {
    let store = Store::with_ada().await;
    let ada = store.try_as("ada", "right").await.unwrap();
    assert_eq!(&*ada.name, "ada");
    let subject = Subject::User(ada);
    assert_eq!(
        permissions_of(&store.catalog.view(), &subject).unwrap().name(),
        Some("ada")
    );
    assert_eq!(store.guess("ada").await, Err(AuthenticationError::Refused));
    assert_eq!(store.try_as("ada", "").await, Err(AuthenticationError::Refused));
    assert_eq!(store.try_as("Ada", "right").await, Err(AuthenticationError::Refused));
    assert_eq!(store.try_as("", "right").await, Err(AuthenticationError::Refused));
}

#[tokio::test]
async fn three_wrong_passwords_throttle_any_name() {
    for name in ["ada", "nobody", "not an identifier"] {
        let store = Store::with_ada().await;
        for _ in 0..3 {
            assert_eq!(store.guess(name).await, Err(AuthenticationError::Refused), "{name}");
        }
        let version = store.version();
        for _ in 0..5 {
            assert_eq!(store.try_as(name, "right").await, throttled(1), "{name}");
        }
        assert_eq!(store.version(), version, "a try that is not looked at writes nothing");
        assert!(
            store.try_as("nobody_else", "x").await != throttled(1),
            "each name by itself"
        );
        for seconds in [2, 4, 8] {
            store.pass(Duration::from_secs(seconds / 2));
            assert_eq!(store.guess(name).await, Err(AuthenticationError::Refused), "{name}");
            assert_eq!(store.guess(name).await, throttled(seconds), "{name}");
        }
        store.host.shutdown().await;
    }
}

#[tokio::test]
async fn a_correct_password_resets_the_failure_count() {
    let store = Store::with_ada().await;
    for _ in 0..2 {
        for _ in 0..2 {
            assert_eq!(store.guess("ada").await, Err(AuthenticationError::Refused));
        }
        store.try_as("ada", "right").await.unwrap();
        assert_eq!(store.catalog.view().wrong_passwords("ada"), None);
    }
    let version = store.version();
    store.try_as("ada", "right").await.unwrap();
    assert_eq!(
        store.version(),
        version,
        "a success without earlier failures writes nothing"
    );
}

#[tokio::test]
async fn failures_are_counted_across_nodes() {
    let store = Store::with_ada().await;
    let clock = store.now.clone();
    let config = AuthConfig {
        parallel: 1,
        waiting: WAITING,
        known_timeout: TIMEOUT,
        stranger_timeout: TIMEOUT,
        clock: Arc::new(move || clock.load(Relaxed)),
    };
    let other = Arc::new(Auth::new(store.catalog.clone(), config));
    for _ in 0..2 {
        assert_eq!(store.guess("ada").await, Err(AuthenticationError::Refused));
    }
    assert_eq!(
        other.authenticate("ada", b"wrong", &ORIGIN).await,
        Err(AuthenticationError::Refused)
    );
    assert_eq!(store.try_as("ada", "right").await, throttled(1));
    assert_eq!(other.authenticate("ada", b"right", &ORIGIN).await, throttled(1));
}

#[tokio::test]
async fn parallel_failures_are_all_counted() {
    let store = Store::with_ada().await;
    let tries = futures::future::join_all((0..50).map(|_| store.guess("ada"))).await;
    let looked_at = tries
        .iter()
        .filter(|one| **one == Err(AuthenticationError::Refused))
        .count();
    assert_eq!(looked_at, 3, "{tries:?}");
    assert_eq!(tries.iter().filter(|one| **one == throttled(1)).count(), 47);
}

/// The results that are ready without a free hasher thread. Afterwards all other authentications are in the queue.
fn at_once<F: Future>(tries: &mut FuturesUnordered<F>) -> Vec<F::Output> {
    let rounds = 2 * tries.len() + 2;
    (0..rounds)
        .filter_map(|_| tries.next().now_or_never().flatten())
        .collect()
}

#[tokio::test]
async fn a_full_queue_refuses_at_once() {
    let store = Store::with_ada().await;
    let held = store.occupy_hasher().await;
    let tries = (0..2 * WAITING).map(|n| {
        let store = &store;
        async move { store.try_as(&format!("name{n}"), "x").await }
    });
    let reported = at_once(&mut tries.collect());
    assert_eq!(reported, vec![Err(AuthenticationError::Crowded); WAITING]);
    let busy = [("outcome", "busy")];
    assert_eq!(
        store.auth.metrics.authentications.get_or_create(&busy).get(),
        WAITING as u64
    );
    drop(held);
    store.try_as("ada", "right").await.unwrap();
    let view = store.catalog.view();
    assert!((0..2 * WAITING).all(|n| view.wrong_passwords(&format!("name{n}")).is_none()));
}

/// Regression: five hundred parallel wrong passwords delayed or displaced all other authentications.
#[tokio::test]
async fn a_flood_does_not_delay_other_addresses() {
    let store = Store::with_ada().await;
    for name in ["bob", "eve"] {
        let define = CatalogCommand::DefineUser {
            name: name.into(),
            if_not_exists: false,
            only_first: false,
            subject: None,
            scope: ScopeName::Store,
            role: Role::Viewer,
            hash: store.auth.hash(b"right").await.unwrap(),
        };
        store.catalog.propose(define).await.unwrap();
    }
    let flood = from("10.0.0.1");
    let other_address = from("10.0.0.2");
    // Ada authenticated before from the flood's address.
    store.auth.authenticate("ada", b"right", &flood).await.unwrap();
    let held = store.occupy_hasher().await;
    let authenticate = |name: String, password: &'static str, origin: Origin| {
        let auth = &store.auth;
        async move {
            let outcome = auth.authenticate(&name, password.as_bytes(), &origin).await;
            (name, outcome)
        }
    };
    let mut all: FuturesUnordered<_> = (0..WAITING)
        .map(|n| authenticate(format!("guess{n}"), "wrong", flood))
        .collect();
    assert_eq!(at_once(&mut all), []);
    all.push(authenticate("ada".into(), "right", flood));
    all.push(authenticate("bob".into(), "right", other_address));
    all.push(authenticate("eve".into(), "right", flood));
    let reported = at_once(&mut all);
    assert_eq!(reported.len(), 2, "{reported:?}");
    assert!(
        reported
            .iter()
            .all(|(name, outcome)| name.starts_with("guess") && *outcome == Err(AuthenticationError::Crowded))
    );
    drop(held);
    let responses: Vec<_> = all.collect().await;
    for good in ["ada", "bob", "eve"] {
        let at = responses.iter().position(|(name, _)| name == good).unwrap();
        assert!(responses[at].1.is_ok(), "{good}: {:?}", responses[at].1);
        assert!(at < 12, "{good} came after {at} others");
    }
    let refused = responses
        .iter()
        .filter(|(_, outcome)| *outcome == Err(AuthenticationError::Refused));
    assert_eq!(refused.count(), WAITING - 2, "the flood has its turns, too");
}

/// A client that authenticates again (KIP-368) must not lose its connection to a flood of strangers.
#[tokio::test]
async fn reauthentication_skips_the_strangers_queue() {
    let store = Store::with_ada().await;
    let held = store.occupy_hasher().await;
    let strangers = (0..WAITING).map(|n| {
        let store = &store;
        async move { store.try_as(&format!("name{n}"), "x").await }
    });
    let mut strangers: FuturesUnordered<_> = strangers.collect();
    assert_eq!(at_once(&mut strangers), []);
    let again = store.auth.reauthenticate("ada", b"right", &ORIGIN);
    let mut again: FuturesUnordered<_> = [again].into_iter().collect();
    assert_eq!(at_once(&mut again), []);
    assert_eq!(at_once(&mut strangers), [], "it displaces no stranger");
    drop(held);
    assert!(again.next().await.unwrap().is_ok());
}

#[tokio::test]
async fn a_password_with_a_nul_is_refused_as_no_kafka_client_could_send_it() {
    let store = Store::new().await;
    assert_eq!(store.auth.hash(b"a\0b").await, Err(HashError::Nul));
    assert!(HashError::Nul.to_string().contains("NUL"));
}

#[tokio::test]
async fn failures_are_counted_without_the_catalog() {
    let store = Store::with_ada().await;
    store.host.shutdown().await;
    for _ in 0..3 {
        assert_eq!(store.guess("ada").await, Err(AuthenticationError::Unconfirmed));
    }
    assert_eq!(store.try_as("ada", "right").await, throttled(1));
    store.pass(Duration::from_secs(1));
    store.try_as("ada", "right").await.unwrap();
    assert_eq!(store.guess("ada").await, Err(AuthenticationError::Unconfirmed));
}

#[tokio::test]
async fn the_first_owner_is_declared_once() {
    let store = Store::with_ada().await;
    store.auth.declare_first("bob", b"x").await.unwrap();
    let view = store.catalog.view();
    assert_eq!(view.users().map(|u| u.name.as_str()).collect::<Vec<_>>(), ["ada"]);
    assert!(view.user("ada").unwrap().owns_store());
}

#[tokio::test]
async fn a_too_long_password_is_wrong() {
    let store = Store::new().await;
    let long = vec![b'x'; MAX_PASSWORD + 1];
    assert_eq!(store.auth.hash(&long).await, Err(HashError::TooLong));
    store.auth.declare_first("ada", &long[1..]).await.unwrap();
    assert_eq!(
        store.auth.authenticate("ada", &long, &ORIGIN).await,
        Err(AuthenticationError::Refused)
    );
    store.auth.authenticate("ada", &long[1..], &ORIGIN).await.unwrap();
}

#[tokio::test]
async fn a_too_long_name_is_unknown() {
    let store = Store::new().await;
    let longest = "a".repeat(cluster::catalog::MAX_NAME);
    store.auth.declare_first(&longest, b"right").await.unwrap();
    let longer = format!("{longest}a");
    assert_eq!(store.try_as(&longer, "right").await, Err(AuthenticationError::Refused));
    store.try_as(&longest, "right").await.unwrap();
}

#[tokio::test]
async fn the_old_password_is_valid_until_it_is_discarded() {
    let store = Store::with_ada().await;
    let alter = |change| {
        store.catalog.propose(CatalogCommand::AlterUser {
            user: user("ada"),
            change,
        })
    };
    let is_valid = |principal: &Principal| principal.is_valid_for(store.catalog.view().user("ada").unwrap());
    let before = store.try_as("ada", "right").await.unwrap();
    let add = UserChange::AddPassword(store.auth.hash(b"new").await.unwrap());
    alter(add.clone()).await.unwrap();
    alter(add).await.expect_err("it would end the old password");
    assert_eq!(store.try_as("ada", "right").await.as_ref(), Ok(&before));
    let after = store.try_as("ada", "new").await.unwrap();
    assert!(is_valid(&before));
    alter(UserChange::DiscardOldPassword).await.unwrap();
    assert_eq!((is_valid(&before), is_valid(&after)), (false, true));
    assert_eq!(store.try_as("ada", "right").await, Err(AuthenticationError::Refused));
}

#[tokio::test]
async fn a_repeated_wrong_password_is_one_guess_for_all_members() {
    let store = Store::with_ada().await;
    for name in ["ada", "nobody"] {
        for _ in 0..5 {
            let member = Arc::new(Auth::new(store.catalog.clone(), AuthConfig::default()));
            assert_eq!(
                member.authenticate(name, b"old", &ORIGIN).await,
                Err(AuthenticationError::Refused)
            );
        }
        assert_eq!(store.catalog.view().wrong_passwords(name).unwrap().count, 1);
    }
}

#[tokio::test]
async fn a_session_stands_for_its_user_until_it_ends() {
    let store = Store::with_ada().await;
    let ada = store.try_as("ada", "right").await.unwrap();
    let first = store.auth.open_session(ada.clone());
    let second = store.auth.open_session(ada.clone());
    assert_ne!(first.token, second.token);
    assert_eq!(store.auth.session(&first.token), Some(ada.clone()));
    assert_eq!(store.auth.session(&first.token[1..]), None);
    assert_eq!(store.auth.session(&"A".repeat(43)), None);
    assert!(store.auth.end_session(&first.token));
    assert!(!store.auth.end_session(&first.token));
    assert_eq!(store.auth.session(&first.token), None);
    store.pass(SESSION_LIFETIME - Duration::from_millis(1));
    assert_eq!(store.auth.session(&second.token), Some(ada.clone()));
    store.pass(Duration::from_millis(1));
    assert_eq!(store.auth.session(&second.token), None);

    let third = store.auth.open_session(ada);
    let change = UserChange::Password(PasswordHash::new("other"));
    let alter = CatalogCommand::AlterUser {
        user: user("ada"),
        change,
    };
    store.catalog.propose(alter).await.unwrap();
    let subject = Subject::User(store.auth.session(&third.token).unwrap());
    assert_eq!(
        permissions_of(&store.catalog.view(), &subject).unwrap_err(),
        NotAuthenticated::UserChanged
    );
}

#[tokio::test]
async fn sessions_of_a_user_are_bounded() {
    let store = Store::with_ada().await;
    let ada = store.try_as("ada", "right").await.unwrap();
    let mut open = Vec::new();
    for _ in 0..65 {
        open.push(store.auth.open_session(ada.clone()));
        store.pass(Duration::from_millis(1));
    }
    assert_eq!(store.auth.session(&open[0].token), None, "the oldest was evicted");
    assert!(open[1..].iter().all(|one| store.auth.session(&one.token).is_some()));
}

#[tokio::test]
async fn debug_output_contains_no_secrets() {
    let store = Store::with_ada().await;
    let view = store.catalog.view();
    let hash = view.user("ada").unwrap().hash.clone();
    let session = store.auth.open_session(store.try_as("ada", "right").await.unwrap());
    let command = CatalogCommand::DefineUser {
        name: "bob".into(),
        if_not_exists: false,
        only_first: false,
        subject: None,
        scope: ScopeName::Store,
        role: Role::Viewer,
        hash: hash.clone(),
    };
    let change = UserChange::Password(hash.clone());
    let shown = format!(
        "{view:?} {:?} {command:?} {change:?} {session:?} {:?}",
        view.user("ada"),
        AuthenticationError::Refused
    );
    assert!(shown.contains("ada"));
    for secret in [hash.expose(), "\"right\"", "argon2", session.token.as_str()] {
        assert!(!shown.contains(secret), "{secret} in {shown}");
    }
}

/// Regression: one client with an old password locked its user out everywhere.
#[tokio::test]
async fn wrong_passwords_from_other_addresses_do_not_lock_out_a_known_client() {
    let store = Store::with_ada().await;
    let [known, stale, new] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"].map(from);
    for origin in [&known, &stale] {
        store.auth.authenticate("ada", b"right", origin).await.unwrap();
    }
    let is_recorded = |origin: &Origin| {
        store
            .catalog
            .view()
            .known_client("ada", origin.remote.unwrap().ip())
            .is_some()
    };
    while !is_recorded(&known) || !is_recorded(&stale) {
        tokio::task::yield_now().await;
    }
    // Simulates another member, or this member after a restart.
    let now = store.now.load(Relaxed);
    let other = Arc::new(Auth::new(
        store.catalog.clone(),
        AuthConfig {
            clock: Arc::new(move || now),
            ..AuthConfig::default()
        },
    ));
    for guesser in [&stale, &from("10.9.9.9")] {
        for _ in 0..3 {
            assert_eq!(
                other
                    .authenticate("ada", uuid::Uuid::new_v4().as_bytes(), guesser)
                    .await,
                Err(AuthenticationError::Refused)
            );
        }
        other.authenticate("ada", b"right", &known).await.unwrap();
        assert_eq!(
            store.auth.authenticate("ada", b"right", guesser).await,
            throttled(1),
            "that gave it no further try"
        );
    }
    assert_eq!(
        other.authenticate("ada", b"right", &new).await,
        throttled(1),
        "a guesser can't change its address"
    );
}

/// Regression: each connection cost one Argon2id check.
#[tokio::test]
async fn a_verified_password_is_recognised_until_it_changes_or_time_passes() {
    let store = Store::with_ada().await;
    let is_recognised = |password: &[u8]| {
        let view = store.catalog.view();
        store
            .auth
            .verified
            .lock()
            .find(view.user("ada").unwrap(), password, store.now.load(Relaxed))
            .is_some()
    };
    assert!(!is_recognised(b"right"));
    store.try_as("ada", "right").await.unwrap();
    assert!(is_recognised(b"right") && !is_recognised(b"wrong"));
    store.pass(Duration::from_secs(299));
    store.try_as("ada", "right").await.unwrap();
    store.pass(Duration::from_secs(1));
    assert!(!is_recognised(b"right"), "the second authentication ran no check");

    store.try_as("ada", "right").await.unwrap();
    let change = UserChange::Password(store.auth.hash(b"new").await.unwrap());
    store
        .catalog
        .propose(CatalogCommand::AlterUser {
            user: user("ada"),
            change,
        })
        .await
        .unwrap();
    assert_eq!(store.try_as("ada", "right").await, Err(AuthenticationError::Refused));
}

#[tokio::test]
async fn requests_wait_for_a_change_of_permissions_that_the_leader_has_reported() {
    let store = Store::new().await;
    assert_eq!(store.auth.wait_for_permissions().now_or_never(), Some(Ok(())));
    let version = store.version() + 1;
    store.catalog.hear(cluster::catalog::CatalogProgress {
        version,
        permissions_version: version,
    });
    assert_eq!(store.auth.wait_for_permissions().now_or_never(), None);
    store.auth.declare_first("ada", b"right").await.unwrap();
    assert_eq!(store.catalog.view().progress().permissions_version, version);
    assert_eq!(store.auth.wait_for_permissions().await, Ok(()));
}
