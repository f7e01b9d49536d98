//! RESET GROUP.

use super::groups::settle;
use super::*;
use broker::{CommittedOffset, ReaderChange};
use cluster::catalog::Scope;
use consumer_groups::GroupAddress;
use partition_log::Offset;

/// Sets the committed offsets of the group `billing` in `orders`.
async fn commit(store: &Store, positions: &[(u32, i64)]) {
    let topic = store.topic("orders");
    let change = |(index, offset): &(u32, i64)| {
        let id = PartitionId {
            topic: topic.id,
            index: *index,
        };
        let position = CommittedOffset {
            offset: *offset,
            ..CommittedOffset::default()
        };
        ReaderChange::Set(id, position)
    };
    let changes = positions.iter().map(change).collect();
    let changed = store
        .broker
        .committed_offsets
        .change(topic.database.into(), "kafka:billing", changes);
    changed.await.unwrap();
}

/// The committed offsets of the group in `orders`, by partition.
async fn positions(store: &Store) -> Vec<i64> {
    let database = store.topic("orders").database;
    let positions = store
        .broker
        .committed_offsets
        .of_reader(database.into(), "kafka:billing")
        .await
        .unwrap();
    positions.iter().map(|(_, position)| position.offset).collect()
}

/// A store with four messages in partition 0 and three in partition 2. The group has read one message of partition 0,
/// and all of partition 2.
async fn with_group() -> Store {
    let store = Store::with_topic().await;
    store.produce("orders", 0, values("v", 4, Compression::None)).await;
    store.produce("orders", 2, values("v", 3, Compression::None)).await;
    commit(&store, &[(0, 1), (2, 3)]).await;
    store
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_is_reset_to_each_kind_of_target() {
    let store = with_group().await;
    let earliest = "[{ from: 1, lag: 4, partition: 0, to: 0 }, { lag: 0, partition: 1, to: 0 }, \
                    { from: 3, lag: 3, partition: 2, to: 0 }]\n";
    let shown = store.text("RESET GROUP 'billing' ON orders TO EARLIEST PREVIEW").await;
    assert_eq!((&*shown, positions(&store).await), (earliest, vec![1, 3]));
    let done = store.text("RESET GROUP 'billing' ON orders TO EARLIEST").await;
    assert_eq!((&*done, positions(&store).await), (earliest, vec![0, 0, 0]));
    for (clauses, expected) in [
        ("PARTITION 0 TO POSITION 2", [2, 0, 0]),
        ("TO LATEST", [4, 0, 3]),
        ("PARTITION 2 TO TIME 1h", [4, 0, 0]),
        ("TO TIME datetime '9000-01-01T00:00:00Z'", [4, 0, 3]),
    ] {
        store
            .text(&format!("RESET GROUP 'kafka:billing' ON orders {clauses}"))
            .await;
        assert_eq!(positions(&store).await, expected, "{clauses}");
    }
    // A reset never goes before the log start, because consumers can't begin with a deleted message.
    let topic = store.topic("orders");
    store
        .broker
        .deleter
        .delete_records(&topic, 0, Some(Offset(3)))
        .await
        .unwrap();
    let kept = store
        .text("RESET GROUP 'billing' ON orders PARTITION 0 TO EARLIEST")
        .await;
    assert_eq!(kept, "[{ from: 4, lag: 1, partition: 0, to: 3 }]\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_that_makes_no_sense_is_refused() {
    let store = with_group().await;
    for (script, message) in [
        (
            "RESET GROUP 'biling' ON orders TO LATEST",
            "the group biling does not exist",
        ),
        (
            "RESET GROUP 'billing' ON orders PARTITION 0 TO POSITION 9",
            "the position 9 does not exist yet; the last is 4",
        ),
        (
            "RESET GROUP 'billing' ON orders TO POSITION 1",
            "orders has 3 partitions, each with positions of its own; name one with PARTITION",
        ),
        (
            "RESET GROUP 'billing' ON orders PARTITION 3 TO LATEST",
            "the partition 3 of orders does not exist",
        ),
    ] {
        assert_eq!(store.refusal(script).await, message, "{script}");
    }
    let address = GroupAddress::new("billing", Scope::Database(store.topic("orders").database));
    settle(&store, &address).await;
    let refused = store.refusal("RESET GROUP 'billing' ON orders TO LATEST").await;
    assert!(refused.starts_with("billing has members"), "{refused}");
    store.text("RESET GROUP 'billing' ON orders TO LATEST PREVIEW").await;
    assert_eq!(positions(&store).await, [1, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_viewer_may_only_preview_a_reset() {
    let store = with_group().await;
    let users = "BEGIN; DEFINE USER root ROLE owner PASSWORD 'a long one'; \
                 DEFINE USER eve ON shop.orders ROLE viewer PASSWORD 'another'; \
                 DEFINE USER ada ON shop.orders ROLE editor PASSWORD 'a third one'; COMMIT";
    store.done(users).await;
    let eve = Subject::User(store.auth.authenticate("eve", b"another", &ORIGIN).await.unwrap());
    let reset = "RESET GROUP 'billing' ON orders TO LATEST";
    store.run_as(eve.clone(), &format!("{reset} PREVIEW")).await.unwrap();
    let refused = store.run_as(eve, reset).await.unwrap_err();
    assert!(
        refused.to_string().contains("GRANT read ON GROUP 'billing' TO eve"),
        "{refused}"
    );
    assert_eq!(positions(&store).await, [1, 3]);
    let ada = Subject::User(store.auth.authenticate("ada", b"a third one", &ORIGIN).await.unwrap());
    store.run_as(ada, reset).await.unwrap();
    assert_eq!(positions(&store).await, [4, 0, 3]);
}

#[tokio::test]
async fn the_offsets_of_a_script_stay_and_those_of_kafka_clients_expire() {
    let store = Store::with_topic().await;
    store.raise_version().await;
    store.text("CREATE plain = {}").await;
    let topic = store.topic("plain");
    let offsets = &store.broker.committed_offsets;
    for group in ["client", "reset", "taken"] {
        let set = ReaderChange::Set(PartitionId::new(topic.id.0, 0), Default::default());
        let reader = format!("kafka:{group}");
        offsets.change(topic.database.into(), &reader, vec![set]).await.unwrap();
    }
    store
        .text(
            "RESET GROUP 'reset' ON plain TO LATEST;
             COMMIT GROUP 'taken' ON plain OFFSETS [[0, 0, 1]];
             COMMIT GROUP 'export' ON plain OFFSETS [[0, NONE, 1]]; RESET GROUP 'export' ON plain TO EARLIEST;
             RESET NEW GROUP 'created' ON plain TO LATEST;
             READ FROM plain FOR CONSUMER 'kafka:read'",
        )
        .await;
    let in_a_year = store.broker.now_ms() + 365 * 86_400_000;
    store.engine.groups.coordinator.expire(in_a_year).await;
    assert_eq!(
        offsets.local_readers(topic.database.into(), |_| true),
        ["kafka:created", "kafka:export", "kafka:read", "kafka:taken"]
    );
}
