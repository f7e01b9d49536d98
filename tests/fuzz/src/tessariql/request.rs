//! Runs a script on a new store, and compares the memory that the request allocates with its reservation.
//!
//! ```text
//!   input: script | 0xff, $p0 | 0xff, $p1 | ..        a parameter is a literal, or else bytes
//! ```
//!
//! The store's threads are simulated on the calling thread, so their allocations count and their timers take no time.
//! Password hashes run on threads of their own, and do not count.

use auth::topic_names::TopicNames;
use auth::{Auth, AuthConfig, Caller, Origin, Subject, Surface};
use broker::testing::store::{batch_at, config, host_config, log_config};
use bytes::Bytes;
use cluster::catalog::TopicChange;
use consumer_groups::{Coordinator, GroupConfig};
use harness::allocation;
use node::{DataDir, LocalStore, StoreSettings};
use partition_log::LogConfig;
use ql::ast::{Declaration, LocatedStatement, Statement};
use ql::exec::{Engine, Scripts, Settings};
use ql::{Parameters, Value, parse_bytes, parse_literal};
use std::hint::black_box;
use std::path::PathBuf;
use std::sync::Arc;
use storage::fs::MemoryFs;

/// A request may allocate this many times its reservation, because a growing vector doubles.
const RESERVATION_FACTOR: usize = 3;
/// What any request may allocate: the part of a script that is reserved after parsing, and buffers of the store.
const UNRESERVED_BYTES: usize = 6 << 20;
/// Each byte that the store writes is in memory this many times: a simulated file has a durable and a current form,
/// each in a vector that doubles.
const FILE_FACTOR: usize = 4;
/// Scripts with more statements, or that declare more partitions in a topic, are only parsed. They would take long, and
/// the memory of what they declare belongs to the store.
const MAX_STATEMENTS: usize = 32;
const MAX_PARTITIONS: u32 = 16;

/// Topics of each kind, with messages, a queue and a group.
const SETUP: &str = "
    DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders;
    DEFINE TOPIC t; DEFINE TOPIC orders PARTITIONS 2 BY a; DEFINE GROUP 'q' ON TOPIC t ACK DEADLINE 1s;
    INSERT INTO t (a, b) VALUES (1, 0x00), ('two', [1s]);
    PRODUCE INTO orders { key: 'k', value: 'v', headers: { h: 1 }, partition: 0 };
    COMMIT GROUP 'g' ON orders OFFSETS [[0, NONE, 1]]";

pub(super) fn run(data: &[u8]) {
    let mut pieces = data.split(|byte| *byte == 0xff);
    let script = pieces.next().unwrap_or_default();
    let mut parameters = large_parameters(&String::from_utf8_lossy(script));
    parameters.extend(pieces.enumerate().map(|(n, piece)| (format!("p{n}"), parameter(piece))));

    let mut parsed = Ok(Vec::new());
    let parser_peak = allocation::peak(|| parsed = parse_bytes(script, &parameters));
    // Starting a store takes long, so a script that the parser refuses runs only if that could be a finding.
    if parsed.map_or(parser_peak > UNRESERVED_BYTES, |statements| is_small(&statements)) {
        execute([b"USE shop.orders; ", script].concat().into(), parameters);
    }
}

fn parameter(piece: &[u8]) -> Value {
    let literal = str::from_utf8(piece).ok().and_then(|text| parse_literal(text).ok());
    literal.unwrap_or_else(|| Value::Bytes(Bytes::copy_from_slice(piece)))
}

/// Those of some fixed parameters that `script` names. With them, a short input expands to much memory.
fn large_parameters(script: &str) -> Parameters {
    type Build = fn() -> Value;
    let all: [(&str, Build); 7] = [
        ("text", || "x".repeat(500_000).into()),
        ("controls", || "\u{1}".repeat(150_000).into()),
        ("bytes", || Value::Bytes(vec![0xfe; 400_000].into())),
        ("numbers", || Value::Array(vec![Value::Int(0); 20_000])),
        ("objects", || {
            Value::Array(vec![Value::object([("a", Value::Null)]); 10_000])
        }),
        ("paths", || {
            let typed = Value::Array(vec![Value::Bytes(Bytes::new()); 500]);
            Value::object([("\u{1}".repeat(2_000), typed)])
        }),
        ("batch", || Value::Bytes(batch_at(&[1; 1_000]))),
    ];
    let named = all.into_iter().filter(|(name, _)| script.contains(&format!("${name}")));
    named.map(|(name, build)| (name.to_owned(), build())).collect()
}

fn is_small(statements: &[LocatedStatement]) -> bool {
    let has_few_partitions = |located: &LocatedStatement| match &located.statement {
        Statement::Declare(Declaration::DefineTopic { clauses, .. } | Declaration::AlterTopic { clauses, .. }) => {
            let is_large = |clause: &TopicChange| matches!(clause, TopicChange::Partitions(n) if *n > MAX_PARTITIONS);
            !clauses.iter().any(is_large)
        }
        Statement::Setup(setup) => setup.statements.is_empty() || is_small(&setup.statements),
        _ => true,
    };
    (1..=MAX_STATEMENTS).contains(&statements.len()) && statements.iter().all(has_few_partitions)
}

fn execute(script: Bytes, parameters: Parameters) {
    storage::threads::simulate();
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().expect("a runtime");
    let files = MemoryFs::new(1);
    let (store, engine) = runtime.block_on(start(&files));
    let caller = caller();
    let reservation = caller.reservation.clone();
    let files_before = files.used();
    let peak = allocation::peak(|| match runtime.block_on(engine.execute(caller, script, parameters)) {
        Ok(outcomes) => {
            black_box(serde_json::to_vec(&outcomes).expect("JSON"));
            black_box(outcomes.iter().map(ToString::to_string).collect::<Vec<_>>());
        }
        Err(error) => drop(black_box(serde_json::to_vec(&error.to_string()))),
    });
    let written = files.used().saturating_sub(files_before) as usize;
    let reserved = reservation.peak_bytes();
    runtime.block_on(store.close());
    assert!(
        peak <= UNRESERVED_BYTES + RESERVATION_FACTOR * reserved + FILE_FACTOR * written,
        "the request has allocated {peak} bytes, reserved {reserved} and written {written}"
    );
}

/// A caller who keeps all permissions if the script declares users.
fn caller() -> Caller {
    let origin = Origin {
        surface: Surface::Shell,
        remote: None,
    };
    Caller::new(Subject::LocalShell, origin)
}

async fn start(files: &MemoryFs) -> (LocalStore, Engine) {
    let files = files.for_process();
    let dir = PathBuf::from("/data");
    files.create_dir(&dir).expect("a data directory");
    let lock = files.lock(&dir.join("lock")).expect("its lock");
    let settings = StoreSettings {
        node_id: None,
        host: host_config(),
        // A simulated store can't make an append wait for the disk.
        log: LogConfig {
            tail_bytes: 1 << 30,
            read_buffer_bytes: 1 << 30,
            segment_bytes: 1 << 20,
            ..log_config()
        },
        broker: config(),
        bucket: None,
        is_for_shell: false,
    };
    let data_dir = DataDir { files, dir, lock };
    let store = Box::pin(LocalStore::open(&data_dir, &settings, None, &Default::default()))
        .await
        .expect("a store");
    let broker = &store.broker;
    let auth = Arc::new(Auth::new(broker.catalog().clone(), AuthConfig::default()));
    let groups = Coordinator::new(broker.clone(), GroupConfig::default());
    let settings = Settings {
        node: store.id,
        max_message_bytes: 1 << 20,
        kafka_names: TopicNames::new(Some(("shop".to_owned(), "orders".to_owned()))),
    };
    let engine = Engine::new(broker.clone(), auth, groups, settings).with_backup(store.backup.clone());
    let setup = engine.execute(caller(), SETUP.into(), Parameters::new());
    setup.await.expect("the setup");
    (store, engine)
}
