//! Tests of the broker on real Raft ranges.

use super::store::{Store, batch_at, batch_of, config, content, partitions, to};
use crate::command::RangeCommand;
use crate::maintenance::compaction::compacted_end;
use crate::{
    AccessError, AppendError, BrokerConfig, CommittedOffset, DeleteError, OffsetQuery, OffsetStoreError,
    PartitionQuery, ReaderChange,
};
use cluster::catalog::ScopeKey;
use cluster::catalog::{BackupCommand, CatalogError, CatalogFailure, Requester, Topic, TopicSpec};
use cluster::raft::ProposeError;
use futures::FutureExt;
use partition_log::Offset;
use partition_log::ReadError;
use record::{BatchBuilder, BatchHeader, TimestampType, batch_crc};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use storage::clock::own_ms;
use storage::fs::MemoryFs;
use storage::ids::{PartitionId, UserId};

/// Runs `query` on the topic's first partition, and returns the offset, timestamp and leader epoch of the match.
fn find(store: &Store, topic: &Arc<Topic>, query: OffsetQuery) -> Option<(Offset, i64, i32)> {
    let query = PartitionQuery::new(topic, 0, query);
    let found = store
        .broker
        .local
        .query_offset(&query, &Default::default())
        .unwrap()
        .found?;
    Some((
        found.offset,
        found.timestamp.unwrap_or(-1),
        found.leader_epoch.unwrap_or(-1),
    ))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_over_many_partitions_gets_a_result_for_each_batch() {
    let store = Store::new().await;
    let topic = store.topic("t", partitions(4)).await;
    assert_ne!(topic.partitions[0], topic.partitions[1], "over two ranges");
    let order = [3, 0, 1, 0, 2, 3, 3];
    let batches = order.map(|index| to(&topic, index, batch_at(&[5; 2]))).to_vec();
    let responses = store.broker.appender.append(batches).await.await;
    let offsets: Vec<_> = responses.into_iter().map(|a| a.unwrap().base_offset).collect();
    assert_eq!(offsets, [0, 0, 0, 2, 0, 2, 4].map(Offset));
    let (offsets, slice) = store.broker.local.read_for_test(&topic, 3, Offset(0), 1 << 20).unwrap();
    assert_eq!(
        (offsets.log_start, offsets.high_watermark, offsets.log_end),
        (Offset(0), Offset(6), Offset(6))
    );
    assert_eq!((slice.next, slice.bytes as u64), (Offset(6), offsets.size));
    let header = BatchHeader::parse(&content(&slice)).unwrap();
    assert_eq!(header.leader_epoch, offsets.leader_epoch);
    assert!(matches!(
        store.broker.local.read_for_test(&topic, 3, Offset(7), 1),
        Err(AccessError::Read(ReadError::OutOfRange {
            requested: Offset(7),
            ..
        }))
    ));
    assert!(store.broker.appender.append(Vec::new()).await.await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_untouched_partition_reads_as_empty() {
    let store = Store::new().await;
    let topic = store.topic("t", partitions(1)).await;
    let (offsets, slice) = store.broker.local.read_for_test(&topic, 0, Offset(0), 1 << 20).unwrap();
    assert_eq!((offsets.log_end, slice.bytes), (Offset(0), 0));
    assert!(store.broker.local.read_for_test(&topic, 0, Offset(1), 1).is_err());
    assert!(matches!(
        store.broker.local.offsets(&topic, 1),
        Err(AccessError::NotLeader)
    ));
    assert_eq!(find(&store, &topic, OffsetQuery::ByTimestamp(0)), None);
    assert_eq!(find(&store, &topic, OffsetQuery::MaxTimestamp), None);
    assert_eq!(store.broker.local.epoch_end(&topic, 0, 0).unwrap(), None);
    assert!(
        store
            .logs
            .get(PartitionId {
                topic: topic.id,
                index: 0
            })
            .is_none()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_appends_keep_their_order() {
    let store = Store::new().await;
    let topic = store.topic("t", partitions(1)).await;
    let mut responses = Vec::new();
    for _ in 0..200 {
        responses.push(store.broker.appender.append(vec![to(&topic, 0, batch_at(&[5]))]).await);
    }
    for (n, response) in responses.into_iter().enumerate() {
        assert_eq!(response.await[0].as_ref().unwrap().base_offset, Offset(n as i64));
    }
    assert_eq!(store.broker.metrics().appended_records.get(), 200);
    assert_eq!(store.broker.metrics().append_in_flight_bytes.get(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn appends_are_counted_once_also_after_a_restart() {
    let store = Store::new().await;
    let topic = store.topic("t", partitions(1)).await;
    assert!(
        store
            .broker
            .appender
            .append(vec![to(&topic, 0, batch_at(&[5; 3]))])
            .await
            .await[0]
            .is_ok()
    );
    let counted = |store: &Store| {
        let log = store
            .logs
            .get(PartitionId {
                topic: topic.id,
                index: 0,
            })
            .unwrap();
        let all = store.broker.metrics();
        let own = &log.traffic;
        (all.appended_records.get(), own.appended_records.load(Relaxed))
    };
    assert_eq!(counted(&store), (3, 3));
    let metrics = store.broker.metrics();
    assert_eq!(metrics.append_seconds.count(), 1);
    let ranges = store.broker.catalog().view().ranges().count() as u64;
    assert_eq!(store.broker.routes().elections_won(), ranges + 1, "and the catalog's");
    // The restart replays the write-ahead log.
    let store = store.crash().await;
    assert_eq!(store.broker.local.offsets(&topic, 0).unwrap().log_end, Offset(3));
    assert_eq!(counted(&store), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_with_append_time_is_stamped_with_a_crc_that_holds() {
    let store = Store::new().await;
    let spec = TopicSpec {
        log_append_time: true,
        ..partitions(1)
    };
    let topic = store.topic("t", spec).await;
    let before = own_ms();
    let sent = batch_of(BatchBuilder::new().producer(9, 0, 0), &[5, 7]);
    let response = store
        .broker
        .appender
        .append(vec![to(&topic, 0, sent.clone())])
        .await
        .await;
    let appended = response[0].clone().unwrap();
    assert!((before..=own_ms()).contains(&appended.log_append_time));
    let (_, slice) = store.broker.local.read_for_test(&topic, 0, Offset(0), 1).unwrap();
    let stored = content(&slice);
    let header = BatchHeader::parse(&stored).unwrap();
    assert_eq!(header.timestamp_type(), TimestampType::LogAppendTime);
    assert_eq!(header.max_timestamp, appended.log_append_time);
    assert_eq!(header.crc, batch_crc(&stored));
    // A duplicate batch returns the append time of the original.
    let again = store.broker.appender.append(vec![to(&topic, 0, sent)]).await.await;
    assert_eq!(again[0], Ok(appended));
    let found = find(&store, &topic, OffsetQuery::ByTimestamp(before));
    assert_eq!(found, Some((Offset(0), appended.log_append_time, header.leader_epoch)));
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_batches_and_producers_survive_a_crash() {
    let store = Store::new().await;
    let topic = store.topic("t", partitions(3)).await;
    let sent = |sequence| batch_of(BatchBuilder::new().producer(9, 0, sequence), &[5]);
    for sequence in 0..4 {
        let batches = (0..3).map(|index| to(&topic, index, sent(sequence))).collect();
        for response in store.broker.appender.append(batches).await.await {
            assert_eq!(response.unwrap().base_offset, Offset(i64::from(sequence)));
        }
    }
    let store = store.crash().await;
    for index in 0..3 {
        assert_eq!(store.broker.local.offsets(&topic, index).unwrap().log_end, Offset(4));
        let responses = store
            .broker
            .appender
            .append(vec![
                to(&topic, index, sent(3)),
                to(&topic, index, sent(5)),
                to(&topic, index, sent(4)),
            ])
            .await
            .await;
        assert_eq!(responses[0].as_ref().unwrap().base_offset, Offset(3));
        assert_eq!(
            responses[1],
            Err(AppendError::OutOfOrderSequence { expected: 4, got: 5 })
        );
        assert_eq!(responses[2].as_ref().unwrap().base_offset, Offset(4));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_append_waits_for_a_range_that_is_starting() {
    let store = Store::new().await;
    let topic = store.topic("t", partitions(2)).await;
    let files = store.files.clone();
    drop(store.crash().await);
    files.crash();
    let store = Store::open_without_ranges(files, config()).await;
    let broker = store.broker.clone();
    let batches = vec![to(&topic, 0, batch_at(&[5]))];
    let mut append = Box::pin(async move { broker.appender.append(batches).await.await });
    assert!(append.as_mut().now_or_never().is_none());
    assert!(matches!(
        store.broker.local.offsets(&topic, 0),
        Err(AccessError::NotLeader)
    ));
    store.serve().await;
    assert_eq!(append.await[0].as_ref().unwrap().base_offset, Offset(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_range_that_does_not_start_is_reported_as_not_leader() {
    let impatient = BrokerConfig {
        range_wait: Duration::from_millis(1),
        ..config()
    };
    let store = Store::with(impatient.clone()).await;
    let topic = store.topic("t", partitions(1)).await;
    let files = MemoryFs::new(2);
    let empty = Store::open_without_ranges(files, impatient).await;
    let responses = empty
        .broker
        .appender
        .append(vec![to(&topic, 0, batch_at(&[5]))])
        .await
        .await;
    let not_leader = ProposeError::NotLeader {
        range: topic.partitions[0],
        leader: None,
    };
    assert_eq!(responses, [Err(AppendError::Propose(not_leader))]);
}

#[tokio::test(flavor = "multi_thread")]
async fn records_are_found_by_time() {
    let store = Store::new().await;
    let topic = store.topic("t", partitions(1)).await;
    for timestamps in [[2, 4], [6, 8], [7, 3]] {
        store
            .broker
            .appender
            .append(vec![to(&topic, 0, batch_at(&timestamps))])
            .await
            .await[0]
            .clone()
            .unwrap();
    }
    let epoch = store.broker.local.offsets(&topic, 0).unwrap().leader_epoch;
    let found = |timestamp| {
        let found = find(&store, &topic, OffsetQuery::ByTimestamp(timestamp));
        found.map(|(offset, timestamp, leader_epoch)| {
            assert_eq!(leader_epoch, epoch);
            (offset, timestamp)
        })
    };
    let expected = [
        (1, (0, 2)),
        (2, (0, 2)),
        (3, (1, 4)),
        (4, (1, 4)),
        (5, (2, 6)),
        (6, (2, 6)),
        (7, (3, 8)),
        (8, (3, 8)),
    ];
    for (timestamp, record) in expected {
        assert_eq!(found(timestamp), Some((Offset(record.0), record.1)), "{timestamp}");
    }
    assert_eq!(found(9), None);
    assert_eq!(
        find(&store, &topic, OffsetQuery::MaxTimestamp),
        Some((Offset(3), 8, epoch))
    );
    let append_ms = store.broker.local.append_ms(&topic, 0, Offset(3)).unwrap();
    assert!(append_ms.unwrap() > 1_000_000_000_000);
    // Deleted records are not found, even if their batch is still stored.
    assert_eq!(
        store
            .broker
            .deleter
            .delete_records(&topic, 0, Some(Offset(1)))
            .await
            .unwrap(),
        Offset(1)
    );
    assert_eq!(found(1), Some((Offset(1), 4)));
    assert_eq!(
        store
            .broker
            .deleter
            .delete_records(&topic, 0, Some(Offset(4)))
            .await
            .unwrap(),
        Offset(4)
    );
    assert_eq!(found(1), Some((Offset(4), 7)));
    assert_eq!(found(8), None);
    assert_eq!(
        find(&store, &topic, OffsetQuery::MaxTimestamp),
        Some((Offset(4), 7, epoch))
    );
    assert_eq!(
        store
            .broker
            .deleter
            .delete_records(&topic, 0, Some(Offset(5)))
            .await
            .unwrap(),
        Offset(5)
    );
    assert_eq!(found(4), None);
    assert_eq!(found(3), Some((Offset(5), 3)));
}

#[tokio::test(flavor = "multi_thread")]
async fn records_are_deleted_up_to_the_high_watermark() {
    let store = Store::new().await;
    let topic = store.topic("t", partitions(1)).await;
    store
        .broker
        .appender
        .append(vec![to(&topic, 0, batch_at(&[5; 4]))])
        .await
        .await[0]
        .clone()
        .unwrap();
    let beyond = store.broker.deleter.delete_records(&topic, 0, Some(Offset(5))).await;
    assert!(matches!(
        beyond,
        Err(DeleteError::Access(AccessError::Read(ReadError::OutOfRange {
            requested: Offset(5),
            ..
        })))
    ));
    assert_eq!(
        store
            .broker
            .deleter
            .delete_records(&topic, 0, Some(Offset(2)))
            .await
            .unwrap(),
        Offset(2)
    );
    assert_eq!(
        store
            .broker
            .deleter
            .delete_records(&topic, 0, Some(Offset(1)))
            .await
            .unwrap(),
        Offset(2)
    );
    assert_eq!(
        store.broker.deleter.delete_records(&topic, 0, None).await.unwrap(),
        Offset(4)
    );
    let store = store.crash().await;
    assert_eq!(store.broker.local.offsets(&topic, 0).unwrap().log_start, Offset(4));
}

#[tokio::test(flavor = "multi_thread")]
async fn epochs_end_where_the_next_begins() {
    let store = Store::new().await;
    let topic = store.topic("t", partitions(1)).await;
    let batch = || vec![to(&topic, 0, batch_at(&[5; 3]))];
    store.broker.appender.append(batch()).await.await[0].clone().unwrap();
    let first = store.broker.local.offsets(&topic, 0).unwrap().leader_epoch;
    assert_eq!(
        store.broker.local.epoch_end(&topic, 0, first).unwrap(),
        Some((first, Offset(3)))
    );
    let store = store.crash().await;
    let second = store.broker.local.offsets(&topic, 0).unwrap().leader_epoch;
    assert!(second > first);
    assert_eq!(
        store.broker.local.epoch_end(&topic, 0, first).unwrap(),
        Some((first, Offset(3)))
    );
    assert_eq!(
        store.broker.local.epoch_end(&topic, 0, second).unwrap(),
        Some((second, Offset(3))),
        "led, nothing written yet"
    );
    store.broker.appender.append(batch()).await.await[0].clone().unwrap();
    assert_eq!(
        store.broker.local.epoch_end(&topic, 0, first).unwrap(),
        Some((first, Offset(3)))
    );
    assert_eq!(
        store.broker.local.epoch_end(&topic, 0, second).unwrap(),
        Some((second, Offset(6)))
    );
    assert_eq!(store.broker.local.epoch_end(&topic, 0, second + 1).unwrap(), None);
    // As in Kafka, an epoch older than the log's first epoch ends where the first epoch begins.
    assert_eq!(
        store.broker.local.epoch_end(&topic, 0, first - 1).unwrap(),
        Some((first - 1, Offset(0)))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscription_wakes_after_an_append_and_finds_it() {
    let store = Store::new().await;
    let topic = store.topic("t", partitions(2)).await;
    let id = |index| PartitionId { topic: topic.id, index };
    let mut waiting = store.broker.local.subscribe(&[id(0)]);
    let mut other = store.broker.local.subscribe(&[id(1)]);
    let append = store.broker.appender.append(vec![to(&topic, 0, batch_at(&[5]))]).await;
    waiting.changed().await;
    assert_eq!(store.broker.local.offsets(&topic, 0).unwrap().high_watermark, Offset(1));
    append.await[0].clone().unwrap();
    assert!(other.changed().now_or_never().is_none());
}

fn committed(offset: i64) -> CommittedOffset {
    CommittedOffset {
        offset,
        leader_epoch: 1,
        metadata: "m".into(),
        commit_ms: 5,
        has_short_name: None,
        retention_seconds: None,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn committed_offsets_are_kept_per_reader_and_survive() {
    let store = Store::new().await;
    let topic = store.topic("t", partitions(2)).await;
    let id = |index| PartitionId { topic: topic.id, index };
    let broker = &store.broker;
    let set = vec![
        ReaderChange::Set(id(0), committed(3)),
        ReaderChange::SetIf(id(1), None, committed(4)),
    ];
    broker
        .committed_offsets
        .change(topic.database.into(), "kafka:billing", set.clone())
        .await
        .unwrap();
    let moved = broker
        .committed_offsets
        .change(topic.database.into(), "kafka:billing", set)
        .await;
    assert_eq!(moved, Err(OffsetStoreError::Conflict));
    let readers = broker
        .committed_offsets
        .local_page(topic.database.into(), "", 10, |reader| reader.group.clone());
    assert_eq!(readers, [("kafka:billing".to_owned(), None)]);
    let nowhere = broker.committed_offsets.of_reader(ScopeKey(99), "kafka:billing").await;
    assert_eq!(nowhere, Err(OffsetStoreError::NoDatabase));
    let store = store.crash().await;
    let found = store
        .broker
        .committed_offsets
        .of_reader(topic.database.into(), "kafka:billing")
        .await
        .unwrap();
    assert_eq!(found, [(id(0), committed(3)), (id(1), committed(4))]);
    let found = store.broker.committed_offsets.in_topic(&topic).await.unwrap();
    assert_eq!(found[1], ("kafka:billing".to_owned(), 1, committed(4)));
    assert_eq!(
        store
            .broker
            .committed_offsets
            .of_reader(topic.database.into(), "other")
            .await
            .unwrap(),
        []
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_topic_is_gone_with_data_and_committed_offsets() {
    let store = Store::new().await;
    let topic = store.topic("t", partitions(4)).await;
    let kept = store.topic("kept", partitions(1)).await;
    let broker = &store.broker;
    let batches = (0..4).map(|index| to(&topic, index, batch_at(&[5]))).collect();
    broker.appender.append(batches).await.await[0].clone().unwrap();
    let committed_offsets =
        [&topic, &kept].map(|t| ReaderChange::Set(PartitionId { topic: t.id, index: 0 }, committed(1)));
    broker
        .committed_offsets
        .change(topic.database.into(), "r", committed_offsets.to_vec())
        .await
        .unwrap();
    let dropped_user = Requester::User {
        id: UserId(1),
        revision: 0,
    };
    let refused = broker.deleter.drop_topic(topic.clone(), Some(dropped_user)).await;
    assert_eq!(refused, Err(CatalogFailure::Refused(CatalogError::RequesterChanged)));
    broker.deleter.drop_topic(topic.clone(), None).await.unwrap();
    let late = (0..4).map(|index| to(&topic, index, batch_at(&[5]))).collect();
    for response in broker.appender.append(late).await.await {
        assert_eq!(response, Err(AppendError::Gone));
    }
    let left = broker
        .committed_offsets
        .of_reader(topic.database.into(), "r")
        .await
        .unwrap();
    assert_eq!(left.iter().map(|(id, _)| id.topic).collect::<Vec<_>>(), [kept.id]);
    assert!(broker.deleter.drop_topic(topic, None).await.is_err(), "it is not there");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_drop_is_completed_after_a_crash() {
    let store = Store::new().await;
    let topic = store.topic("t", partitions(4)).await;
    let batches = (0..4).map(|index| to(&topic, index, batch_at(&[5]))).collect();
    store.broker.appender.append(batches).await.await[0].clone().unwrap();
    let set = vec![ReaderChange::Set(
        PartitionId {
            topic: topic.id,
            index: 0,
        },
        committed(1),
    )];
    store
        .broker
        .committed_offsets
        .change(topic.database.into(), "r", set)
        .await
        .unwrap();
    // Drop only the catalog row.
    let drop = cluster::catalog::CatalogCommand::DropTopic { topic: topic.id };
    store.broker.catalog().propose(drop).await.unwrap();
    let store = store.crash().await;
    store.broker.retention().apply(own_ms()).await;
    let late = (0..4).map(|index| to(&topic, index, batch_at(&[5]))).collect();
    for response in store.broker.appender.append(late).await.await {
        assert_eq!(response, Err(AppendError::Gone));
    }
    assert_eq!(
        store
            .broker
            .committed_offsets
            .of_reader(topic.database.into(), "r")
            .await
            .unwrap(),
        []
    );
}

/// After a forced recovery, a range may know of a drop that the catalog has lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_its_range_has_deleted_is_not_kept_for_the_backup() {
    let store = Store::new().await;
    let broker = &store.broker;
    let start_backup = BackupCommand::Schedule(Some(Default::default()));
    broker.catalog().propose(start_backup.into()).await.unwrap();
    let deleted = store.topic("deleted", partitions(1)).await;
    let intact = store.topic("intact", partitions(1)).await;
    let lost_drop = RangeCommand::DropTopic(deleted.id);
    broker.ranges.delete(deleted.partitions[0], lost_drop).await.unwrap();
    for topic in [&deleted, &intact] {
        broker.deleter.drop_topic(topic.clone(), None).await.unwrap();
    }
    broker.retention().apply(own_ms()).await;
    let kept = Vec::from_iter(broker.catalog().view().kept_topics().map(|kept| kept.topic.id));
    assert_eq!(kept, [intact.id]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_is_not_stored_succeeds_only_if_its_topic_is_gone() {
    let store = Store::new().await;
    let broker = &store.broker;
    let topic = store.topic("t", partitions(1)).await;
    let scope = topic.database.into();
    let commit = || {
        let set = ReaderChange::Set(PartitionId::new(topic.id.0, 0), committed(3));
        broker.committed_offsets.change(scope, "reader", vec![set])
    };
    let coordinator = broker.catalog().view().coordinator_range(scope).unwrap();
    let lost_drop = RangeCommand::DropTopic(topic.id);
    broker.ranges.delete(coordinator, lost_drop).await.unwrap();
    assert_eq!(commit().await, Err(OffsetStoreError::LostDrop([topic.id].into())));

    broker.deleter.drop_topic(topic.clone(), None).await.unwrap();
    assert_eq!(commit().await, Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_only_another_range_has_deleted_is_kept_until_the_backup_has_saved_it() {
    let store = Store::new().await;
    let broker = &store.broker;
    let start_backup = BackupCommand::Schedule(Some(Default::default()));
    broker.catalog().propose(start_backup.into()).await.unwrap();
    let wide = store.topic("wide", partitions(2)).await;
    let topic = store.topic("t", partitions(1)).await;
    let other = *wide.partitions.iter().find(|of| **of != topic.partitions[0]).unwrap();
    let lost_drop = RangeCommand::DropTopic(topic.id);
    broker.ranges.delete(other, lost_drop).await.unwrap();
    broker.deleter.drop_topic(topic.clone(), None).await.unwrap();
    broker.retention().apply(own_ms()).await;
    assert!(broker.catalog().view().kept_topic(topic.id).is_some());

    let topics = [topic.id].into();
    let other = broker.backup.led_range(other).await.unwrap();
    assert!(other.final_offsets(&topics, broker.catalog()).await.unwrap().is_some());
    broker.backup.release(topics.clone()).await.unwrap();
    assert!(other.final_offsets(&topics, broker.catalog()).await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_lets_old_records_go_and_nothing_else() {
    let store = Store::new().await;
    let hour_ms = 60 * 60 * 1000;
    let spec = TopicSpec {
        retain_ms: Some(hour_ms),
        ..partitions(1)
    };
    let short = store.topic("short", spec).await;
    let kept = store.topic("kept", partitions(1)).await;
    for topic in [&short, &kept] {
        store
            .broker
            .appender
            .append(vec![to(topic, 0, batch_at(&[5; 3]))])
            .await
            .await[0]
            .clone()
            .unwrap();
    }
    let now = own_ms();
    let start = |topic| store.broker.local.offsets(topic, 0).unwrap().log_start;
    store.broker.retention().apply(now + hour_ms as i64 / 2).await;
    assert_eq!((start(&short), start(&kept)), (Offset(0), Offset(0)));
    store.broker.retention().apply(now + 2 * hour_ms as i64).await;
    assert_eq!((start(&short), start(&kept)), (Offset(3), Offset(0)));
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_by_bytes_keeps_the_configured_size() {
    let store = Store::new().await;
    let spec = TopicSpec {
        retain_bytes: Some(10_000),
        ..partitions(1)
    };
    let topic = store.topic("t", spec).await;
    for _ in 0..300 {
        store
            .broker
            .appender
            .append(vec![to(&topic, 0, batch_at(&[5; 3]))])
            .await
            .await[0]
            .clone()
            .unwrap();
    }
    let before = store.broker.local.offsets(&topic, 0).unwrap();
    assert!(before.size > 20_000);
    store.broker.retention().apply(own_ms()).await;
    let after = store.broker.local.offsets(&topic, 0).unwrap();
    assert!((10_000..=14_000).contains(&after.size), "{}", after.size);
    assert_eq!(after.log_end, before.log_end);
}

#[tokio::test(flavor = "multi_thread")]
async fn producer_ids_are_never_given_twice() {
    let mut store = Store::new().await;
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..3 {
        for _ in 0..1500 {
            assert!(seen.insert(store.broker.producer_ids.issue().await.unwrap()));
        }
        store = store.crash().await;
    }
}

/// Regression: when two clocks disagree, records get the later clock's time, and that time expired all producers.
#[tokio::test(flavor = "multi_thread")]
async fn a_retry_is_recognised_while_clocks_disagree() {
    let store = Store::new().await;
    let topic = store.topic("orders", partitions(1)).await;
    let bytes = batch_of(BatchBuilder::new().producer(7, 0, 0), &[1]);
    let mut offsets = Vec::new();
    for _ in 0..2 {
        let appended = store
            .broker
            .appender
            .append(vec![to(&topic, 0, bytes.clone())])
            .await
            .await;
        offsets.push(appended.into_iter().next().unwrap().unwrap().base_offset);
        let month = 30 * 24 * 60 * 60 * 1000;
        store.broker.parts.clock.compare(&[own_ms() + month]);
    }
    assert_eq!(offsets, [Offset(0), Offset(0)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_may_still_replay_a_partition_holds_back_its_tombstones() {
    let store = Store::new().await;
    let topic = store.topic("t", partitions(1)).await;
    let id = PartitionId::new(topic.id.0, 0);
    assert!(store.logs.get(id).is_none());
    assert_eq!(compacted_end(&store.logs, &store.broker.ranges, id), Offset(0));
}
