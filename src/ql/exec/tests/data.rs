//! Appending and reading messages.

use super::*;
use crate::{ErrorKind, Value};
use partition_log::Offset;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn a_kafka_record_reads_as_its_parts() {
    let store = Store::with_topic().await;
    let mut builder = BatchBuilder::new();
    builder
        .push(NewRecord {
            timestamp: 1_792_669_547_184,
            key: Some(b"c-17"),
            value: Some(b"120.00"),
            headers: &[("source", Some(b"web"))],
        })
        .unwrap();
    builder
        .push(NewRecord {
            timestamp: -1,
            key: None,
            value: None,
            headers: &[("empty", None)],
        })
        .unwrap();
    store.produce("orders", 1, builder.build().unwrap()).await;
    assert_eq!(
        store.text("READ FROM orders PARTITION 1 LIMIT 1;").await,
        "1: { appended: T, position: 1, value: { headers: [{ key: 'source', value: 0x776562 }], key: \
         0x632d3137, timestamp: datetime '2026-10-22T11:45:47.184Z', value: 0x3132302e3030 } }\n"
    );
    assert_eq!(
        store.text("READ FROM orders PARTITION 1 AFTER 1;").await,
        "2: { appended: T, position: 2, value: { headers: [{ key: 'empty', value: NULL }], key: NULL, timestamp: \
         NULL, value: NULL } }\n"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_reads_as_it_was_written_also_after_a_restart() {
    let store = Store::with_topic().await;
    let value = "{ at: datetime '2026-10-22T11:45:47.225Z', for: 1h30m, id: \
        uuid '9f2c4e1a-70bb-43d5-a1c6-e2f480937d55', list: [1, 2.5, NULL, { b: 0x00ff }], total: dec 19.90 }";
    let created = store.text(&format!("CREATE plain = {value};")).await;
    assert_eq!(created, format!("1: {{ appended: T, position: 1, value: {value} }}\n"));
    assert_eq!(store.text("READ FROM plain;").await, created);
    let store = store.restart().await;
    assert_eq!(store.text("READ FROM plain;").await, created);
    store
        .done("USE NAMESPACE shop DATABASE orders; CREATE plain = { a: NONE };")
        .await;
    assert_eq!(
        store.text("READ FROM plain AFTER 1").await,
        "2: { appended: T, position: 2, value: {} }\n"
    );
}

/// Regression: `appended` was 9223372036854775807.
#[tokio::test(flavor = "multi_thread")]
async fn messages_whose_append_time_was_lost_show_their_own_time() {
    let config = HostConfig {
        checkpoint_interval: Duration::from_millis(50),
        ..HostConfig::default()
    };
    let store = Store::open_with(Arc::new(MemoryFs::new(1)), config).await;
    store
        .done(
            "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; \
            DEFINE TOPIC orders PARTITIONS 2 BY id",
        )
        .await;
    for partition in 0..2 {
        store
            .produce("orders", partition, values("v", 2, Compression::None))
            .await;
    }
    // Once the checkpoint is saved, a restart no longer replays the messages from the write-ahead log.
    let saved = |store: &Store| {
        let logs = log_checkpoints(&store.meta).unwrap();
        logs.iter().filter(|(_, log)| log.log_end == Offset(2)).count()
    };
    while saved(&store) < 2 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let files = store.stop().await;
    let topics = Path::new("/store/topics");
    for file in files.list(topics).unwrap() {
        if file.name.ends_with(".index") {
            files.remove(&topics.join(file.name)).unwrap();
        }
    }
    let store = Store::open(files).await;
    let outcomes = store.run("READ FROM shop.orders.orders").await.unwrap();
    let read = outcomes[0].to_string();
    let times = read
        .matches("{ appended: datetime '1970-01-01T00:00:01.000Z', ")
        .count();
    assert_eq!(times, 4, "{read}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kafka_consumer_gets_plain_json_without_a_key() {
    let store = Store::with_topic().await;
    store.text("CREATE orders = { customer: 'c-42', total: 19.99 };").await;
    let topic = store.topic("orders");
    let (_, slice) = store.broker.local.read_for_test(&topic, 0, Offset(0), 1 << 20).unwrap();
    let stored = broker::testing::store::content(&slice);
    let mut reader = record::RecordReader::new(&stored, 1 << 20).unwrap();
    assert_eq!(reader.header().timestamp_type(), record::TimestampType::LogAppendTime);
    let record = reader.next().unwrap().unwrap();
    assert_eq!((record.key, record.headers.len()), (None, 0));
    assert_eq!(record.value, Some(&br#"{"customer":"c-42","total":19.99}"#[..]));
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_are_placed_by_their_field_and_in_turn_without_it() {
    let store = Store::with_topic().await;
    assert_eq!(
        store
            .text(
                "INSERT INTO orders (customer, n) VALUES ('c-42', 1), ('c-17', 2), ('c-42', 3); \
                CREATE orders = { customer: 'c-17' }"
            )
            .await,
        "0:1: { appended: T, partition: 0, position: 1, value: { customer: 'c-42', n: 1 } }
1:1: { appended: T, partition: 1, position: 1, value: { customer: 'c-17', n: 2 } }
0:2: { appended: T, partition: 0, position: 2, value: { customer: 'c-42', n: 3 } }
1:2: { appended: T, partition: 1, position: 2, value: { customer: 'c-17' } }\n"
    );
    let turns = store.text("INSERT INTO orders (n) VALUES (1), (2), (3), (4);").await;
    let keys: Vec<&str> = turns.lines().map(|line| &line[..3]).collect();
    assert_eq!(keys, ["0:3", "1:3", "2:1", "0:4"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_are_merged_by_append_time_each_in_its_order() {
    let store = Store::with_topic().await;
    for (n, partition) in [2, 0, 0, 1, 2, 0].into_iter().enumerate() {
        store
            .produce("orders", partition, values(&format!("{n}-"), 2, Compression::None))
            .await;
    }
    let read = store
        .run("USE NAMESPACE shop DATABASE orders; READ FROM orders")
        .await
        .unwrap();
    let Outcome::Records { records, .. } = &read[1] else {
        panic!("{read:?}")
    };
    assert_eq!(records.len(), 12);
    let times: Vec<String> = records
        .iter()
        .map(|record| record.fields["appended"].to_string())
        .collect();
    assert!(times.is_sorted(), "{times:?}");
    for partition in 0..3 {
        let positions: Vec<&Value> = records
            .iter()
            .filter(|record| record.fields["partition"] == Value::Int(partition))
            .map(|record| &record.fields["position"])
            .collect();
        let expected: Vec<Value> = (1..=positions.len() as i64).map(Value::Int).collect();
        assert_eq!(positions, expected.iter().collect::<Vec<_>>());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_and_positions_fall_inside_batches_of_every_codec() {
    let store = Store::with_topic().await;
    use Compression::{Gzip, Lz4, None, SnappyRaw, Zstd};
    for codec in [None, Gzip, SnappyRaw, Lz4, Zstd] {
        store.produce("plain", 0, values("v", 4, codec)).await;
    }
    for after in 0..=20u64 {
        for limit in [0, 1, 3, 4, 5, 30] {
            let text = store
                .text(&format!("READ FROM plain AFTER {after} LIMIT {limit};"))
                .await;
            let expected: Vec<String> = (after + 1..=20)
                .take(limit)
                .map(|position| format!("{position}:"))
                .collect();
            let found: Vec<&str> = text.lines().map(|line| line.split(' ').next().unwrap()).collect();
            assert_eq!(found, expected, "AFTER {after} LIMIT {limit}");
        }
    }
    let last = store.text("READ FROM plain AFTER 19").await;
    assert!(last.contains("value: 0x7633 }"), "{last}");
}

#[tokio::test(flavor = "multi_thread")]
async fn unsupported_topic_statements_are_refused() {
    let store = Store::with_topic().await;
    store.text("DEFINE TOPIC small MAX BYTES 10").await;
    for (script, message) in [
        (
            "CREATE small = { a: 'too long' }",
            "a message is larger than the 10 bytes the topic small accepts",
        ),
        (
            "CREATE plain:'id' = {}",
            "the topic plain is append-only: messages can't be changed, and the store assigns their positions",
        ),
        (
            "UPDATE plain = {}",
            "the topic plain is append-only: messages can't be changed, and the store assigns their positions",
        ),
        (
            "DELETE FROM plain:1",
            "the topic plain is append-only: messages can't be changed, and the store assigns their positions",
        ),
        ("CREATE nowhere = {}", "the topic nowhere does not exist"),
        ("READ FROM nowhere", "the topic nowhere does not exist"),
        (
            "READ FROM orders PARTITION 3",
            "the partition 3 of orders does not exist",
        ),
        (
            "READ FROM orders AFTER 1",
            "orders has 3 partitions, each with positions of its own; name one with PARTITION, or give a position for \
             each: AFTER [..]",
        ),
        (
            "READ FROM plain FOR CONSUMER 'c' AFTER 1",
            "the position 1 does not exist yet; the last is 0",
        ),
    ] {
        assert_eq!(store.refusal(script).await, message, "{script}");
    }
    assert_eq!(store.text("READ FROM small; READ FROM plain").await, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_are_limited_but_always_make_progress() {
    let store = Store::with_topic().await;
    store.text("ALTER TOPIC plain MAX BYTES 100000000").await;
    // Each message takes 40 % of a response.
    let third = "x".repeat(RESPONSE_BYTES * 2 / 5);
    for _ in 0..3 {
        store.text(&format!("CREATE plain = {{ a: '{third}' }}")).await;
    }
    let found = |text: &str| text.lines().filter(|line| !line.starts_with("-- ")).count();
    assert_eq!(found(&store.text("READ FROM plain").await), 2);
    assert_eq!(found(&store.text("READ FROM plain AFTER 2").await), 1);
    let twice = store
        .run("USE NAMESPACE shop DATABASE orders; READ FROM plain LIMIT 2; READ FROM plain;")
        .await;
    assert_eq!(twice.unwrap_err().kind, ErrorKind::ResponseTooLarge(RESPONSE_BYTES));
    // A Kafka client's batch may hold a single message that is larger than a response.
    let large = vec![b'x'; RESPONSE_BYTES + 1];
    let mut builder = BatchBuilder::new();
    builder
        .push(NewRecord {
            timestamp: 1,
            value: Some(&large),
            ..NewRecord::default()
        })
        .unwrap();
    store.produce("orders", 0, builder.build().unwrap()).await;
    assert_eq!(found(&store.text("READ FROM orders").await), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn headers_and_empty_messages_count_towards_the_response_limit() {
    let store = Store::with_topic().await;
    let found = |text: &str| text.lines().filter(|line| !line.starts_with("-- ")).count();
    let third = vec![b'x'; RESPONSE_BYTES * 2 / 5];
    let mut builder = BatchBuilder::new();
    for _ in 0..3 {
        builder
            .push(NewRecord {
                timestamp: 1,
                headers: &[("large", Some(&third[..]))],
                ..NewRecord::default()
            })
            .unwrap();
    }
    store.produce("orders", 0, builder.build().unwrap()).await;
    assert_eq!(found(&store.text("READ FROM orders PARTITION 0").await), 2);
    assert_eq!(found(&store.text("READ FROM orders PARTITION 0 AFTER 2").await), 1);
    // A small message counts for more than its bytes in a response, and so does each header.
    store
        .produce("orders", 1, values("v", RESPONSE_BYTES / 256, Compression::None))
        .await;
    let first = found(&store.text("READ FROM orders PARTITION 1 LIMIT 1000").await);
    assert!((100..RESPONSE_BYTES / 256).contains(&first), "{first}");
    let headers: Vec<(&str, Option<&[u8]>)> = vec![("h", None); RESPONSE_BYTES / 256 / 2];
    let mut builder = BatchBuilder::new();
    for _ in 0..2 {
        builder
            .push(NewRecord {
                timestamp: 1,
                headers: &headers,
                ..NewRecord::default()
            })
            .unwrap();
    }
    store.produce("orders", 2, builder.build().unwrap()).await;
    assert_eq!(found(&store.text("READ FROM orders PARTITION 2").await), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_insert_is_split_into_batches_within_the_limit() {
    const LIMIT: i64 = 100_000;
    let store = Store::with_topic().await;
    store.text(&format!("ALTER TOPIC plain MAX BYTES {LIMIT}")).await;
    let rows: Vec<String> = (1..=10).map(|n| format!("({n}, '{}')", "x".repeat(30_000))).collect();
    let created = store
        .text(&format!("INSERT INTO plain (n, text) VALUES {}", rows.join(", ")))
        .await;
    for (at, line) in created.lines().enumerate() {
        let n = at + 1;
        let expected = format!("{n}: {{ appended: T, position: {n}, value: {{ n: {n}, text: 'x");
        assert!(line.starts_with(&expected), "{}", &line[..100]);
    }
    assert_eq!(created.lines().count(), 10);
    let (_, slice) = store
        .broker
        .local
        .read_for_test(&store.topic("plain"), 0, Offset(0), 1 << 20)
        .unwrap();
    let stored = broker::testing::store::content(&slice);
    let mut counts = Vec::new();
    let mut rest = &stored[..];
    while !rest.is_empty() {
        let header = BatchHeader::parse(rest).unwrap();
        assert!(header.batch_len() <= LIMIT, "{}", header.batch_len());
        counts.push(header.record_count);
        rest = &rest[header.batch_len() as usize..];
    }
    assert_eq!(counts, [3, 3, 3, 1]);
    // The stored messages have the positions that were returned.
    let third = store.text("READ FROM plain AFTER 3 LIMIT 1").await;
    assert!(
        third.starts_with("4: { appended: T, position: 4, value: { n: 4,"),
        "{}",
        &third[..100]
    );
    // A message that fills the limit is accepted, although its batch also has a header.
    let full = "x".repeat(LIMIT as usize - r#"{"text":""}"#.len());
    store
        .text(&format!("INSERT INTO plain (text) VALUES ('{full}'), ('{full}')"))
        .await;
}

/// Regression: an INSERT into a partition without a leader had an unknown outcome, and repeating the statement
/// duplicated the messages of the other partitions.
#[tokio::test(flavor = "multi_thread")]
async fn an_insert_waits_for_a_partition_without_a_leader() {
    let store = Store::with_topic().await;
    let topic = store.topic("orders");
    let stopped = topic.partitions[0];
    assert!(topic.partitions.iter().any(|range| *range != stopped), "{topic:?}");
    store.host.stop(stopped).await.unwrap();
    let held = |index: u32| {
        let offsets = store.broker.local.offsets(&topic, index);
        offsets.is_ok_and(|offsets| offsets.high_watermark > Offset(0))
    };
    let rows: Vec<String> = (0..20).map(|n| format!("('c-{n}')")).collect();
    let insert = format!("INSERT INTO orders (customer) VALUES {}", rows.join(", "));
    let leads_again = async {
        while !(1..3).any(held) {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        // Sleep longer than a single append waits for a leader.
        tokio::time::sleep(broker::BrokerConfig::default().range_wait + std::time::Duration::from_millis(500)).await;
        store.start_ranges().await;
    };
    let (reported, ()) = tokio::join!(store.text(&insert), leads_again);
    assert_eq!(reported.matches("customer: 'c-").count(), 20, "{reported}");
    let read = store.text("READ FROM orders LIMIT 100").await;
    for n in 0..20 {
        assert_eq!(read.matches(&format!("'c-{n}'")).count(), 1, "{read}");
    }
}
