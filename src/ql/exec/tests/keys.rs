//! A key means the same on each way of writing and searching.

use super::*;
use crate::exec::partition_of;

#[tokio::test]
async fn bytes_in_the_by_field_are_placed_like_a_kafka_key_in_new_topics_only() {
    let store = Store::with_topic().await;
    store.text("DEFINE TOPIC old PARTITIONS 12 BY k").await;
    store.raise_version().await;
    store.text("DEFINE TOPIC new PARTITIONS 12 BY k").await;
    let store = store.restart().await;
    let (raw, printed) = (partition_of(b"\xca\xfe", 12), partition_of(b"0xcafe", 12));
    assert_ne!(raw, printed);
    for (topic, by_field) in [("old", printed), ("new", raw)] {
        let script = format!("CREATE {topic} = {{ k: 0xcafe }}; PRODUCE INTO {topic} {{ key: 0xcafe }}");
        store.text(&script).await;
        let found = keys(
            store
                .run(&format!("READ FROM shop.orders.{topic} WHERE key = 0xcafe"))
                .await,
        )
        .0;
        let mut partitions: Vec<u32> = found
            .iter()
            .map(|key| key.split(':').next().unwrap().parse().unwrap())
            .collect();
        partitions.sort();
        assert_eq!(partitions, [by_field.min(raw), by_field.max(raw)], "{topic}");
    }
}

#[tokio::test]
async fn a_search_finds_a_key_of_any_type_as_create_and_produce_store_it() {
    let store = Store::with_topic().await;
    for key in [
        "dec 1.50",
        "uuid '9f2c4e1a-70bb-43d5-a1c6-e2f480937d55'",
        "[1, 'a']",
        "7",
    ] {
        let script = format!("CREATE orders = {{ customer: {key} }}; PRODUCE INTO orders {{ key: {key} }}");
        store.text(&script).await;
        assert_eq!(store.read(&format!("WHERE key = {key}")).await.0.len(), 2, "{key}");
    }
}

#[tokio::test]
async fn a_search_finds_text_that_json_has_escaped() {
    let store = Store::with_topic().await;
    store
        .text(
            r#"CREATE plain = { says: 'a "b"\nc' };
               PRODUCE INTO plain { value: '{"name": "M\\u00fcller", "url": "a\\/b"}' };
               PRODUCE INTO plain { value: 'C:\\new "unclosed' }"#,
        )
        .await;
    for (text, found) in [
        (r#""b"\nc"#, vec!["1"]),
        (r#""name": "Müller""#, vec!["2"]),
        ("a/b", vec!["2"]),
        (r"M\\u00fcller", vec!["2"]),
        (r"C:\\new", vec!["3"]),
        ("Muller", vec![]),
    ] {
        let script = format!("READ FROM shop.orders.plain WHERE value CONTAINS '{text}'");
        assert_eq!(keys(store.run(&script).await).0, found, "{text}");
    }
}
