//! INFO FOR SETUP, PLAN and APPLY.

mod random;

use super::*;
use crate::{ErrorKind, SourceWordKind, Value, source_words};
use cluster::catalog::{CleanupChange, TopicChange};

const ORDERS: &str = "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders;";

impl Store {
    /// The value of a script's last statement. Each parameter has its own name as its value.
    async fn value_as(&self, subject: Subject, script: &str) -> Result<Value, Error> {
        let words = source_words(script).into_iter();
        let literals = words.filter(|word| word.kind == SourceWordKind::Literal);
        let names = literals.filter_map(|word| word.text(script).strip_prefix('$'));
        let parameters = names.map(|name| (name.to_owned(), name.into())).collect();
        let result = self.engine.execute(by(subject), script.to_owned().into(), parameters);
        Ok(match result.await.map_err(|failure| *failure.error)?.pop() {
            Some(Outcome::Value(value)) => value,
            _ => Value::None,
        })
    }

    async fn export_as(&self, subject: Subject) -> String {
        let setup = self.value_as(subject, "INFO FOR SETUP").await.unwrap();
        setup.as_str().unwrap().to_owned()
    }

    async fn export(&self) -> String {
        self.export_as(Subject::LocalShell).await
    }

    /// Plans and applies a setup. Returns the statements of the plan, with a `!` before those that delete data.
    async fn apply_as(&self, subject: Subject, clauses: &str, setup: &str) -> Result<Vec<String>, Error> {
        let before = self.broker.catalog().view();
        let plan = self
            .value_as(subject.clone(), &format!("PLAN {clauses}; {setup}"))
            .await;
        assert_eq!(self.broker.catalog().view(), before, "PLAN has changed the store");
        let plan = plan?;
        let script = format!("APPLY {} {clauses}; {setup}", plan.field("id"));
        assert_eq!(self.value_as(subject, &script).await.unwrap(), plan);
        let line = |change: &Value| {
            let mark = if *change.field("deletes") == Value::Bool(true) {
                "!"
            } else {
                ""
            };
            format!("{mark}{}", change.field("statement").as_str().unwrap())
        };
        Ok(plan.field("changes").items().iter().map(line).collect())
    }

    async fn apply(&self, clauses: &str, setup: &str) -> Vec<String> {
        let setup = format!("{ORDERS} {setup}");
        let applied = self.apply_as(Subject::LocalShell, clauses, &setup).await;
        applied.unwrap_or_else(|error| panic!("{setup}: {error}"))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_clause_that_differs_changes_a_topic_and_one_that_deletes_says_so() {
    let store = Store::with_topic().await;
    store.raise_version().await;
    store
        .text("ALTER STORE DEFAULT RETAIN 1h; DEFINE TOPIC t MAX BYTES 9")
        .await;
    for (clauses, change) in [
        ("", None),
        ("PARTITIONS 1 BY NONE RETAIN 60m COMPACT NONE", None),
        ("PARTITIONS 2 RETAIN 2h MAX BYTES 9", Some("PARTITIONS 2 RETAIN 2h")),
        ("RETAIN 1h", Some("!RETAIN 1h")),
        ("RETAIN BYTES 5", Some("!RETAIN BYTES 5")),
        ("RETAIN BYTES NONE", Some("RETAIN BYTES NONE")),
        ("COMPACT", Some("!COMPACT RETAIN 1h")),
        ("COMPACT RETAIN NONE MAX LAG 1h", Some("RETAIN NONE MAX LAG 1h")),
        ("COMPACT MIN LAG 2h MAX LAG 3h", Some("MIN LAG 2h MAX LAG 3h")),
        ("COMPACT MIN LAG NONE", Some("!MIN LAG NONE")),
        ("COMPACT TOMBSTONES 1h", Some("!TOMBSTONES 1h")),
        ("COMPACT NONE COMPRESSION lz4", Some("COMPACT NONE COMPRESSION lz4")),
    ] {
        let setup = format!("DEFINE TOPIC IF NOT EXISTS t {clauses}");
        let expected = change.map(|change| match change.strip_prefix('!') {
            Some(change) => format!("!ALTER TOPIC shop.orders.t {change}"),
            None => format!("ALTER TOPIC shop.orders.t {change}"),
        });
        assert_eq!(store.apply("", &setup).await, Vec::from_iter(expected));
        assert_eq!(store.apply("", &setup).await, [""; 0]);
    }
    assert_eq!(store.topic("t").max_bytes, Some(9));
    store
        .apply("", "DEFINE TOPIC kept RETAIN NONE; DEFINE TOPIC usual")
        .await;
    let retentions = ["kept", "usual"].map(|name| store.topic(name).retain_ms);
    assert_eq!(retentions, [None, Some(3_600_000)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn values_that_only_kafka_clients_can_set_survive_an_export() {
    let store = Store::with_topic().await;
    let changes = vec![
        TopicChange::RetainMs(Some(0)),
        TopicChange::RetainBytes(Some(0)),
        TopicChange::MaxBytes(Some(0)),
        TopicChange::MaxAheadMs(Some(i64::MAX as u64)),
        TopicChange::Cleanup(CleanupChange::Policy(cluster::catalog::CleanupPolicy::CompactDelete)),
        TopicChange::Cleanup(CleanupChange::MaxLagMs(Some(i64::MAX as u64))),
        TopicChange::KafkaConfig("compression.type".into(), Some("producer".into())),
    ];
    let topic = store.topic("plain").id;
    let altered = store
        .broker
        .catalog()
        .propose(CatalogCommand::AlterTopic { topic, changes });
    altered.await.unwrap();
    let applied = store.apply_as(Subject::Anonymous, "PRUNE", &store.export().await).await;
    assert_eq!(applied.unwrap(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_impossible_change_is_refused_at_its_statement_before_anything_happens() {
    let store = Store::with_root().await;
    let queue = "DEFINE GROUP 'q' ON TOPIC plain ACK DEADLINE 1s";
    store.apply("", &format!("{queue} DELIVERIES 3")).await;
    for (statement, why) in [
        ("DEFINE TOPIC orders PARTITIONS 2", "can only grow"),
        ("DEFINE TOPIC orders PARTITIONS 3 BY NONE", "has BY 'customer'"),
        ("DEFINE TOPIC first RETAIN 1h", "defined this already"),
        (&*format!("{queue} DELIVERIES NONE"), "can't return to NONE"),
        ("DEFINE GROUP 'q' ON TOPIC first ACK DEADLINE 1s", "store version is 4"),
        (
            "DEFINE GROUP 'r' ON TOPIC plain ACK DEADLINE NONE IN FLIGHT NONE",
            "all settings",
        ),
        ("DEFINE USER root ON shop.orders ROLE owner", "another scope"),
        ("DEFINE USER root ROLE viewer", "last owner"),
        ("DEFINE USER ada ROLE viewer", "needs a PASSWORD"),
        ("GRANT read ON plain TO root", "define root above"),
        ("DROP TOPIC plain", "describes what should exist"),
        ("COMMIT", "describes what should exist"),
        ("PLAN", "describes what should exist"),
    ] {
        let setup = format!("{ORDERS} DEFINE TOPIC first; {statement}; DEFINE TOPIC last");
        let error = store.apply_as(Subject::LocalShell, "", &setup).await.unwrap_err();
        assert!(error.to_string().contains(why), "{statement}: {error}");
        let span = error.span.unwrap();
        assert_eq!(&format!("PLAN ; {setup}")[span.start..span.end], statement);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_is_not_applied_once_it_would_do_something_else() {
    let store = Store::with_topic().await;
    let plan = format!("PLAN PRUNE; {ORDERS} DEFINE TOPIC orders; DEFINE TOPIC new");
    let id = store.value_as(Subject::Anonymous, &plan).await.unwrap();
    store.text("CREATE plain = {}").await;
    let before = store.export().await;
    let apply = plan.replace("PLAN", &format!("APPLY {}", id.field("id")));
    assert_eq!(store.run(&apply).await.unwrap_err().kind, ErrorKind::PlanOutdated);
    assert_eq!(store.export().await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_finds_its_new_topic_although_another_topic_takes_the_expected_id() {
    let store = Store::with_topic().await;
    store.raise_version().await;
    let script = "DEFINE TOPIC jobs; DEFINE GROUP 'q' ON TOPIC jobs ACK DEADLINE 1s";
    let caller = by(Subject::Anonymous);
    let mut run = crate::exec::ScriptRun::new(&store.engine, &caller, Default::default());
    let block = format!("USE shop.orders; BEGIN; {script}; COMMIT");
    for located in crate::parse(&block, &Parameters::new()).unwrap() {
        if located.statement == crate::ast::Statement::Commit {
            store.text("DEFINE TOPIC other").await;
        }
        run.run(located.statement).await.unwrap();
    }
    let view = store.broker.catalog().view();
    assert_eq!(
        Vec::from_iter(view.queues().map(|queue| queue.topic)),
        [store.topic("jobs").id]
    );
    let refusal = store.refusal(
        "BEGIN; DEFINE TOPIC u; DEFINE GROUP 'q' ON TOPIC u ACK DEADLINE 1s; \
        DROP GROUP 'q' ON TOPIC u; COMMIT",
    );
    assert!(refusal.await.contains("before COMMIT"));
    // The new partitions of an existing topic have no offsets yet.
    let grown = "DEFINE TOPIC plain PARTITIONS 4; DEFINE GROUP 'q' ON TOPIC plain ACK DEADLINE 1s";
    assert_eq!(store.apply("", grown).await.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_gets_exactly_the_grants_of_the_setup_and_keeps_its_sessions() {
    let store = Store::with_root().await;
    let ada = "DEFINE USER ada ON shop.orders ROLE none";
    let grants = "GRANT all, read ON plain TO ada; GRANT read ON GROUP 'g' TO ada";
    store.apply("", &format!("{ada} PASSWORD $first; {grants}")).await;
    let session = store.subject("ada");
    let changed = format!("{ada} PASSWORD $second; GRANT read ON plain TO ada; GRANT write ON PREFIX 'a' TO ada");
    assert_eq!(
        store.apply("", &changed).await,
        [
            "ALTER USER ada SET PASSWORD '********' RETAIN CURRENT PASSWORD",
            "REVOKE all ON shop.orders.plain FROM ada",
            "REVOKE read ON GROUP 'g' FROM ada",
            "GRANT read ON shop.orders.plain TO ada",
            "GRANT write ON PREFIX 'a' IN shop.orders TO ada",
        ]
    );
    store.run_as(session, "READ FROM plain").await.unwrap();
    let before = store.broker.catalog().view();
    for setup in [changed.clone(), changed.replace("PASSWORD $second", "")] {
        assert_eq!(store.apply("", &setup).await, [""; 0]);
    }
    let third = format!("{ORDERS} {ada} PASSWORD $third");
    let error = store.apply_as(Subject::LocalShell, "", &third).await.unwrap_err();
    assert!(error.to_string().contains("DISCARD OLD PASSWORD"), "{error}");
    // Comparing a password is no authentication, so the catalog has counted no wrong one.
    assert_eq!(store.broker.catalog().view(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_password_of_a_planned_user_never_authenticates_the_user_that_gets_its_id() {
    let store = Store::with_root().await;
    let twice = "DEFINE USER ada ROLE none PASSWORD $planned;".repeat(2);
    store.apply_as(Subject::LocalShell, "", &twice).await.unwrap_err();
    store.define("bob", "", "owner").await;
    assert!(store.auth.authenticate("bob", b"planned", &ORIGIN).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_team_exports_applies_and_prunes_only_its_own_database() {
    let store = Store::with_root().await;
    for (name, on) in [
        ("admin", "shop.orders"),
        ("old", "shop.orders"),
        ("wide", "NAMESPACE shop"),
    ] {
        store.define(name, &format!("ON {on}"), "owner").await;
    }
    let records = "USE shop.orders; ALTER QUOTA FOR DATABASE shop.orders WRITE 1000000000; DEFINE TOPIC empty; \
        CREATE plain = {}; TRIM TOPIC plain TO LATEST; DEFINE GROUP 'q' ON TOPIC orders ACK DEADLINE 1s";
    store.as_user("root", records).await;
    let admin = || store.subject("admin");
    let own = store.export_as(admin()).await;
    for hidden in ["stock", "other", "root", "wide", "QUOTA", "DEFAULT", "argon"] {
        assert!(!own.contains(hidden), "{hidden}: {own}");
    }
    let setup = format!("{ORDERS} DEFINE TOPIC orders");
    assert_eq!(store.apply_as(admin(), "", &setup).await.unwrap(), [""; 0]);
    assert_eq!(
        store.apply_as(admin(), "PRUNE", &setup).await.unwrap(),
        [
            "DROP TOPIC shop.orders.empty",
            "!DROP GROUP 'q' ON TOPIC shop.orders.orders",
            "DROP USER old"
        ]
    );
    let named = "PRUNE DROP 'shop.orders.plain', 'shop.stock.orders'";
    let dropped = store.apply_as(admin(), named, &setup).await.unwrap();
    assert_eq!(dropped, ["!DROP TOPIC shop.orders.plain"]);
    // Neither the error nor its absence may tell whether a guess about a hidden object is right.
    for guess in [
        "USE NAMESPACE shop; DEFINE DATABASE stock",
        "DEFINE TOPIC shop.stock.orders",
        "DEFINE USER IF NOT EXISTS root ROLE owner PASSWORD $password",
        "DEFINE USER IF NOT EXISTS root ON shop.orders ROLE owner PASSWORD $password",
        "ALTER QUOTA FOR DATABASE shop.orders WRITE 1000000000",
    ] {
        assert!(store.apply_as(admin(), "", guess).await.is_err(), "{guess}");
    }
    assert_eq!(
        store.apply("PRUNE", "DEFINE TOPIC orders").await,
        ["ALTER QUOTA FOR DATABASE shop.orders WRITE NONE", "DROP USER admin"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn pruning_keeps_the_topics_that_a_defined_queue_needs() {
    let store = Store::with_topic().await;
    let queue = "DEFINE GROUP 'q' ON TOPIC orders ACK DEADLINE 1s DEAD LETTER TO plain";
    assert_eq!(store.apply("PRUNE", queue).await.len(), 1);
    let error = store.run("PLAN PRUNE; DEFINE TOPIC shop.orders.t").await.unwrap_err();
    assert!(error.to_string().contains("no DEFINE DATABASE"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_applies_although_what_it_refers_to_was_dropped() {
    let store = Store::with_root().await;
    store.define("ada", "", "viewer").await;
    let script = "USE shop.stock; DEFINE TOPIC failed; DEFINE GROUP 'q' ON TOPIC orders ACK DEADLINE 1s \
        DEAD LETTER TO failed; DROP TOPIC failed; DEFINE DATABASE gone; GRANT read ON shop.gone.t TO ada; \
        ALTER QUOTA FOR DATABASE shop.gone WRITE 1000; DROP DATABASE gone";
    store.as_user("root", script).await;
    let setup = store.export().await;
    assert!(!setup.contains("gone") && !setup.contains("failed"), "{setup}");
    let changes = store.apply_as(Subject::LocalShell, "PRUNE", &setup).await.unwrap();
    assert!(changes.iter().all(|change| change.contains("PASSWORD")), "{changes:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn drop_if_exists_drops_each_kind_of_object_once_and_hides_no_other_error() {
    let store = Store::with_root().await;
    store.define("ada", "", "viewer").await;
    let objects = "USE shop.stock; DEFINE GROUP 'q' ON TOPIC orders ACK DEADLINE 1s; DEFINE NAMESPACE n; \
        RESET NEW GROUP 'g' ON orders TO LATEST; \
        DEFINE REPLICA first AT 'a:1' NODE '00000000000000000000000000000007'; DEFINE REPLICA second AT 'b:1'";
    store.as_user("root", objects).await;
    let forbidden = store.run_as(store.subject("ada"), "DROP TOPIC IF EXISTS shop.stock.missing");
    assert_eq!(forbidden.await.unwrap_err().code(), crate::Code::Forbidden);
    let not_empty = store.run_as(store.subject("root"), "DROP NAMESPACE IF EXISTS shop");
    assert_eq!(not_empty.await.unwrap_err().code(), crate::Code::Conflict);
    for (kind, name) in [
        ("GROUP", "'q' ON TOPIC shop.stock.orders"),
        ("GROUP", "'g'"),
        ("TOPIC", "shop.stock.orders"),
        ("DATABASE", "stock"),
        ("NAMESPACE", "n"),
        ("USER", "ada"),
        ("REPLICA", "second"),
    ] {
        let drop = format!("DROP {kind} IF EXISTS {name}");
        store
            .as_user("root", &format!("USE NAMESPACE shop; {drop}; {drop}"))
            .await;
        let plain = format!("USE NAMESPACE shop; DROP {kind} {name}");
        let error = store.run_as(store.subject("root"), &plain).await.unwrap_err();
        assert!(error.to_string().contains("does not exist"), "{plain}: {error}");
    }
    let block = "BEGIN; DROP TOPIC IF EXISTS shop.stock.orders; DROP TOPIC IF EXISTS shop.orders.plain; COMMIT";
    store.as_user("root", block).await;
    assert!(!store.export().await.contains("plain"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_alter_to_the_present_value_succeeds() {
    let store = Store::with_topic().await;
    store
        .text("ALTER TOPIC orders PARTITIONS 3; ALTER TOPIC orders PARTITIONS 3 RETAIN 1s")
        .await;
    let topic = store.topic("orders");
    assert_eq!((topic.partitions.len(), topic.retain_ms), (3, Some(1000)));
}
