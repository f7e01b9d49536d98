//! Requests to brokers for data that other members lead.

use super::member::until;
use super::replicated::ReplicatedCluster;
use super::store::{batch_of, content, partitions, to};
use crate::declare::DeclarationTarget;
use crate::{AppendError, Broker, CommittedOffset, ReaderChange};
use cluster::catalog::{CatalogCommand, CatalogReply, ScopeKey, Topic};
use cluster::raft::ProposeError;
use futures::FutureExt;
use futures::future::join_all;
use partition_log::Offset;
use record::{BatchBuilder, BatchHeader};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use storage::ids::PartitionId;
use storage::machine::LogIndex;
use tokio_util::sync::CancellationToken;

/// An idempotent producer like a Kafka client, with five batches in flight. Batches that may not have been stored are
/// sent again, in order, with their old sequences. Returns the offset of each record.
async fn produce(broker: Arc<Broker>, topic: Arc<Topic>, producer: i64, stop: CancellationToken) -> BTreeMap<i32, i64> {
    let batch = |sequence: i32| {
        let bytes = batch_of(BatchBuilder::new().producer(producer, 0, sequence), &[1]);
        vec![to(&topic, 0, bytes)]
    };
    let mut stored = BTreeMap::new();
    let mut next = 0;
    let mut on_their_way = VecDeque::new();
    loop {
        while on_their_way.len() < 5 && !stop.is_cancelled() {
            on_their_way.push_back((next, broker.appender.append(batch(next)).await));
            next += 1;
        }
        let Some((sequence, response)) = on_their_way.pop_front() else {
            return stored;
        };
        match response.await.remove(0) {
            Ok(appended) => {
                stored.insert(sequence, appended.base_offset.0);
            }
            // An earlier batch was refused, and will be sent again first.
            Err(
                AppendError::OutOfOrderSequence { .. }
                | AppendError::Propose(ProposeError::NotLeader { .. } | ProposeError::Unknown(_)),
            ) => {
                let behind = std::mem::take(&mut on_their_way);
                let again: Vec<i32> = std::iter::once(sequence)
                    .chain(behind.iter().map(|(s, _)| *s))
                    .collect();
                join_all(behind.into_iter().map(|(_, response)| response)).await;
                tokio::time::sleep(Duration::from_millis(20)).await;
                for sequence in again {
                    on_their_way.push_back((sequence, broker.appender.append(batch(sequence)).await));
                }
            }
            Err(error) => panic!("{error}"),
        }
    }
}

/// (producer, first sequence) of every batch of the partition, by offset.
fn stored(broker: &Broker, topic: &Topic) -> Vec<(i64, i32)> {
    let mut all = Vec::new();
    let mut at = 0;
    loop {
        let (_, slice) = broker.local.read_for_test(topic, 0, Offset(at), 1 << 20).unwrap();
        let bytes = content(&slice);
        if bytes.is_empty() {
            return all;
        }
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let header = BatchHeader::parse(rest).unwrap();
            assert_eq!(header.base_offset, Offset(all.len() as i64));
            all.push((header.producer_id, header.base_sequence));
            rest = &rest[header.batch_len() as usize..];
        }
        at = slice.next.0;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producers_on_any_member_lose_and_duplicate_nothing_during_leader_changes() {
    let many = ReplicatedCluster::new().await;
    // Declare the topic on a member that does not lead the catalog.
    let topic = many.topic(2, "t", partitions(1)).await;
    let range = topic.partitions[0];
    let stop = CancellationToken::new();
    let producers: Vec<_> = (1..=3u128)
        .map(|id| {
            let broker = many.member(id).broker.clone();
            let topic = topic.clone();
            let stop = stop.clone();
            tokio::spawn(async move {
                let producer = broker.producer_ids.issue().await.unwrap();
                (producer, produce(broker, topic, producer, stop).await)
            })
        })
        .collect();
    for round in 0..6u128 {
        let end = |id: u128| {
            many.member(id)
                .broker
                .local
                .offsets(&topic, 0)
                .map_or(0, |m| m.high_watermark.0)
        };
        let before = (1..=3).map(end).max().unwrap();
        until("more is stored", || (1..=3).map(end).any(|end| end > before + 60)).await;
        many.hand_over(range, round % 3 + 1).await;
    }
    stop.cancel();
    let mut acknowledged = Vec::new();
    for producer in producers {
        let done = tokio::time::timeout(Duration::from_secs(120), producer);
        acknowledged.push(done.await.expect("all is stored").unwrap());
    }
    until("the range has a leader", || many.leader(range).is_some()).await;
    let all = stored(&many.member(many.leader(range).unwrap()).broker, &topic);
    let mut counts = 0;
    for (producer, offsets) in &acknowledged {
        let mine: Vec<i32> = all.iter().filter(|(p, _)| p == producer).map(|(_, s)| *s).collect();
        assert_eq!(
            mine,
            (0..mine.len() as i32).collect::<Vec<_>>(),
            "lost, doubled or out of order"
        );
        assert_eq!(offsets.len(), mine.len());
        for (sequence, offset) in offsets {
            assert_eq!(all[*offset as usize], (*producer, *sequence));
        }
        counts += mine.len();
    }
    assert_eq!(counts, all.len());
    assert_ne!(acknowledged[0].0, acknowledged[1].0, "producer ids are given once");
}

/// Regression: other members learned of a topic only later, and refused requests for it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_declaration_returns_once_every_member_knows_it() {
    let mut many = ReplicatedCluster::new().await;
    // Create the ranges first.
    let first = many.topic(1, "first", partitions(2)).await;
    let define = |name: String| CatalogCommand::DefineTopic {
        namespace: "shop".into(),
        database: "orders".into(),
        name,
        if_not_exists: false,
        spec: partitions(8),
        uuid: uuid::Uuid::new_v4(),
        now_ms: 1,
    };
    for round in 0..10 {
        for at in 1..=3u128 {
            let declared = many
                .member(at)
                .broker
                .declarations
                .declare(define(format!("t_{round}_{at}")))
                .await;
            let Ok(CatalogReply::Topic(topic)) = declared else {
                panic!("{declared:?}")
            };
            for id in 1..=3 {
                let broker = &many.member(id).broker;
                let table = broker.routes().table();
                let state = broker.catalog().view();
                let known = state.topic_by_id(topic.id).expect("known");
                let led = known.partitions.iter().filter(|range| table.range(**range).is_some());
                assert_eq!(led.count(), 8, "declared at {at}, requested at {id}");
            }
        }
    }
    many.member(3)
        .broker
        .deleter
        .drop_topic(first.clone(), None)
        .await
        .unwrap();
    for id in 1..=3 {
        assert!(
            many.member(id).broker.catalog().view().topic_by_id(first.id).is_none(),
            "{id}"
        );
    }
    // A stopped member that is still listed as live does not block declarations forever.
    many.stop(3).await;
    let mut declared = Err(());
    for n in 0..100 {
        // The catalog may first need an election.
        declared = many
            .member(2)
            .broker
            .declarations
            .declare(define(format!("after_{n}")))
            .await
            .map_err(|_| ());
        if declared.is_ok() {
            break;
        }
    }
    let Ok(CatalogReply::Topic(topic)) = declared else {
        panic!("nothing is declared by two of three")
    };
    assert!(many.member(1).broker.catalog().view().topic_by_id(topic.id).is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_move_to_the_next_leader_when_one_stops() {
    let mut many = ReplicatedCluster::electing(Duration::from_secs(3)).await;
    let topic = many.topic(3, "t", partitions(1)).await;
    let range = topic.partitions[0];
    many.give(range, 2).await;
    let three = many.member(3).broker.clone();
    let batch = |sequence| {
        vec![to(
            &topic,
            0,
            batch_of(BatchBuilder::new().producer(7, 0, sequence), &[1]),
        )]
    };
    assert_eq!(
        three.appender.append(batch(0)).await.await[0]
            .as_ref()
            .unwrap()
            .base_offset,
        Offset(0)
    );
    many.stop(2).await;
    let mut offset = None;
    for _ in 0..200 {
        match three.appender.append(batch(1)).await.await.remove(0) {
            Ok(appended) => {
                offset = Some(appended.base_offset);
                break;
            }
            Err(AppendError::Propose(ProposeError::NotLeader { .. } | ProposeError::Unknown(_))) => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            Err(error) => panic!("{error}"),
        }
    }
    assert_eq!(offset, Some(Offset(1)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn committed_offsets_are_changed_from_any_member_and_by_a_coordinator_in_its_term_only() {
    let many = ReplicatedCluster::new().await;
    let topic = many.topic(1, "t", partitions(1)).await;
    let scope = ScopeKey::from(topic.database);
    let coordinator_range = {
        let view = many.member(1).broker.catalog().view();
        view.coordinator_range(scope).unwrap()
    };
    many.give(coordinator_range, 1).await;
    let committed = |offset| CommittedOffset {
        offset,
        leader_epoch: -1,
        metadata: String::new(),
        commit_ms: 0,
        has_short_name: None,
        retention_seconds: None,
    };
    let partition = PartitionId {
        topic: topic.id,
        index: 0,
    };
    let set = |offset| vec![ReaderChange::Set(partition, committed(offset))];
    let one = &many.member(1).broker;
    let three = &many.member(3).broker;
    three.committed_offsets.change(scope, "r", set(5)).await.unwrap();
    assert_eq!(
        one.committed_offsets.of_reader(scope, "r").await.unwrap()[0].1.offset,
        5
    );
    let term = one.ranges.leadership(coordinator_range).unwrap().borrow().term;
    one.committed_offsets.change_in(term, scope, "r", set(6)).await.unwrap();
    for (broker, term) in [(one, term + 1), (three, term)] {
        let refused = broker.committed_offsets.change_in(term, scope, "r", set(9)).await;
        assert!(refused.is_err());
    }
    assert_eq!(
        one.committed_offsets.of_reader(scope, "r").await.unwrap()[0].1.offset,
        6
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_starting_member_confirms_a_declaration_at_once_and_applies_it_before_it_serves() {
    let many = ReplicatedCluster::new().await;
    let declarations = &many.member(2).broker.declarations;
    declarations.begin_start();
    let not_received = DeclarationTarget {
        index: LogIndex(u64::MAX),
        topics: Vec::new(),
    };
    assert_eq!(declarations.confirm(not_received.clone()).now_or_never(), Some(true));
    assert_eq!(declarations.finish_start().now_or_never(), None);
    assert_eq!(declarations.confirm(not_received).now_or_never(), None);
}
