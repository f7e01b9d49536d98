//! Users, grants and their permissions.

use super::*;
use crate::ErrorKind;
use auth::Action;
use auth::{AuthenticationError, Principal};

/// Argon2id hash of `password`, made by the reference implementation.
const HASH: &str = "$argon2id$v=19$m=65536,t=2,p=1$c29tZXNhbHQ$CTFhFdXPJO1aFaMaO6Mm5c8y7cJHAph8ArZWb2GRPPc";

impl Store {
    /// The identity of a user that authenticates now.
    pub(super) fn subject(&self, name: &str) -> Subject {
        let view = self.broker.catalog().view();
        let user = view.user(name).unwrap_or_else(|| panic!("no user {name}"));
        Subject::User(Principal {
            name: name.into(),
            id: user.id,
            credential: user.credential,
        })
    }

    pub(super) async fn as_user(&self, name: &str, script: &str) -> String {
        match self.run_as(self.subject(name), script).await {
            Ok(outcomes) => timeless(&outcomes.iter().map(ToString::to_string).collect::<String>()),
            Err(error) => panic!("{name}: {script}: {error}"),
        }
    }

    async fn refused(&self, name: &str, script: &str) -> ErrorKind {
        match self.run_as(self.subject(name), script).await {
            Ok(outcomes) => panic!("{name}: {script}: {outcomes:?}"),
            Err(error) => error.kind,
        }
    }

    /// A store with `shop.orders` (topics `orders` and `plain`), `shop.stock` and `other.orders` (a
    /// topic `orders` each), and the owner `root`.
    pub(super) async fn with_root() -> Self {
        let store = Self::with_topic().await;
        store
            .done(&format!(
                "USE NAMESPACE shop; DEFINE DATABASE stock; USE DATABASE stock; DEFINE TOPIC orders;
                 DEFINE NAMESPACE other; USE NAMESPACE other; DEFINE DATABASE orders; USE DATABASE orders; \
                 DEFINE TOPIC orders;
                 DEFINE USER root ROLE owner PASSHASH '{HASH}'"
            ))
            .await;
        store
    }

    pub(super) async fn define(&self, name: &str, on: &str, role: &str) {
        let script = format!("DEFINE USER {name} {on} ROLE {role} PASSHASH '{HASH}'");
        self.as_user("root", &script).await;
    }
}

fn outside(name: &str) -> ErrorKind {
    ErrorKind::OutsideScope(name.to_owned())
}

fn not_granted(action: Action, what: &str) -> ErrorKind {
    ErrorKind::NotGranted {
        user: "ada".to_owned(),
        action,
        table: what.to_owned(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_user_closes_the_store_within_the_script_that_declares_it() {
    let store = Store::with_topic().await;
    let script = format!("DEFINE USER root ROLE owner PASSHASH '{HASH}'; INFO FOR STORE");
    let error = store.run(&script).await.unwrap_err();
    assert_eq!(error.kind, ErrorKind::NotAuthenticated);
    assert!(
        error
            .span
            .is_some_and(|span| &script[span.start..span.end] == "INFO FOR STORE")
    );
    for script in ["", "INFO FOR STORE", "BEGIN; COMMIT", "nonsense"] {
        assert_eq!(
            store.run(script).await.unwrap_err().kind,
            ErrorKind::NotAuthenticated,
            "{script}"
        );
    }
    store.run_as(Subject::LocalShell, "INFO FOR STORE").await.unwrap();
    store.as_user("root", "INFO FOR STORE").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_user_must_own_the_whole_store() {
    let store = Store::with_topic().await;
    let root = format!("DEFINE USER root ROLE owner PASSHASH '{HASH}'");
    let ada = format!("DEFINE USER ada ROLE viewer PASSHASH '{HASH}'");
    for subject in [Subject::Anonymous, Subject::LocalShell] {
        for script in [
            ada.clone(),
            format!("DEFINE USER ada ROLE editor PASSHASH '{HASH}'"),
            format!("DEFINE USER ada ON NAMESPACE shop ROLE owner PASSHASH '{HASH}'"),
            format!("BEGIN; {ada}; {root}; COMMIT"),
        ] {
            let error = store.run_as(subject.clone(), &script).await.unwrap_err();
            assert_eq!(error.kind, ErrorKind::FirstUserNotOwner, "{script}");
            assert!(error.to_string().contains("DEFINE USER root ROLE owner"), "{error}");
        }
    }
    assert!(store.broker.catalog().view().is_open());
    store.done(&format!("BEGIN; {root}; {ada}; COMMIT")).await;
    assert!(store.broker.catalog().view().user("ada").is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn info_shows_users_as_declared() {
    let store = Store::with_root().await;
    store.define("ada", "ON shop.orders", "editor").await;
    store.define("bob", "ON NAMESPACE shop", "viewer").await;
    store
        .as_user(
            "root",
            "USE NAMESPACE shop DATABASE orders; GRANT read, write ON orders TO bob; GRANT read ON plain TO bob;
             REVOKE write ON orders FROM bob; ALTER USER ada SET ROLE owner",
        )
        .await;
    let ada = "{ name: 'ada', on: 'shop.orders', role: 'owner' }";
    let bob = "{ grants: { 'shop.orders.orders': ['read'], 'shop.orders.plain': ['read'] }, name: 'bob', on: \
        'shop', role: 'viewer' }";
    let in_full = bob.replace(
        "name:",
        "may: ['read all topics in shop', 'see all groups in shop', \
         'read ON shop.orders.orders', 'read ON shop.orders.plain'], name:",
    );
    let root = "{ name: 'root', role: 'owner' }";
    assert_eq!(
        store.as_user("root", "INFO FOR USERS; INFO FOR USER bob").await,
        format!("[{ada}, {bob}, {root}]\n{in_full}\n")
    );
    assert_eq!(
        store.as_user("ada", "INFO FOR USERS").await,
        format!("[{ada}]\n"),
        "of its scope"
    );
    assert_eq!(
        store.as_user("bob", "INFO FOR USER bob").await,
        format!("{in_full}\n"),
        "of oneself"
    );
    store.as_user("root", "DROP USER bob").await;
    assert!(store.broker.catalog().view().user("bob").is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_allows_what_it_says_and_no_more() {
    let store = Store::with_root().await;
    let forbids = |role| ErrorKind::RoleForbids { role };
    store.define("viewer", "", "viewer").await;
    store.define("editor", "", "editor").await;
    let prefix = "USE NAMESPACE shop DATABASE orders; ";
    let read = [
        "READ FROM plain",
        "INFO FOR TOPIC plain",
        "INFO FOR DATABASE",
        "INFO FOR NODE",
    ];
    let write = ["CREATE plain = {}", "INSERT INTO plain (a) VALUES (1)"];
    let declare = [
        "DEFINE TOPIC t",
        "ALTER TOPIC t RETAIN 1h",
        "DROP TOPIC t",
        "DEFINE DATABASE d",
        "DROP DATABASE d",
        "DEFINE NAMESPACE n",
        "ALTER NAMESPACE n ACKNOWLEDGE LEADER",
        "DROP NAMESPACE n",
    ];
    let administer = [
        format!("DEFINE USER ada ROLE viewer PASSHASH '{HASH}'"),
        "ALTER USER ada SET ROLE editor".to_owned(),
        "GRANT read ON plain TO ada".to_owned(),
        "GRANT read ON orders TO ada".to_owned(),
        "REVOKE read ON plain FROM ada".to_owned(),
        "INFO FOR USERS".to_owned(),
        "INFO FOR USER ada".to_owned(),
        "DROP USER ada".to_owned(),
    ];
    for script in read {
        for name in ["viewer", "editor", "root"] {
            store.as_user(name, &format!("{prefix}{script}")).await;
        }
    }
    for script in write {
        assert_eq!(
            store.refused("viewer", &format!("{prefix}{script}")).await,
            forbids("viewer")
        );
        for name in ["editor", "root"] {
            store.as_user(name, &format!("{prefix}{script}")).await;
        }
    }
    for script in declare {
        // A refusal does not depend on whether the object exists, unless the user may see that it is missing.
        let refused = store.refused("viewer", &format!("{prefix}{script}")).await;
        let known = !script.starts_with("ALTER NAMESPACE");
        if known {
            assert_eq!(refused, forbids("viewer"), "{script}")
        } else {
            assert!(matches!(refused, ErrorKind::Unknown { .. }), "{script}: {refused:?}")
        }
    }
    for name in ["editor", "root"] {
        for script in declare {
            store.as_user(name, &format!("{prefix}{script}")).await;
        }
    }
    for script in &administer {
        for name in ["viewer", "editor"] {
            assert_eq!(
                store.refused(name, &format!("{prefix}{script}")).await,
                forbids(name),
                "{script}"
            );
        }
        store.as_user("root", &format!("{prefix}{script}")).await;
    }
    for name in ["viewer", "editor"] {
        for script in ["DEFINE NODE ROLES serving", "DROP REPLICA r", "ALTER REPLICA r LEADS 1"] {
            assert_eq!(store.refused(name, script).await, forbids(name), "{script}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn users_see_nothing_outside_their_scope() {
    let store = Store::with_root().await;
    store.define("ada", "ON shop.orders", "owner").await;
    store.define("sue", "ON NAMESPACE shop", "owner").await;
    // A script starts with the user's scope selected.
    store
        .as_user("ada", "DEFINE TOPIC t; CREATE t = { a: 1 }; DROP TOPIC t")
        .await;
    store
        .as_user(
            "sue",
            "USE DATABASE stock; CREATE orders = {}; DEFINE DATABASE d; DROP DATABASE d",
        )
        .await;
    let here = "USE NAMESPACE shop DATABASE orders; ";
    for (there, not_there) in [
        ("USE NAMESPACE other", "USE NAMESPACE nowhere"),
        (
            "USE NAMESPACE shop DATABASE stock",
            "USE NAMESPACE shop DATABASE nowhere",
        ),
        (
            "USE NAMESPACE other DATABASE orders",
            "USE NAMESPACE nowhere DATABASE orders",
        ),
        ("DROP NAMESPACE other", "DROP NAMESPACE nowhere"),
        (
            "ALTER NAMESPACE other ACKNOWLEDGE LEADER",
            "ALTER NAMESPACE nowhere ACKNOWLEDGE LEADER",
        ),
        ("DROP DATABASE stock", "DROP DATABASE nowhere"),
        ("DEFINE DATABASE stock", "DEFINE DATABASE IF NOT EXISTS nowhere"),
        ("DEFINE NAMESPACE other", "DEFINE NAMESPACE IF NOT EXISTS nowhere"),
        (
            &format!("DEFINE USER u ON other.orders ROLE viewer PASSHASH '{HASH}'"),
            &format!("DEFINE USER u ON nowhere.orders ROLE viewer PASSHASH '{HASH}'"),
        ),
        ("INFO FOR NODE", "DEFINE NODE ROLES serving"),
    ] {
        assert_eq!(store.refused("ada", there).await, outside("ada"), "{there}");
        assert_eq!(store.refused("ada", not_there).await, outside("ada"), "{not_there}");
    }
    // Users outside the scope are reported as missing.
    for name in ["root", "sue", "nobody"] {
        for script in ["DROP USER ", "INFO FOR USER ", "GRANT read ON plain TO "] {
            assert_eq!(
                store.refused("ada", &format!("{here}{script}{name}")).await.to_string(),
                format!("the user {name} does not exist"),
                "{script}"
            );
        }
        let script = format!("ALTER USER {name} SET ROLE owner");
        assert_eq!(
            store.refused("ada", &script).await.to_string(),
            format!("the user {name} does not exist")
        );
    }
    // Within its scope, a user learns that an object does not exist.
    assert_eq!(
        store.refused("ada", "READ FROM nothing").await.to_string(),
        "the topic nothing does not exist"
    );
    assert_eq!(
        store.refused("sue", "USE DATABASE nothing").await.to_string(),
        "the database nothing does not exist"
    );
    assert_eq!(
        store.as_user("ada", "INFO FOR STORE").await,
        format!(
            "{{ namespaces: ['shop'], node: '{NODE}', version: '{}' }}\n",
            env!("CARGO_PKG_VERSION")
        )
    );
    assert!(
        store
            .as_user("ada", "INFO FOR NAMESPACE")
            .await
            .contains("databases: ['orders'], ")
    );
    assert!(
        store
            .as_user("sue", "INFO FOR NAMESPACE")
            .await
            .contains("databases: ['orders', 'stock'], ")
    );
    // Owners administer the users of the objects they own.
    store
        .as_user(
            "sue",
            "ALTER USER ada SET ROLE viewer; USE DATABASE orders; GRANT read ON plain TO ada",
        )
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn granted_users_see_only_their_topics() {
    let store = Store::with_root().await;
    store.define("ada", "", "none").await;
    let here = "USE NAMESPACE shop DATABASE orders; ";
    store
        .as_user("root", &format!("{here}GRANT read ON plain TO ada"))
        .await;
    store
        .as_user("ada", &format!("{here}READ FROM plain; INFO FOR TOPIC plain"))
        .await;
    for (script, refusal) in [
        (
            "READ FROM plain FOR CONSUMER 'c'",
            not_granted(
                Action::Read,
                "the group c; an owner can run GRANT read ON GROUP 'c' TO ada",
            ),
        ),
        ("CREATE plain = {}", not_granted(Action::Write, "plain")),
        ("CREATE orders = {}", not_granted(Action::Write, "orders")),
        ("CREATE nothing = {}", not_granted(Action::Write, "nothing")),
        ("READ FROM orders", not_granted(Action::Read, "orders")),
        ("READ FROM nothing", not_granted(Action::Read, "nothing")),
        ("INFO FOR TOPIC orders", not_granted(Action::Describe, "orders")),
        ("DEFINE TOPIC nothing", not_granted(Action::Create, "nothing")),
        ("DROP TOPIC plain", not_granted(Action::Delete, "plain")),
        ("DROP TOPIC nothing", not_granted(Action::Delete, "nothing")),
        ("USE DATABASE stock", not_granted(Action::Describe, "stock")),
        ("USE DATABASE nowhere", not_granted(Action::Describe, "nowhere")),
        ("USE NAMESPACE other", not_granted(Action::Describe, "other")),
        ("USE NAMESPACE nowhere", not_granted(Action::Describe, "nowhere")),
        ("DEFINE NAMESPACE other", not_granted(Action::Declare, "other")),
        ("GRANT write ON plain TO ada", not_granted(Action::Administer, "plain")),
        ("DROP USER root", not_granted(Action::Administer, "root")),
        ("DROP USER nobody", not_granted(Action::Administer, "nobody")),
        ("INFO FOR USERS", not_granted(Action::Administer, "users")),
        ("INFO FOR NODE", not_granted(Action::Describe, "the store")),
    ] {
        assert_eq!(
            store.refused("ada", &format!("{here}{script}")).await,
            refusal,
            "{script}"
        );
    }
    assert_eq!(
        store.as_user("ada", &format!("{here}INFO FOR DATABASE")).await,
        "{ name: 'orders', namespace: 'shop', topics: ['plain'] }\n"
    );
    assert!(
        store
            .as_user("ada", "INFO FOR STORE")
            .await
            .contains("namespaces: ['shop']")
    );
    store
        .as_user("root", &format!("{here}GRANT write ON plain TO ada"))
        .await;
    store.as_user("ada", &format!("{here}CREATE plain = {{}}")).await;
    store
        .as_user("root", &format!("{here}REVOKE read ON plain FROM ada"))
        .await;
    assert_eq!(
        store.refused("ada", &format!("{here}READ FROM plain")).await,
        not_granted(Action::Read, "plain")
    );
    // A grant outlives its topic.
    store
        .as_user("root", &format!("{here}DROP TOPIC plain; DEFINE TOPIC plain"))
        .await;
    store.as_user("ada", &format!("{here}CREATE plain = {{}}")).await;
    // With its last grant gone, the user has no permissions left.
    store
        .as_user("root", &format!("{here}REVOKE write ON plain FROM ada"))
        .await;
    assert_eq!(store.refused("ada", here).await, not_granted(Action::Describe, "shop"));
}

#[tokio::test(flavor = "multi_thread")]
async fn grants_and_roles_that_cannot_be_are_refused() {
    let store = Store::with_root().await;
    store.define("ada", "ON shop.orders", "editor").await;
    let here = "USE NAMESPACE shop DATABASE orders; ";
    store
        .as_user("root", &format!("{here}GRANT read ON plain TO ada"))
        .await;
    for (script, refusal) in [
        ("USE DATABASE stock; GRANT read ON orders TO ada", outside("ada")),
        ("DROP USER root", ErrorKind::LastOwner("root".to_owned())),
        (
            "ALTER USER root SET ROLE editor",
            ErrorKind::LastOwner("root".to_owned()),
        ),
    ] {
        assert_eq!(
            store.refused("root", &format!("{here}{script}")).await,
            refusal,
            "{script}"
        );
    }
    for (script, message) in [
        (
            "GRANT read ON shop.nothing.t TO ada",
            "the database nothing does not exist",
        ),
        ("GRANT read ON plain TO nobody", "the user nobody does not exist"),
        ("DROP DATABASE nothing", "the database nothing does not exist"),
        (
            &format!("DEFINE USER ada ROLE viewer PASSHASH '{HASH}'"),
            "the user ada already exists",
        ),
        (
            &format!("DEFINE USER u ON shop.nothing ROLE viewer PASSHASH '{HASH}'"),
            "the database nothing does not exist",
        ),
        (
            "DROP TOPIC orders; DROP TOPIC plain; DROP DATABASE orders",
            "the database orders still holds 1 user, which INFO FOR USERS lists; drop its contents first",
        ),
    ] {
        assert_eq!(
            store.refused("root", &format!("{here}{script}")).await.to_string(),
            message,
            "{script}"
        );
    }
    store
        .as_user(
            "root",
            &format!("DEFINE USER IF NOT EXISTS ada ROLE owner PASSHASH '{HASH}'"),
        )
        .await;
    assert!(
        store
            .as_user("root", "INFO FOR USER ada")
            .await
            .contains("role: 'editor'"),
        "as it was"
    );
    let secret = "$argon2id$v=19$m=4294967295,t=2,p=1$c29tZXNhbHQ$CTFhFdXPJO1aFaMaO6Mm5c8y7cJHAph8ArZWb2GRPPc";
    let refused = store
        .refused("root", &format!("DEFINE USER u ROLE viewer PASSHASH '{secret}'"))
        .await;
    assert!(refused.to_string().contains("invalid password hash"), "{refused}");
    assert!(!refused.to_string().contains("c29tZ"), "{refused}");
    let long = "x".repeat(5000);
    let refused = store
        .refused("root", &format!("ALTER USER ada SET PASSWORD '{long}'"))
        .await;
    assert_eq!(refused.to_string(), "a password may have at most 4096 bytes");
}

#[tokio::test(flavor = "multi_thread")]
async fn users_are_declared_together_with_their_grants() {
    let store = Store::with_root().await;
    let here = "USE NAMESPACE shop DATABASE orders; ";
    let together = format!(
        "{here}BEGIN; DEFINE USER ada ON shop.orders ROLE editor PASSHASH '{HASH}'; GRANT read ON plain TO ada;
         DEFINE USER second ROLE owner PASSHASH '{HASH}'; DROP USER root; COMMIT"
    );
    store.as_user("root", &together).await;
    let view = store.broker.catalog().view();
    assert!(view.user("root").is_none() && view.user("second").is_some());
    let ada = view.user("ada").unwrap();
    assert_eq!(ada.grants.iter().count(), 1);
    for (script, message) in [
        (
            "BEGIN; DROP USER second; COMMIT",
            "second is the last owner of the store with a password; declare another one first",
        ),
        (
            "BEGIN; INFO FOR USERS; COMMIT",
            "only USE and declarations are allowed between BEGIN and COMMIT",
        ),
    ] {
        assert_eq!(
            store.refused("second", &format!("{here}{script}")).await.to_string(),
            message,
            "{script}"
        );
    }
    store.as_user("second", "BEGIN; DROP USER ada; CANCEL").await;
    assert!(store.broker.catalog().view().user("ada").is_some());
    // Pending declarations give no permissions yet.
    let eve = format!("DEFINE USER eve ROLE viewer PASSHASH '{HASH}'");
    store.as_user("second", &eve).await;
    let error = store
        .refused("eve", "BEGIN; ALTER USER eve SET ROLE owner; COMMIT")
        .await;
    assert_eq!(error, ErrorKind::RoleForbids { role: "viewer" });
}

#[tokio::test(flavor = "multi_thread")]
async fn users_change_their_own_password_which_ends_earlier_authentications() {
    let store = Store::with_root().await;
    let authenticate = async |password: &str| store.auth.authenticate("ada", password.as_bytes(), &ORIGIN).await;
    store
        .as_user("root", "DEFINE USER ada ON shop.orders ROLE viewer PASSWORD 'first'")
        .await;
    let ada = Subject::User(authenticate("first").await.unwrap());
    store
        .run_as(ada.clone(), "READ FROM plain; ALTER USER ada SET PASSWORD 'second'")
        .await
        .unwrap();
    let ended = store.run_as(ada, "READ FROM plain").await.unwrap_err();
    assert_eq!(ended.kind, ErrorKind::NotAuthenticated);
    assert_eq!(authenticate("first").await, Err(AuthenticationError::Refused));
    let ada = Subject::User(authenticate("second").await.unwrap());
    for script in [
        "ALTER USER ada SET PASSWORD 'a\\0b'",
        "DEFINE USER eve ROLE viewer PASSWORD 'a\\0b'",
    ] {
        let refused = store.refused("root", script).await;
        assert!(
            matches!(&refused, ErrorKind::InvalidValue(why) if why.contains("NUL")),
            "{refused:?}"
        );
    }
    for script in [
        "ALTER USER ada SET ROLE owner",
        "ALTER USER root SET PASSWORD 'x'",
        "DROP USER ada",
    ] {
        let refused = store.run_as(ada.clone(), script).await.unwrap_err();
        assert_eq!(refused.kind, ErrorKind::RoleForbids { role: "viewer" }, "{script}");
    }
    store.as_user("root", "DROP USER ada").await;
    assert_eq!(
        store.run_as(ada, "READ FROM plain").await.unwrap_err().kind,
        ErrorKind::NotAuthenticated
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn users_and_grants_are_there_after_a_restart_and_without_the_last_the_store_is_open() {
    let store = Store::with_root().await;
    store.define("ada", "ON shop.orders", "viewer").await;
    store
        .as_user(
            "root",
            "USE NAMESPACE shop DATABASE orders; GRANT write ON plain TO ada",
        )
        .await;
    let before = store.as_user("root", "INFO FOR USERS").await;
    let store = store.restart().await;
    assert_eq!(store.as_user("root", "INFO FOR USERS").await, before);
    store.as_user("ada", "CREATE plain = {}").await;
    store.as_user("root", "DROP USER ada; DROP USER root OPEN STORE").await;
    store.text("READ FROM plain").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_one_concurrent_first_user_wins() {
    let store = Store::with_topic().await;
    let tries = (0..6).map(|n| {
        let script = format!("DEFINE USER u{n} ROLE owner PASSWORD 'correct horse'");
        let store = &store;
        async move {
            store
                .run_as(Subject::Anonymous, &script)
                .await
                .map_err(|error| error.kind)
        }
    });
    let outcomes = futures::future::join_all(tries).await;
    let refused = outcomes
        .iter()
        .filter(|outcome| matches!(outcome, Err(ErrorKind::NotAuthenticated)));
    assert_eq!(refused.count(), 5, "{outcomes:?}");
    assert_eq!(store.broker.catalog().view().users().count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_without_quotes_is_not_shown() {
    let store = Store::with_root().await;
    for script in [
        "ALTER USER root SET PASSWORD hunter2secret",
        "DEFINE USER ada ROLE owner PASSWORD hunter2secret",
        "DEFINE USER ada ROLE owner PASSWORD 0xhunter2secret",
        "DEFINE USER ada ROLE owner PASSWORD hunter2secret.x",
    ] {
        let error = store.run_as(store.subject("root"), script).await.unwrap_err();
        assert!(!error.to_string().contains("hunter2secret"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_named_with_its_database_needs_the_permissions_in_that_database() {
    let store = Store::with_root().await;
    store.define("ada", "ON shop.orders", "editor").await;
    for topic in ["shop.stock.orders", "other.orders.orders", "nowhere.orders.orders"] {
        for script in [
            format!("READ FROM {topic}"),
            format!("CREATE {topic} = {{}}"),
            format!("DEFINE TOPIC {topic}"),
            format!("DROP TOPIC {topic}"),
            format!("INFO FOR TOPIC {topic}"),
        ] {
            assert_eq!(store.refused("ada", &script).await, outside("ada"), "{script}");
        }
    }
    store.as_user("ada", "CREATE shop.orders.plain = { a: 1 }").await;

    store.define("`bob-2`", "", "none").await;
    store
        .as_user("root", "GRANT read ON shop.stock.orders TO `bob-2`")
        .await;
    store.as_user("bob-2", "READ FROM shop.stock.orders").await;
    let refused = store.refused("bob-2", "READ FROM shop.orders.plain").await;
    assert!(matches!(refused, ErrorKind::NotGranted { .. }), "{refused:?}");
}
