//! The store's side of a migration from Kafka. The tests take the migrator's place, so they choose the order of its
//! requests.

mod gaps;
mod permissions;
mod records;

use crate::support::requests::{batch, fetch_one, produce_one, topic_id};
use crate::support::scripts::{assert_fails, assert_says};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use harness::process::Process;
use harness::wait::eventually;
use harness::wire::Wire;
use migration_api::{
    Bounds, Findings, MigratedTopic, MigrationRequest, MigrationScope, Source, SourceOffset, SourceTopic, Uuid,
    WritePart,
};
use record::{BatchBuilder, NewRecord, filter_batch};
use serde::de::DeserializeOwned;
use std::ops::Range;

pub(super) const PASSWORD: &str = "a long password";

/// Sends requests to one member.
pub(super) struct Migrator {
    port: u16,
    user: &'static str,
}

impl Migrator {
    pub(super) fn at(node: &Process) -> Self {
        Self {
            port: node.http,
            user: "root",
        }
    }

    /// The status and the body of the first response that is final.
    fn send(&self, request: &MigrationRequest, batches: &[u8]) -> (u16, Bytes) {
        let body = [&migration_api::encode(request)[..], batches].concat();
        let basic = format!("Basic {}", BASE64_STANDARD.encode(format!("{}:{PASSWORD}", self.user)));
        let url = format!("http://127.0.0.1:{}{}", self.port, migration_api::PATH);
        eventually("the store is available", || {
            match crate::support::http::post(&url, &[("authorization", &basic)], body.clone()) {
                Ok((503, body)) => Err(format!("{body:?}")),
                response => response.map_err(|error| format!("{error:?}")),
            }
        })
    }

    fn call<T: DeserializeOwned>(&self, request: &MigrationRequest, batches: &[u8]) -> (T, Bytes) {
        let (status, body) = self.send(request, batches);
        assert_eq!(status, 200, "{body:?}");
        migration_api::decode(body).expect("a response")
    }

    fn findings(&self, step: fn(Source) -> MigrationRequest, source: &Source) -> Findings {
        self.call(&step(source.clone()), &[]).0
    }

    fn is_stale(&self, step: fn(Source) -> MigrationRequest, source: &Source) -> bool {
        self.send(&step(source.clone()), &[]).0 == 409
    }

    fn status(&self) -> Vec<MigratedTopic> {
        self.call(&MigrationRequest::Status(scope()), &[]).0
    }

    /// Returns the id of the first topic.
    pub(super) fn declare(&self, source: &Source) -> u64 {
        assert_eq!(self.findings(MigrationRequest::Declare, source).blocks, [""; 0]);
        let mut topics = self.status().into_iter();
        topics
            .find(|topic| topic.name == source.topics[0].name)
            .expect("the topic")
            .id
    }

    /// Returns the end of the partition.
    pub(super) fn write(&self, topic: u64, offsets: Range<i64>, batches: &[u8]) -> i64 {
        self.call::<Vec<i64>>(&write(topic, offsets, batches), batches).0[0]
    }

    pub(super) fn finish(&self, source: &Source) {
        assert_eq!(self.findings(MigrationRequest::Finish, source).blocks, [""; 0]);
    }
}

fn start() -> (Process, Migrator) {
    let node = Process::start(&["--kafka-plain-names", "--retention-check-seconds=1"]);
    let migrator = Migrator::at(&node);
    (node, migrator)
}

fn scope() -> MigrationScope {
    MigrationScope {
        cluster: "old".to_owned(),
        database: None,
    }
}

/// One topic with one partition.
pub(super) fn source(name: &str, Range { start, end }: Range<i64>) -> Source {
    Source {
        scope: scope(),
        topics: vec![SourceTopic {
            name: name.to_owned(),
            uuid: Uuid::from_u128(7),
            partitions: vec![Bounds { start, end }],
            ..SourceTopic::default()
        }],
        ..Source::default()
    }
}

fn with_committed_offset(mut source: Source, group: &str, offset: i64) -> Source {
    let position = SourceOffset {
        topic: source.topics[0].name.clone(),
        partition: 0,
        offset,
        metadata: "noted".to_owned(),
    };
    source.groups.insert(group.to_owned(), vec![position]);
    source
}

fn write(topic: u64, offsets: Range<i64>, batches: &[u8]) -> MigrationRequest {
    MigrationRequest::Write(vec![WritePart {
        topic,
        partition: 0,
        from: offsets.start,
        to: offsets.end,
        bytes: batches.len(),
    }])
}

/// A batch with a record at each of the offsets.
fn batch_with(offsets: &[i64], timestamp: i64, value: &[u8]) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    for _ in offsets[0]..=offsets[offsets.len() - 1] {
        let record = NewRecord {
            timestamp,
            value: Some(value),
            ..NewRecord::default()
        };
        builder.push(record).expect("a record");
    }
    let mut dense = builder.build().expect("a batch").to_vec();
    dense[..8].copy_from_slice(&offsets[0].to_be_bytes());
    dense[12..16].fill(0);
    let filtered = filter_batch(&dense.into(), 0, |record| offsets.contains(&record.offset.0));
    filtered.expect("valid records").expect("some records").to_vec()
}

pub(super) fn batch_at(offsets: &[i64]) -> Vec<u8> {
    batch_with(offsets, 1_700_000_000_000, b"moved")
}

fn assert_has(lines: &[String], expected: &str) {
    assert!(
        lines.iter().any(|line| line.contains(expected)),
        "{expected}: {lines:#?}"
    );
}

#[test]
fn a_topic_is_hidden_until_it_is_complete_and_finished() {
    let (mut node, migrator) = start();
    let kafka = with_committed_offset(source("paid", 0..3), "billing", 2);
    assert_eq!(migrator.findings(MigrationRequest::Plan, &kafka), Findings::default());
    assert!(migrator.is_stale(MigrationRequest::Finish, &kafka));
    assert_eq!(migrator.status(), []);

    let id = migrator.declare(&kafka);
    assert_eq!(migrator.write(id, 0..2, &batch_at(&[0, 1])), 2);
    assert!(migrator.is_stale(MigrationRequest::Finish, &kafka));
    node.kill();
    node.restart();
    let mut wire = Wire::connect(node.kafka);
    assert_eq!(fetch_one(&mut wire, "paid", 0).error_code, 3);
    assert_fails(&node, "DEFINE TOPIC paid", "being restored");
    assert_says(&node, "INFO FOR BACKUP", "state: 'running', topics: ['main.main.paid']");

    assert_eq!(migrator.write(id, 2..3, &batch_at(&[2])), 3);
    migrator.finish(&kafka);
    assert_eq!(topic_id(&mut wire, "paid"), kafka.topics[0].uuid);
    assert_eq!(produce_one(&mut wire, "paid", batch(1)), (0, 3));
    assert_says(&node, "INFO FOR GROUP 'billing'", "position: 2");
    assert_says(&node, "INFO FOR BACKUP", "state: 'done'");
    assert!(!node.script("INFO FOR HEALTH").contains("was restored"));
}

#[test]
fn negative_and_huge_offsets_are_migrated_as_they_are() {
    let (node, migrator) = start();
    let kafka = with_committed_offset(source("paid", 0..1), "rewound", -2);
    let kafka = with_committed_offset(kafka, "ahead", i64::MAX);
    let id = migrator.declare(&kafka);
    migrator.write(id, 0..1, &batch_at(&[0]));
    migrator.finish(&kafka);
    assert_says(&node, "INFO FOR GROUP 'rewound'", "lag: 1, partition: 0 }");
    assert_says(&node, "INFO FOR GROUP 'ahead'", &format!("position: {}", i64::MAX));
    assert_says(&node, "READ FROM paid FOR CONSUMER 'kafka:rewound'", "position: 1");
}

#[test]
fn late_requests_change_no_finished_topic() {
    let (node, migrator) = start();
    let kafka = with_committed_offset(source("paid", 0..1), "billing", 1);
    let id = migrator.declare(&kafka);
    migrator.write(id, 0..1, &batch_at(&[0]));
    let late = batch_at(&[1]);
    assert_eq!(migrator.send(&write(id, 1..2, &late), &late).0, 400);
    migrator.finish(&kafka);
    let finished = migrator.status();

    let mut later = with_committed_offset(source("paid", 1..2), "billing", 0);
    later.topics[0].known = Some(id);
    later.topics[0].starts_anew = true;
    migrator.declare(&later);
    assert_eq!(migrator.send(&write(id, 1..2, &late), &late).0, 409);
    migrator.finish(&later);
    migrator.call::<()>(&MigrationRequest::Discard(vec![id]), &[]);
    node.script("CANCEL RESTORE");
    assert_eq!(migrator.status(), finished);
    assert_says(&node, "INFO FOR GROUP 'billing'", "position: 1");
}

#[test]
fn no_migrator_finishes_below_an_end_that_another_has_seen() {
    let (_node, migrator) = start();
    let id = migrator.declare(&source("paid", 0..2));
    migrator.declare(&source("paid", 0..1));
    migrator.write(id, 0..1, &batch_at(&[0]));
    assert!(migrator.is_stale(MigrationRequest::Finish, &source("paid", 0..1)));
}

#[test]
fn a_hidden_topic_grows_and_is_replaced_only_once() {
    let (_node, migrator) = start();
    let mut kafka = source("paid", 0..1);
    let id = migrator.declare(&kafka);
    migrator.write(id, 0..1, &batch_at(&[0]));
    kafka.topics[0].partitions.push(Bounds { start: 9, end: 9 });
    assert_eq!(migrator.declare(&kafka), id);
    assert_eq!(migrator.status()[0].stored, kafka.topics[0].partitions);

    kafka.topics[0].uuid = Uuid::from_u128(8);
    kafka.topics[0].known = Some(id);
    assert!(migrator.is_stale(MigrationRequest::Declare, &kafka));
    kafka.topics[0].starts_anew = true;
    // If the request times out after the replacement, its repeat is stale.
    migrator.send(&MigrationRequest::Declare(kafka.clone()), &[]);
    assert_ne!(migrator.status()[0].id, id);
    assert!(migrator.is_stale(MigrationRequest::Declare, &kafka));
    assert_eq!(migrator.status()[0].stored[0], Bounds::default());
}

#[test]
fn a_wave_finishes_alone_and_a_cancel_frees_the_other_names() {
    let (node, migrator) = start();
    let [first, mut second] = ["paid", "sent"].map(|name| source(name, 0..0));
    migrator.declare(&first);
    second.topics[0].known = Some(migrator.declare(&second));
    migrator.finish(&first);
    assert_says(&node, "INFO FOR BACKUP", "state: 'running', topics: ['main.main.sent']");

    node.script("CANCEL RESTORE; READ FROM paid");
    assert!(migrator.is_stale(MigrationRequest::Declare, &second));
    node.script("DEFINE TOPIC sent");
    for step in [
        MigrationRequest::Plan,
        MigrationRequest::Declare,
        MigrationRequest::Finish,
    ] {
        assert_has(&migrator.findings(step, &second).blocks, "main.main.sent is taken");
    }
}

#[test]
fn names_that_clients_could_not_keep_are_reported() {
    let node = Process::start(&[]);
    let plan = |name| Migrator::at(&node).findings(MigrationRequest::Plan, &source(name, 0..0));
    assert_has(&plan("orders.v1").blocks, "--kafka-plain-names");
    assert_has(&plan("orders").differs, "main.main.<topic>");
}

#[test]
fn settings_are_kafkas_and_a_refused_one_is_named() {
    let (node, migrator) = start();
    node.script("ALTER STORE DEFAULT RETAIN 77s");
    let mut kafka = source("paid", 0..0);
    migrator.declare(&kafka);
    let settings = [
        ("retention.ms", "-1"),
        ("max.message.bytes", "7654321"),
        ("remote.storage.enable", "true"),
    ];
    kafka.topics[0].settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    assert_has(
        &migrator.findings(MigrationRequest::Finish, &kafka).differs,
        "remote.storage.enable",
    );
    let info = node.script("INFO FOR TOPIC paid");
    assert!(info.contains("7654321") && !info.contains("7s"), "{info}");
    assert_says(&node, "DEFINE TOPIC own; INFO FOR TOPIC own", "7s");
}
