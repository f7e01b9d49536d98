//! Declarations of compacted topics, and the keys of their messages.

use super::Store;
use crate::exec::leader_retry::wait_for_leaders;
use cluster::catalog::{CatalogCommand, CleanupPolicy, TopicChange};
use partition_log::Offset;
use record::RecordReader;

async fn assert_refused(store: &Store, script: &str, reason: &str) {
    let error = store.refusal(script).await;
    assert!(error.contains(reason), "{script}: {error}");
}

#[tokio::test]
async fn compact_and_retain_together_decide_the_policy() {
    let store = Store::with_topic().await;
    store.raise_version().await;
    for (script, policy) in [
        ("DEFINE TOPIC t COMPACT RETAIN 1d", CleanupPolicy::CompactDelete),
        ("ALTER TOPIC t RETAIN NONE", CleanupPolicy::Compact),
        ("ALTER TOPIC t RETAIN BYTES 5", CleanupPolicy::CompactDelete),
        ("ALTER TOPIC t COMPACT NONE", CleanupPolicy::Delete),
        ("ALTER TOPIC t COMPACT", CleanupPolicy::CompactDelete),
        ("ALTER TOPIC t COMPACT NONE", CleanupPolicy::Delete),
        (
            "BEGIN; ALTER TOPIC t COMPACT; ALTER TOPIC t RETAIN BYTES NONE; COMMIT",
            CleanupPolicy::Compact,
        ),
    ] {
        store.text(script).await;
        assert_eq!(store.topic("t").cleanup.policy, policy, "{script}");
    }
}

#[tokio::test]
async fn retention_without_effect_is_not_shown_and_not_revived() {
    let store = Store::with_topic().await;
    store.text("DEFINE TOPIC t COMPACT MAX LAG 2h").await;
    let topic = store.topic("t").id;
    let changes = vec![TopicChange::RetainMs(Some(1))];
    store
        .broker
        .declarations
        .declare(CatalogCommand::AlterTopic { topic, changes })
        .await
        .unwrap();
    let info = store.text("INFO FOR TOPIC t").await;
    let settings = "compact: { dirty_ratio: 0.5, max_lag: 2h, min_lag: 0s, segment: 168h, tombstones: 24h }";
    assert!(info.contains(settings) && !info.contains("retain"), "{info}");
    store.text("ALTER TOPIC t COMPACT NONE").await;
    assert_eq!(store.topic("t").retain_ms, None);
}

#[tokio::test]
async fn invalid_settings_of_compaction_are_refused() {
    let store = Store::with_topic().await;
    for (script, reason) in [
        ("DEFINE TOPIC t MIN LAG 1h", "add COMPACT"),
        ("DEFINE TOPIC t COMPACT DIRTY RATIO 1.5", "not between 0 and 1"),
        ("DEFINE TOPIC t COMPACT SEGMENT 0s", "at least 1ms"),
        ("DEFINE TOPIC t COMPACT MIN LAG 2h MAX LAG 1h", "exceeds the maximum"),
        (
            "DEFINE TOPIC t COMPACT MIN LAG 2h; ALTER TOPIC t MAX LAG 1h",
            "exceeds the maximum",
        ),
    ] {
        assert_refused(&store, script, reason).await;
    }
}

#[tokio::test]
async fn a_compacted_topic_refuses_messages_without_a_key() {
    let store = Store::with_topic().await;
    store.raise_version().await;
    store
        .text("ALTER TOPIC orders COMPACT; ALTER TOPIC plain COMPACT")
        .await;
    for (script, reason) in [
        ("INSERT INTO orders (customer) VALUES (1), (NULL)", "field customer"),
        ("CREATE plain = { a: 1 }", "no BY field"),
        ("PRODUCE INTO plain { value: 1 }", "field key"),
    ] {
        assert_refused(&store, script, reason).await;
    }
    assert!(!store.text("READ FROM orders").await.contains("position"));
}

#[tokio::test]
async fn a_tombstone_gets_the_key_and_the_partition_of_its_message() {
    let store = Store::with_topic().await;
    store.raise_version().await;
    store.text("ALTER TOPIC orders COMPACT").await;
    let keys = [
        "'a'",
        "7",
        "0x00ff",
        "dec 1.50",
        "[1, 'a']",
        "uuid '9f2c4e1a-70bb-43d5-a1c6-e2f480937d55'",
    ];
    for key in keys {
        let script = format!("CREATE orders = {{ customer: {key} }}; PRODUCE INTO orders {{ key: {key} }}");
        store.text(&script).await;
    }
    wait_for_leaders(&store.broker, &store.topic("orders"), 0..3)
        .await
        .unwrap();
    let mut stored = Vec::new();
    for index in 0..3 {
        let run = store
            .broker
            .queries
            .read_batches(&store.topic("orders"), index, Offset(0), 1 << 20)
            .await;
        for batch in run.unwrap().batches.into_iter().map(|batch| batch.bytes) {
            let mut records = RecordReader::new(&batch, 1 << 20).unwrap();
            stored.push((index, records.next().unwrap().unwrap().key.unwrap().to_vec()));
        }
    }
    assert_eq!(stored.len(), 2 * keys.len());
    assert!(stored.chunks(2).all(|pair| pair[0] == pair[1]), "{stored:?}");
}
