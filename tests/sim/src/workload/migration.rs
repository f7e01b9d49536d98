//! Two migrators feed one topic at once, through any members. The topic must appear with all its records and its group.

use super::Clients;
use crate::history::Violation;
use auth::{Caller, Origin, Subject, Surface};
use bytes::Bytes;
use cluster::catalog::Scope;
use futures::FutureExt;
use migration_api::{
    Bounds, MigratedTopic, MigrationError, MigrationRequest, MigrationScope, Source, SourceOffset, SourceTopic,
    WritePart, decode, encode,
};
use record::{BatchBuilder, NewRecord, split_batches};
use std::ops::Range;

/// Name of the invariant.
pub const NAME: &str = "move-in";
/// The name of the topic, and of its group.
pub const TOPIC: &str = "moved";
/// Kafka's offsets in each round. Retention overtakes the second one, and the last one ends in a gap.
const ROUNDS: [Range<i64>; 3] = [2..8, 11..20, LAST];
const LAST: Range<i64> = 14..28;

/// Moves the topic, and checks it after the faults.
pub async fn run(clients: Clients) {
    tokio::join!(feed(&clients, 0).boxed(), feed(&clients, 1).boxed());
    while !clients.is_over() || check(&clients).await.is_none() {
        clients.endpoints.pause(500).await;
    }
}

fn scope() -> MigrationScope {
    MigrationScope {
        cluster: "old".to_owned(),
        database: Some("shop.orders".to_owned()),
    }
}

/// The migrators see different committed offsets, so each has to replace what an interrupted `Finish` of the other has
/// left.
fn source(Range { start, end }: Range<i64>, migrator: i64) -> Source {
    let committed = SourceOffset {
        topic: TOPIC.to_owned(),
        partition: 0,
        offset: end - migrator,
        metadata: String::new(),
    };
    Source {
        scope: scope(),
        topics: vec![SourceTopic {
            name: TOPIC.to_owned(),
            partitions: vec![Bounds { start, end }],
            ..SourceTopic::default()
        }],
        groups: [(TOPIC.to_owned(), vec![committed])].into(),
        ..Source::default()
    }
}

/// A batch for each record. Every third offset is a gap.
fn batches(offsets: Range<i64>) -> Vec<u8> {
    let batch = |offset: i64| {
        let bytes = offset.to_be_bytes();
        let mut builder = BatchBuilder::new();
        let record = NewRecord {
            timestamp: 1000 * (offset % 5),
            value: Some(&bytes),
            ..NewRecord::default()
        };
        builder.push(record).expect("a small record");
        let mut batch = builder.build().expect("a record").to_vec();
        batch[..8].copy_from_slice(&bytes);
        batch[12..16].fill(0);
        batch
    };
    offsets.filter(|offset| offset % 3 != 0).flat_map(batch).collect()
}

/// `None` if the request has failed, or may have.
async fn send(clients: &Clients, request: MigrationRequest, batches: &[u8]) -> Option<Bytes> {
    let body = Bytes::from([&encode(&request)[..], batches].concat());
    let caller = Caller::new(
        Subject::Anonymous,
        Origin {
            surface: Surface::Http,
            remote: None,
        },
    );
    let endpoints = &clients.endpoints;
    let response = endpoints.ask(endpoints.some(), move |life| {
        life.node().migrations.handle(caller, body)
    });
    match response.await.ok()? {
        Ok(body) => return Some(body.into()),
        Err(MigrationError::Invalid(why)) if !why.contains("disk") => clients.wrong("a migrator", why),
        Err(_) => {}
    }
    None
}

async fn status(clients: &Clients) -> Option<MigratedTopic> {
    let body = send(clients, MigrationRequest::Status(scope()), &[]).await?;
    decode::<Vec<MigratedTopic>>(body).expect("a status").0.pop()
}

async fn feed(clients: &Clients, migrator: i64) {
    for offsets in ROUNDS {
        while round(clients, offsets.clone(), migrator).await.is_none() {
            clients.endpoints.pause(500).await;
        }
    }
}

async fn round(clients: &Clients, offsets: Range<i64>, migrator: i64) -> Option<()> {
    let kafka = source(offsets.clone(), migrator);
    send(clients, MigrationRequest::Declare(kafka.clone()), &[]).await?;
    let topic = status(clients).await?;
    let mut from = topic.stored[0].end;
    while from < offsets.end {
        if !clients.is_over() {
            clients.endpoints.pause(clients.plan.length / 8).await;
        }
        let to = offsets.end.min(from + 1 + clients.endpoints.any(6) as i64);
        let batches = batches(from..to);
        let part = WritePart {
            topic: topic.id,
            partition: 0,
            from,
            to,
            bytes: batches.len(),
        };
        let body = send(clients, MigrationRequest::Write(vec![part]), &batches).await?;
        from = decode::<Vec<i64>>(body).expect("the ends").0[0];
    }
    if offsets == LAST {
        send(clients, MigrationRequest::Finish(kafka), &[]).await?;
    }
    Some(())
}

/// `None` if the store did not respond.
async fn check(clients: &Clients) -> Option<()> {
    let topic = status(clients).await?;
    let Bounds { start, end } = topic.stored[0];
    let mut stored = Vec::new();
    let mut next = start;
    while next < end {
        let read = MigrationRequest::Read {
            topic: topic.id,
            partition: 0,
            from: Some(next),
        };
        let (_, batches) = decode::<Bounds>(send(clients, read, &[]).await?).expect("batches");
        for batch in split_batches(batches) {
            let (header, batch) = batch.expect("a batch");
            next = header.base_offset.0 + header.offset_count();
            if header.record_count > 0 {
                stored.extend_from_slice(&batch);
            }
        }
    }
    let endpoints = &clients.endpoints;
    let committed_offsets = endpoints.ask(endpoints.some(), |life| async move {
        let committed_offsets = &life.node().broker.committed_offsets;
        committed_offsets.of_reader(Scope::Store.key(), "kafka:moved").await
    });
    let committed_offsets = committed_offsets.await.ok()?.ok()?;
    let has_committed_offset =
        matches!(&committed_offsets[..], [(_, at)] if at.offset >= LAST.end - 1 && at.leader_epoch == -1);
    if !topic.is_finished || (start..end) != LAST || stored != batches(LAST) || !has_committed_offset {
        endpoints.history.violate(Violation {
            invariant: NAME,
            what: format!(
                "{topic:?} has {} bytes and the positions {committed_offsets:?}",
                stored.len()
            ),
        });
    }
    endpoints.history.note(format_args!("moved in"));
    Some(())
}
