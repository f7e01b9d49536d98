//! Exports and applies random setups. Ordinary scripts create the stores, so that the test does not rest on APPLY.

use super::*;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeSet;

const DATABASES: [(&str, &str); 3] = [("a", "x"), ("a", "`user`"), ("`b-1`", "x")];
const TOPICS: [&str; 4] = ["t", "`from`", "`2026-events`", "`group`"];
const QUEUES: [&str; 2] = ["'q'", r"'x\' ON TOPIC t;\n\u001b--'"];
const USERS: [&str; 3] = ["`app-1`", "`app.1`", "`ada@example.com`"];

/// The random numbers from which a script is made.
struct Choices(std::vec::IntoIter<u8>);

impl Choices {
    fn pick<T: Copy>(&mut self, options: &[T]) -> T {
        options[usize::from(self.0.next().expect("enough choices")) % options.len()]
    }

    fn is_present(&mut self) -> bool {
        self.pick(&[false, true, true])
    }

    /// Picks one of each list of alternatives.
    fn clauses(&mut self, lists: &[&[&str]]) -> String {
        Vec::from_iter(lists.iter().map(|options| self.pick(options))).join(" ")
    }
}

fn topic_clauses(free: &mut Choices) -> String {
    let compaction = free.clauses(&[
        &["COMPACT"],
        &["", "MIN LAG 0s", "MIN LAG 1h MAX LAG 2h", "MIN LAG 3h MAX LAG 1d"],
        &["", "TOMBSTONES 1m", "DIRTY RATIO 1", "DIRTY RATIO 0.00001"],
        &["", "SEGMENT 1d", "SEGMENT BYTES 2MiB"],
    ]);
    free.clauses(&[
        &["", "RETAIN NONE", "RETAIN 7d", "RETAIN 1500ms"],
        &["", "RETAIN BYTES 1GB", "MAX BYTES 1000"],
        &["", "", &compaction],
        &["", "APPEND TIME", "MAX AHEAD 1m MAX BEHIND 0s", "MIN REPLICAS 2"],
        &[
            "",
            "COMPRESSION lz4",
            "COMPRESSION zstd ZSTD LEVEL -5",
            "COMPRESSION gzip",
        ],
    ])
}

/// A script that fills a new store. `fixed` decides what can't change later, and `free` the rest.
fn script(fixed: Vec<u8>, free: Vec<u8>, added_partitions: u32) -> String {
    let mut fixed = Choices(fixed.into_iter());
    let mut free = Choices(free.into_iter());
    let retention = ["NONE", "7d"];
    let mut script = vec![
        "DEFINE USER root ROLE owner PASSWORD $PASSWORD_ROOT".to_owned(),
        format!("ALTER STORE DEFAULT RETAIN {}", free.pick(&retention)),
        format!(
            "ALTER QUOTA FOR DEFAULT USER CLIENT 'a b' {}",
            free.pick(&["READ 1GB", "WRITE 2GB"])
        ),
    ];
    for (namespace, database) in DATABASES {
        let settings = free.clauses(&[
            &["", "REPLICATION NONE", "REPLICATION FACTOR 3"],
            &["", "ACKNOWLEDGE LEADER"],
        ]);
        script.push(format!(
            "DEFINE NAMESPACE IF NOT EXISTS {namespace} {settings}; ALTER NAMESPACE {namespace} DEFAULT RETAIN {}; \
             USE NAMESPACE {namespace}; DEFINE DATABASE {database}; USE DATABASE {database}; DEFINE TOPIC letters",
            free.pick(&retention)
        ));
        for topic in TOPICS {
            let partitions = fixed.pick(&[1, 2]) + added_partitions;
            let by = fixed.pick(&["", "BY id", "BY 'none'", "BY 'two words'"]);
            let limits = QUEUES.map(|_| fixed.clauses(&[&["", "DELIVERIES 3"], &["", "DEAD LETTER TO letters"]]));
            if !free.is_present() {
                continue;
            }
            script.push(format!(
                "DEFINE TOPIC {topic} PARTITIONS {partitions} {by} {}",
                topic_clauses(&mut free)
            ));
            for (queue, limits) in QUEUES.iter().zip(limits) {
                let clauses = free.clauses(&[&["ACK DEADLINE 1s", "ACK DEADLINE 1m"], &["", "IN FLIGHT 9"]]);
                let definition = format!("DEFINE GROUP {queue} ON TOPIC {topic} {clauses} {limits}");
                script.extend((!free.is_present()).then_some(definition));
            }
        }
        let limit = free.pick(&["READ NONE", "STORAGE 1GB", "WRITE 1GB READ 2GB"]);
        script.push(format!("ALTER QUOTA FOR DATABASE {namespace}.{database} {limit}"));
    }
    for user in USERS {
        let (namespace, database) = fixed.pick(&DATABASES);
        if !free.is_present() {
            continue;
        }
        let subject = format!("SUBJECT 'CN={user}'");
        let both = format!("PASSWORD $both {subject}");
        let clauses = free.clauses(&[
            &["none", "viewer", "owner"],
            &[&subject, &subject, "PASSWORD $one", &both],
        ]);
        script.push(format!(
            "USE {namespace}.{database}; DEFINE USER {user} ON {namespace}.{database} ROLE {clauses}"
        ));
        script.push(format!(
            "ALTER QUOTA FOR USER {user} READ {}",
            free.pick(&["NONE", "1GB"])
        ));
        for on in [
            "t",
            "`group`",
            "PREFIX ''",
            "PREFIX '' IN STORE",
            "GROUP 'a\\'b'",
            "GROUP PREFIX ''",
        ] {
            let operations = free.pick(&["all", "read", "all, read", "delete, describe"]);
            script.extend(
                free.is_present()
                    .then(|| format!("GRANT {operations} ON {on} TO {user}")),
            );
        }
        script.extend(free.is_present().then(|| format!("GRANT create ON STORE TO {user}")));
    }
    script.join(";\n")
}

async fn store_of(script: &str) -> Store {
    let store = Store::new().await;
    store.raise_version().await;
    let done = store.value_as(Subject::LocalShell, script).await;
    done.unwrap_or_else(|error| panic!("{script}: {error}"));
    store
}

/// `is_compatible` says that the second script differs from the first in nothing that can't change.
async fn check(first: &str, second: &str, is_compatible: bool) {
    let store = store_of(first).await;
    let export = store.export().await;
    let before = store.broker.catalog().view();
    // Without values for its parameters, as a check in CI may run.
    let plan = store
        .run_as(Subject::LocalShell, &format!("PLAN PRUNE; {export}"))
        .await;
    assert!(plan.unwrap()[0].to_string().starts_with("{ changes: [],"), "{export}");

    let copy = store_of("").await;
    copy.apply_as(Subject::Anonymous, "", &export).await.unwrap();
    assert_eq!(copy.export().await, export);
    let copied = copy.broker.catalog().view();
    assert_eq!(
        copy.apply_as(Subject::LocalShell, "PRUNE", &export).await.unwrap(),
        [""; 0]
    );
    assert_eq!(copy.broker.catalog().view(), copied);
    assert_eq!(behaviour(&copied), behaviour(&before));

    let other = store_of(second).await;
    let wanted = other.export().await;
    match store.apply_as(store.subject("root"), "PRUNE", &wanted).await {
        Ok(_) => assert_eq!(store.export().await, wanted),
        Err(error) => {
            assert!(!is_compatible, "{error}: {wanted}");
            assert_eq!(store.broker.catalog().view(), before);
        }
    }
    for store in [store, copy, other] {
        store.stop().await;
    }
}

/// The settings of all topics, read from the catalog. An export that omitted one would still equal itself.
fn behaviour(state: &cluster::catalog::CatalogState) -> BTreeSet<String> {
    let describe = |topic: &Arc<Topic>| {
        let mut row = Topic {
            id: Default::default(),
            uuid: Default::default(),
            namespace: Default::default(),
            database: Default::default(),
            created_ms: 0,
            ..Topic::clone(topic)
        };
        row.partitions.fill(Default::default());
        row.kafka_configs.remove("retention.ms");
        format!("{row:?}")
    };
    state.topics().map(describe).collect()
}

fn choices() -> impl Strategy<Value = Vec<u8>> {
    vec(any::<u8>(), 400)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: std::env::var("PROPTEST_CASES").map_or(6, |cases| cases.parse().unwrap()),
        max_shrink_iters: 0,
        ..ProptestConfig::default()
    })]

    #[test]
    fn an_export_reproduces_its_store_and_pruning_turns_one_setup_into_another(
        fixed in choices(),
        other_fixed in proptest::option::weighted(0.25, choices()),
        [first, second] in [choices(), choices()],
        added_partitions in 0..2u32,
    ) {
        let is_compatible = other_fixed.is_none();
        let second = script(other_fixed.unwrap_or_else(|| fixed.clone()), second, added_partitions);
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(check(&script(fixed, first, 0), &second, is_compatible));
    }
}
