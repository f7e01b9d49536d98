//! Named readers and their committed offsets.

use super::*;
use crate::exec::Note;
use broker::{CommittedOffset, ReaderChange};
use partition_log::Offset;
use std::collections::BTreeSet;

async fn info(store: &Store, topic: &str) -> String {
    store.text(&format!("INFO FOR TOPIC {topic}")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_goes_on_where_it_stopped() {
    let store = Store::with_topic().await;
    store.text("INSERT INTO plain (n) VALUES (1), (2), (3)").await;
    let next = |n: u32| format!("{n}: {{ appended: T, position: {n}, value: {{ n: {n} }} }}\n");
    let read = "READ FROM plain FOR CONSUMER 'c' LIMIT 2";
    assert_eq!(store.text(read).await, next(1) + &next(2));
    assert!(
        info(&store, "plain")
            .await
            .contains("consumers: { c: { lag: 1, position: 2 } }, first: 1, last: 3")
    );
    let store = store.restart().await;
    assert_eq!(store.text(read).await, next(3));
    assert_eq!(store.text(read).await, "");
    // Another reader has its own committed offset. AFTER sets that offset.
    assert_eq!(store.text("READ FROM plain FOR CONSUMER 'd' LIMIT 1").await, next(1));
    assert_eq!(
        store.text("READ FROM plain FOR CONSUMER 'c' AFTER 1 LIMIT 1").await,
        next(2)
    );
    assert_eq!(store.text(read).await, next(3));
    assert_eq!(store.text("READ FROM plain FOR CONSUMER 'c' AFTER 0 LIMIT 0").await, "");
    assert!(
        info(&store, "plain")
            .await
            .contains("{ c: { lag: 3, position: 0 }, d: { lag: 2, position: 1 } }")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_with_the_longest_id_is_a_reader() {
    let store = Store::with_topic().await;
    let read = |length| format!("READ FROM plain FOR CONSUMER 'kafka:{}'", "g".repeat(length));
    assert_eq!(store.text(&read(1024)).await, "");
    let refused = store.refusal(&read(1025)).await;
    assert_eq!(refused, "a reader's name must have 1 to 1030 bytes");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kafka_group_and_its_named_reader_share_their_committed_offsets() {
    let store = Store::with_topic().await;
    store.produce("orders", 1, values("v", 3, Compression::Zstd)).await;
    let topic = store.topic("orders");
    let id = PartitionId {
        topic: topic.id,
        index: 1,
    };
    let committed = CommittedOffset {
        offset: 2,
        leader_epoch: 1,
        metadata: "m".to_owned(),
        commit_ms: 5,
        has_short_name: None,
        retention_seconds: None,
    };
    let change = vec![ReaderChange::Set(id, committed)];
    store
        .broker
        .committed_offsets
        .change(topic.database.into(), "kafka:billing", change)
        .await
        .unwrap();
    assert!(
        info(&store, "orders")
            .await
            .contains("consumers: { 'kafka:billing': { lag: 1, position: 2 } }, first: 1, last: 3, partition: 1 }")
    );
    let read = store.text("READ FROM orders FOR CONSUMER 'kafka:billing'").await;
    assert_eq!((read.lines().count(), read.starts_with("1:3: ")), (1, true), "{read}");
    let positions = store
        .broker
        .committed_offsets
        .of_reader(topic.database.into(), "kafka:billing")
        .await
        .unwrap();
    assert_eq!(
        positions.iter().map(|(id, p)| (id.index, p.offset)).collect::<Vec<_>>(),
        [(1, 3)]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_of_other_scopes_appear_in_the_topics_they_read_with_their_full_names() {
    let store = Store::with_topic().await;
    store.text("INSERT INTO plain (n) VALUES (1), (2), (3), (4)").await;
    let groups = [("g", 1), ("@:g", 2), ("@shop:g", 3)];
    for (name, count) in groups {
        let read = format!("READ FROM plain FOR CONSUMER 'kafka:{name}' LIMIT {count}");
        assert_eq!(store.text(&read).await.lines().count(), count);
    }
    let reported = info(&store, "plain").await;
    for (name, count) in groups {
        let expected = format!("'kafka:{name}': {{ lag: {}, position: {count} }}", 4 - count);
        assert!(reported.contains(&expected), "{reported}");
    }

    let users = "BEGIN; DEFINE USER root ROLE owner PASSWORD 'a long one'; \
                 DEFINE USER ada ON NAMESPACE shop ROLE editor PASSWORD 'another'; COMMIT";
    store.done(users).await;
    let ada = Subject::User(store.auth.authenticate("ada", b"another", &ORIGIN).await.unwrap());
    let outcomes = store.run_as(ada, "INFO FOR TOPIC shop.orders.plain").await.unwrap();
    let reported = outcomes[0].to_string();
    let seen = groups.map(|(name, _)| reported.contains(&format!("'kafka:{name}'")));
    assert_eq!(seen, [true, false, true], "{reported}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_of_several_partitions_moves_in_those_it_read() {
    let store = Store::with_topic().await;
    for partition in 0..3 {
        store
            .produce("orders", partition, values("v", 2, Compression::None))
            .await;
    }
    let mut seen = BTreeSet::new();
    for _ in 0..6 {
        let read = store.text("READ FROM orders FOR CONSUMER 'c' LIMIT 1").await;
        assert!(seen.insert(read.split(' ').next().unwrap().to_owned()), "{read}");
    }
    assert_eq!(store.text("READ FROM orders FOR CONSUMER 'c'").await, "");
    assert_eq!(Vec::from_iter(&seen), ["0:1:", "0:2:", "1:1:", "1:2:", "2:1:", "2:2:"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_of_one_name_share_messages_and_none_is_read_twice() {
    let store = Store::with_topic().await;
    for n in 0..10 {
        store
            .produce("plain", 0, values(&format!("{n}-"), 20, Compression::None))
            .await;
    }
    let mut readers = tokio::task::JoinSet::new();
    for _ in 0..4 {
        let engine = store.engine.clone();
        readers.spawn(async move {
            let mut positions = Vec::new();
            loop {
                let script = b"USE NAMESPACE shop DATABASE orders; READ FROM plain FOR CONSUMER 'c' LIMIT 7";
                let outcomes = match engine
                    .execute(by(Subject::Anonymous), Bytes::from_static(script), Parameters::new())
                    .await
                {
                    Ok(outcomes) => outcomes,
                    // Concurrent readers changed the committed offset too often, and nothing was read.
                    Err(error) if error.code() == crate::Code::Retry => continue,
                    Err(error) => panic!("{error}"),
                };
                let Outcome::Records { records, .. } = &outcomes[1] else {
                    panic!("{outcomes:?}")
                };
                if records.is_empty() {
                    return positions;
                }
                positions.extend(records.iter().map(|record| record.key.parse::<u32>().unwrap()));
            }
        });
    }
    let mut all: Vec<u32> = readers.join_all().await.concat();
    all.sort_unstable();
    assert_eq!(all, Vec::from_iter(1..=200));
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_messages_are_reported_once() {
    let store = Store::with_topic().await;
    store.text("INSERT INTO plain (n) VALUES (1), (2), (3), (4), (5)").await;
    store.text("READ FROM plain FOR CONSUMER 'c' LIMIT 1").await;
    let topic = store.topic("plain");
    store
        .broker
        .deleter
        .delete_records(&topic, 0, Some(Offset(3)))
        .await
        .unwrap();
    let lapsed = Note::Lapsed {
        consumer: "c".to_owned(),
        partition: 0,
        passed_over: 2,
    };
    let script = "USE NAMESPACE shop DATABASE orders; READ FROM plain FOR CONSUMER 'c' LIMIT 1";
    let first = store.run(script).await.unwrap();
    assert!(
        matches!(&first[1], Outcome::Records { records, notes, .. } if records[0].key == "4" && *notes == [lapsed]),
        "{first:?}"
    );
    let second = store.run(script).await.unwrap();
    assert!(
        matches!(&second[1], Outcome::Records { records, notes, .. } if records[0].key == "5" && notes.is_empty()),
        "{second:?}"
    );
    // Removed messages are reported even if no message is left, but not to new readers.
    store.text("CREATE plain = {}").await;
    store.broker.deleter.delete_records(&topic, 0, None).await.unwrap();
    let text = "-- lapsed: 1 messages of partition 0 were deleted before c read them\n";
    assert_eq!(store.text("READ FROM plain FOR CONSUMER 'c'").await, text);
    assert_eq!(store.text("READ FROM plain FOR CONSUMER 'c'").await, "");
    assert_eq!(
        store.text("READ FROM plain FOR CONSUMER 'new'; READ FROM plain").await,
        ""
    );
    assert_eq!(
        store
            .text("CREATE plain = { n: 7 }; READ FROM plain FOR CONSUMER 'new'")
            .await
            .lines()
            .count(),
        2
    );
}

/// Regression: new messages below the committed offset were skipped without a note.
#[tokio::test(flavor = "multi_thread")]
async fn a_committed_offset_beyond_the_end_is_reported_and_reset() {
    let store = Store::with_topic().await;
    store.text("INSERT INTO plain (n) VALUES (1), (2)").await;
    let topic = store.topic("plain");
    let id = PartitionId {
        topic: topic.id,
        index: 0,
    };
    let position = CommittedOffset {
        offset: 9,
        leader_epoch: -1,
        metadata: String::new(),
        commit_ms: 5,
        has_short_name: None,
        retention_seconds: None,
    };
    let change = vec![ReaderChange::Set(id, position)];
    store
        .broker
        .committed_offsets
        .change(topic.database.into(), "c", change)
        .await
        .unwrap();
    let read = "READ FROM plain FOR CONSUMER 'c'";
    let response = store.text(read).await;
    assert!(
        response.contains("c was at position 9 of partition 0, whose last message is 2"),
        "{response}"
    );
    assert_eq!(store.text(read).await, "");
    store.text("CREATE plain = { n: 3 }").await;
    assert!(store.text(read).await.contains("n: 3"));
}

#[tokio::test(flavor = "multi_thread")]
async fn lag_counts_what_can_still_be_read_in_every_partition() {
    let store = Store::with_topic().await;
    store.produce("orders", 0, values("v", 5, Compression::None)).await;
    store.produce("orders", 1, values("v", 2, Compression::None)).await;
    let topic = store.topic("orders");
    store
        .text("READ FROM orders PARTITION 0 LIMIT 1 FOR CONSUMER 'c'")
        .await;
    store
        .broker
        .deleter
        .delete_records(&topic, 0, Some(Offset(3)))
        .await
        .unwrap();
    let reported = info(&store, "orders").await;
    assert!(
        reported.contains("c: { lag: 2, position: 1 }"),
        "three of four are deleted: {reported}"
    );
    assert!(
        reported.contains("c: { lag: 2 }"),
        "nothing is read of partition 1: {reported}"
    );
}
