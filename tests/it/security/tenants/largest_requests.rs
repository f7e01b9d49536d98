//! A tenant with much stored state sends every request, statement and command at its largest. They are generated from
//! the tables that the node serves them by, so a new one is included, or fails the test.
//!
//! Lists have `TESSARIDB_TEST_REPEATS` entries, by default 2,000. With 1000000, each is as long as its port admits.

use super::*;
use kafka::{Filling, TABLE, largest_frames};
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use std::assert_matches;

/// The name of the tenant's user, and of its largest topic, group and reader.
const BIG: &str = "big";
const PARTITIONS: i32 = 2000;
/// The memory limit from docs/reference/limits.md: the budgets for requests and responses, plus one more request and
/// one more response. The rest of the node and its stored state must fit into this limit, too.
const MAX_MIB: u64 = 1024;

fn repeats() -> usize {
    std::env::var("TESSARIDB_TEST_REPEATS").map_or(2000, |count| count.parse().expect("a number"))
}

struct Tenants {
    store: SharedStore,
    other: Wire,
}

impl Tenants {
    fn start() -> Self {
        let store = SharedStore::start(&["--kafka-plain-names", "--kafka-auto-create"]);
        let mut wire = store.user(BIG, "ON legacy.db ROLE owner");
        let other = store.user("other", "ON shop.db ROLE editor");
        store.user("clerk", "ON legacy.db ROLE none");
        let declarations: String = (0..500)
            .map(|n| format!("DEFINE TOPIC t{n}; GRANT read ON GROUP '{n:1000}' TO clerk;"))
            .collect();
        let record = format!(
            "PRODUCE INTO big {{ value: '{}', partition: 0 }};",
            "x".repeat(1_000_000)
        );
        let nested = format!("CREATE big = {{ a: [{}] }};", ["{ a: 1 }"; 20_000].join(","));
        for script in [
            format!("BEGIN; DEFINE TOPIC big PARTITIONS {PARTITIONS}; {declarations} COMMIT"),
            record.repeat(15),
            nested.repeat(2),
        ] {
            store.node.script_as(BIG, PASSWORD, &script);
        }
        let offset = OffsetCommitRequestPartition::default().with_committed_metadata(Some(text(&"m".repeat(4096))));
        let offsets = (0..PARTITIONS).map(|index| offset.clone().with_partition_index(index));
        let offsets = OffsetCommitRequestTopic::default()
            .with_name(topic(BIG))
            .with_partitions(offsets.collect());
        let response: OffsetCommitResponse = wire.call(
            ApiKey::OffsetCommit,
            8,
            &OffsetCommitRequest::default()
                .with_group_id(group(BIG))
                .with_topics(vec![offsets]),
        );
        assert_eq!(response.topics[0].partitions[0].error_code, 0);
        join_with_much_metadata(&mut wire, BIG, BIG);
        for number in 0..200 {
            assert_eq!(offset_commit(&mut wire, &format!("{number:1000}"), BIG), 0);
        }
        Self { store, other }
    }

    /// Checks that the other tenant is served during `attack` and after it, and that memory stays within its limits.
    fn endure(&mut self, what: &str, attack: impl FnOnce(&SharedStore) + Send) {
        let start = std::time::Instant::now();
        std::thread::scope(|threads| {
            threads.spawn(|| attack(&self.store));
            assert_served(&mut self.other, "t");
        });
        assert_eq!(produce(&mut self.other, "t"), 0);
        println!(
            "{what}: {} ms, {} MiB",
            start.elapsed().as_millis(),
            self.store.node.peak_memory_kib() >> 10
        );
        self.store.assert_peak_below(MAX_MIB, what);
    }
}

/// The values with which a request gets past its first checks.
fn filling(key: ApiKey, text: &str, code: u8) -> Filling<'_> {
    let (number, exception) = match key {
        ApiKey::Produce => (-1, Some((0, None))),
        ApiKey::OffsetCommit => (-1, Some((1, Some("")))),
        ApiKey::JoinGroup => (6000, Some((1, Some("")))),
        _ => (0, None),
    };
    Filling {
        text,
        exception,
        code,
        number,
        repeats: repeats(),
    }
}

#[test]
#[ignore = "slow"]
fn no_kafka_request_exhausts_the_node() {
    let mut tenants = Tenants::start();
    let longest = "x".repeat(i16::MAX as usize);
    let mut apis = Vec::from_iter(TABLE);
    // The others need the stored state.
    apis.sort_by_key(|api| {
        (
            api.key == ApiKey::DeleteTopics,
            format!("{:?}", api.key).contains("Delete"),
        )
    });
    for api in apis {
        // Later versions name topics by id.
        let version = match api.key {
            ApiKey::OffsetCommit | ApiKey::OffsetFetch => 9,
            _ => api.max.min(12),
        };
        for (text, code) in [(BIG, 1), (BIG, 2), (&longest, 2)] {
            for (list, frame) in largest_frames(api, version, filling(api.key, text, code)).enumerate() {
                tenants.endure(&format!("{:?}, list {list}, {text:.3}, {code}", api.key), |store| {
                    let mut wire = store.wire(BIG);
                    wire.frame(&frame);
                    wire.next_frame();
                });
            }
        }
    }
}

/// The statements of a form: one for each keyword among alternatives, and one for each optional clause.
fn statements(form: &str) -> Vec<String> {
    if let Some((required, optional)) = form.strip_suffix(']').and_then(|form| form.split_once('[')) {
        return optional
            .split(" | ")
            .chain([""])
            .flat_map(|clause| statements(&format!("{required}{clause}")))
            .collect();
    }
    if let Some(choice) = form.split(' ').find(|word| word.contains('|')) {
        return choice
            .split('|')
            .flat_map(|word| statements(&form.replacen(choice, word, 1)))
            .collect();
    }
    let names = [
        ("<namespace>", "legacy"),
        ("<database>", "db"),
        ("<topic>", BIG),
        ("<group>", "'big'"),
        ("<user>", "clerk"),
        ("<member>", "m0"),
        ("WAIT 10s", "WAIT 1ms"),
    ];
    vec![
        names
            .iter()
            .fold(form.to_owned(), |statement, (from, to)| statement.replace(from, to)),
    ]
}

#[test]
#[ignore = "slow"]
fn no_statement_exhausts_the_node() {
    let mut tenants = Tenants::start();
    let longest = "x".repeat(ql::MAX_SCRIPT / 4);
    for statement in shell::statement_forms("").flat_map(statements) {
        let parts = statement.split('\'').enumerate();
        let long: Vec<&str> = parts.map(|(at, part)| if at == 1 { &longest } else { part }).collect();
        // Repeat only queries often, because only their responses add up. Every other statement costs a sync or a
        // password hash.
        let is_query = ["INFO", "READ", "RESET"].iter().any(|verb| statement.starts_with(verb));
        let count = if is_query { repeats().min(5000) / 1000 } else { 2 };
        let rows = statement
            .split_once("VALUES")
            .map(|(_, row)| statement.clone() + &format!(",{row}").repeat(repeats().min(50_000)));
        for script in [long.join("'"), format!("{statement};").repeat(count)]
            .into_iter()
            .chain(rows)
        {
            tenants.endure(&statement, |store| assert_ne!(store.try_as(BIG, &script).0, 500));
        }
    }
}

/// The arguments of a Redis command: those that come once, and then each that can be repeated.
fn arguments(command: &str) -> (&'static str, &'static [&'static str]) {
    match command {
        "auth" => ("user password", &[]),
        "client" => ("setname name", &[]),
        "command" => ("info", &["xread"]),
        "discard" | "exec" | "multi" | "reset" => ("", &[]),
        "echo" | "ping" | "select" | "type" | "xlen" => ("big", &[]),
        "evalsha" => ("sha 1 big", &["token"]),
        "exists" | "quit" => ("", &["big"]),
        "hello" => ("2", &["setname"]),
        "info" => ("", &["all"]),
        "script" => ("exists", &["sha"]),
        "set" => ("big token", &["nx"]),
        "xack" => ("big/0 big", &["1-0"]),
        "xadd" => ("big/0 *", &["field", "value"]),
        "xautoclaim" => ("big/0 big worker 0 0 count 10000", &[]),
        "xclaim" => ("big/0 big worker 0", &["2-0"]),
        "xgroup" => ("createconsumer big/0 big worker", &[]),
        "xinfo" => ("stream big/0", &[]),
        "xpending" => ("big/0 big - + 10000", &[]),
        "xrange" => ("big/0 - +", &[]),
        "xread" => ("streams", &["big/0", "0"]),
        "xreadgroup" => ("group big worker streams", &["big/0", ">"]),
        "xrevrange" => ("big/0 + -", &[]),
        "xtrim" => ("big/0 maxlen 100", &[]),
        other => panic!("add the arguments of {other}"),
    }
}

#[test]
#[ignore = "slow"]
fn no_redis_command_exhausts_the_node() {
    let mut tenants = Tenants::start();
    let longest = "x".repeat((repeats() * 4000).min(99 << 20));
    let connect = |store: &SharedStore| {
        let mut wire = crate::resp::wire::Wire::connect(store.node.resp);
        assert_eq!(wire.ask(&["AUTH", BIG, PASSWORD]), "+OK");
        wire
    };
    let mut wire = connect(&tenants.store);
    assert_eq!(wire.ask(&["XGROUP", "CREATE", "big/0", BIG, "0"]), "+OK");
    // The commands that claim or list pending entries need some.
    wire.ask(&[
        "XREADGROUP",
        "GROUP",
        BIG,
        "first",
        "COUNT",
        "8",
        "STREAMS",
        "big/0",
        ">",
    ]);
    for name in wire.ask(&["COMMAND", "LIST"]).trim_matches(['[', ']']).split(' ') {
        let (once, repeated) = arguments(name);
        let command = |count| -> Vec<&str> {
            let repeated = repeated
                .iter()
                .flat_map(|argument| std::iter::repeat_n(*argument, count));
            [name]
                .into_iter()
                .chain(once.split_whitespace())
                .chain(repeated)
                .collect()
        };
        let with_longest = |at: usize| {
            let mut command = command(1);
            command[at] = &longest;
            command
        };
        for command in [500, 1000, repeats().min(32_000)]
            .map(command)
            .into_iter()
            .chain((1..command(1).len()).map(with_longest))
        {
            tenants.endure(name, |store| {
                let mut wire = connect(store);
                wire.send(&command).expect("the node takes it");
                wire.line();
            });
        }
    }
}

#[test]
#[ignore = "slow"]
fn large_responses_to_many_connections_stay_within_the_limits() {
    let mut tenants = Tenants::start();
    let request = OffsetFetchRequest::default()
        .with_group_id(group(BIG))
        .with_topics(None);
    tenants.endure("OffsetFetch", |store| {
        let mut unread: Vec<Wire> = (0..200).map(|_| store.wire(BIG)).collect();
        for wire in &mut unread {
            wire.send(ApiKey::OffsetFetch, 7, &request);
        }
        until("clients that do not read are closed", || {
            store.node.log().contains("SlowReader")
        });
        assert_served(&mut store.wire("other"), "t");
    });
    for script in ["READ FROM big", "INFO FOR TOPIC big", "INFO FOR GROUPS"] {
        tenants.endure(script, |store| {
            std::thread::scope(|threads| {
                for _ in 0..40 {
                    threads.spawn(|| assert_matches!(store.try_as(BIG, script).0, 200 | 503));
                }
            });
        });
    }
}
