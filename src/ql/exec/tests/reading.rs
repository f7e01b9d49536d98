//! The clauses of READ, and PRODUCE.

use super::*;
use crate::ErrorKind;
use crate::exec::scan::MAX_SEARCHES;
use crate::exec::{MAX_WAITING_PARTITIONS, Note};
use futures::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;

/// A batch of records with these keys and values.
fn records(records: &[(Option<&str>, &str)]) -> Bytes {
    let mut builder = BatchBuilder::new();
    for (key, value) in records {
        let record = NewRecord {
            timestamp: 1_000,
            key: key.map(str::as_bytes),
            value: Some(value.as_bytes()),
            ..NewRecord::default()
        };
        builder.push(record).unwrap();
    }
    builder.build().unwrap()
}

/// Twelve batches of five messages.
async fn with_sixty_messages() -> Store {
    let store = Store::with_topic().await;
    for n in 0..12 {
        let batch = values(&format!("{n}-"), 5, Compression::Lz4);
        store.produce("orders", n % 3, batch).await;
    }
    store
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_follow_each_other_without_gaps_or_repeats() {
    let store = with_sixty_messages().await;
    let (all, end) = store.read("").await;
    assert_eq!((all.len(), &end[..]), (60, &[20, 20, 20][..]));
    for limit in [1, 7, 60] {
        let mut paged = Vec::new();
        let mut next = vec![0; 3];
        while next != end {
            let (page, then) = store.read(&format!("AFTER {next:?} LIMIT {limit}")).await;
            assert_eq!(page.len(), limit.min(60 - paged.len()));
            paged.extend(page);
            next = then;
        }
        assert_eq!(paged, all, "LIMIT {limit}");
    }
    // Partitions that are not read keep their positions.
    let (keys, next) = store.read("PARTITION 1 AFTER [3, 4, 5] LIMIT 2").await;
    assert_eq!((keys, next), (vec!["5".to_owned(), "6".to_owned()], vec![3, 6, 5]));
    assert_eq!(store.read("AFTER [99, 99, 99]").await, (vec![], end));
    let refused = store.refusal("READ FROM orders AFTER [1, 2, 3, 4]").await;
    assert_eq!(refused, "4 positions are given, but orders has 3 partitions");
}

#[tokio::test(flavor = "multi_thread")]
async fn last_reads_the_newest_messages_the_oldest_first() {
    let store = with_sixty_messages().await;
    let (all, end) = store.read("").await;
    for last in [0, 1, 7, 60, 99] {
        let newest = all[all.len() - last.min(60)..].to_vec();
        assert_eq!(
            store.read(&format!("LAST {last}")).await,
            (newest, end.clone()),
            "LAST {last}"
        );
    }
    let (keys, _) = store.read("PARTITION 0 AFTER 18 LAST 5").await;
    assert_eq!(keys, ["19", "20"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn since_begins_with_the_first_message_appended_then_or_later() {
    let store = Store::with_topic().await;
    store.produce("orders", 0, values("a", 2, Compression::None)).await;
    let before = store.broker.now_ms();
    while store.broker.now_ms() == before {
        tokio::task::yield_now().await;
    }
    store.produce("orders", 0, values("b", 1, Compression::None)).await;
    store.produce("orders", 2, values("c", 1, Compression::None)).await;
    let then = jiff::Timestamp::from_millisecond(before + 1).unwrap();
    let (keys, next) = store.read(&format!("SINCE datetime '{then}'")).await;
    assert_eq!((keys, next), (vec!["0:3".to_owned(), "2:1".to_owned()], vec![3, 0, 1]));
    assert_eq!(store.read("SINCE 1h").await.0.len(), 4);
    assert_eq!(store.read("SINCE datetime '9000-01-01T00:00:00Z'").await.0.len(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn where_finds_messages_by_key_and_text() {
    let store = Store::with_topic().await;
    let batch = records(&[
        (Some("c-17"), "120.00"),
        (Some("c-42"), "19.99"),
        (Some("c-17"), "7.50"),
    ]);
    store.produce("orders", 0, batch).await;
    store.produce("orders", 2, records(&[(None, "no key")])).await;
    // c-17 belongs to partition 1.
    store
        .text("CREATE orders = { customer: 'c-17', note: 'first order' }")
        .await;
    for (clauses, found) in [
        ("WHERE key = 'c-17'", "0:1 0:3 1:1"),
        ("WHERE key = 0x632d3137", "0:1 0:3 1:1"),
        ("WHERE key = 'c-17' AND value CONTAINS 'order'", "1:1"),
        ("WHERE value CONTAINS '19.99'", "0:2"),
        ("WHERE key = NULL", "2:1"),
        ("WHERE key = 'c-17' LIMIT 2", "0:1 0:3"),
        ("WHERE key = 'c-17' LAST 1", "1:1"),
        ("WHERE key = 'c-17' LAST 2", "0:3 1:1"),
        ("WHERE key = 'c-17' PARTITION 0 AFTER 1", "3"),
        ("WHERE key = 'c-1'", ""),
    ] {
        assert_eq!(store.read(clauses).await.0.join(" "), found, "{clauses}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unfinished_search_tells_where_to_continue() {
    let store = Store::with_topic().await;
    for n in 0..21 {
        let batch = values(&"x".repeat(1000), 10, Compression::None);
        store.produce("orders", n % 3, batch).await;
    }
    store.produce("orders", 1, values("needle", 1, Compression::None)).await;
    let mut next = vec![0; 3];
    let mut searches = 0;
    let found = loop {
        let script = format!("READ FROM shop.orders.orders AFTER {next:?} WHERE value CONTAINS 'needle'");
        let Some(Outcome::Records {
            records,
            next: then,
            notes,
            ..
        }) = store.run(&script).await.unwrap().pop()
        else {
            panic!("{script}")
        };
        searches += 1;
        if let Some(record) = records.first() {
            break record.key.clone();
        }
        assert!(
            matches!(notes[..], [Note::Unfinished { newest: false, .. }]),
            "{notes:?}"
        );
        let then: Vec<u64> = then.iter().map(|position| position.0).collect();
        assert_ne!(then, next);
        next = then;
    };
    assert_eq!(found, "1:71");
    assert!(searches > 1);
    let text = store.text("READ FROM orders WHERE value CONTAINS 'needle'").await;
    assert!(
        text.starts_with("-- unfinished: ") && text.contains("\n-- next: ["),
        "{text}"
    );
    // A search from the end finds the message at once.
    assert_eq!(store.read("WHERE value CONTAINS 'needle' LAST 1").await.0, ["1:71"]);
    let text = store
        .text("READ FROM orders WHERE value CONTAINS 'nothing' LAST 1")
        .await;
    assert!(text.contains("only the newest messages were searched"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pages_of_a_read_equal_one_large_response() {
    let mut store = Store::with_topic().await;
    for n in 0..24 {
        // Partition 2 has few messages, so a search gets ahead there.
        let partition = if n % 11 == 0 { 2 } else { n % 2 };
        let batch = values(&"x".repeat(1000), 10, Compression::None);
        store.produce("orders", partition, batch).await;
    }
    for clauses in [
        "LIMIT 1000",
        "LIMIT 133",
        "LAST 133",
        "PARTITION 1 AFTER 7 LAST 1000",
        "AFTER [3, 4] UNTIL [95, 77] LIMIT 1000",
        "WHERE value CONTAINS '3' LIMIT 17",
        "WHERE value CONTAINS '3' LAST 17",
        "WHERE value CONTAINS 'x' LAST 200",
    ] {
        let engine = Arc::get_mut(&mut store.engine).unwrap();
        engine.response_bytes = usize::MAX;
        engine.reader.scanner.search_bytes = usize::MAX;
        let (expected, _) = store.read(clauses).await;
        let engine = Arc::get_mut(&mut store.engine).unwrap();
        engine.response_bytes = 17_000;
        engine.reader.scanner.search_bytes = 1;
        let mut pages: Vec<Vec<String>> = Vec::new();
        let mut next = Some(format!("READ FROM shop.orders.orders {clauses}"));
        while let Some(script) = next.take() {
            let Some(Outcome::Records { records, notes, .. }) = store.run(&script).await.unwrap().pop() else {
                panic!("{script}")
            };
            pages.push(records.into_iter().map(|record| record.key).collect());
            if let [Note::Unfinished { rest, .. }] = &notes[..] {
                assert_ne!(*rest, Some(script));
                next = rest.clone();
            }
        }
        if clauses.contains("LAST") {
            pages.reverse();
        }
        assert!(pages.len() > 1, "{clauses}");
        assert_eq!(pages.concat(), expected, "{clauses}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_without_time_still_reads_a_batch() {
    let mut store = Store::with_topic().await;
    Arc::get_mut(&mut store.engine).unwrap().reader.scanner.search_time = Duration::ZERO;
    for prefix in ["a", "b", "c"] {
        store.produce("orders", 0, values(prefix, 5, Compression::Lz4)).await;
    }
    let mut next = vec![0; 3];
    for end in [5, 10, 15] {
        let search = format!("PARTITION 0 AFTER {next:?} WHERE value CONTAINS 'x'");
        next = store.read(&search).await.1;
        assert_eq!(next, [end, 0, 0]);
    }
    let last = async |text: &str| {
        let search = format!("PARTITION 0 WHERE value CONTAINS '{text}' LAST 1");
        store.read(&search).await.0
    };
    assert_eq!(last("c").await, ["15"]);
    assert!(last("b").await.is_empty(), "it is not in the newest batch");
}

#[tokio::test(flavor = "multi_thread")]
async fn many_searches_take_turns() {
    let store = with_sixty_messages().await;
    let turns = store
        .engine
        .reader
        .scanner
        .searches
        .acquire_many(MAX_SEARCHES as u32)
        .await
        .unwrap();
    let search = store.read("WHERE value CONTAINS '11-'");
    tokio::pin!(search);
    let early = tokio::time::timeout(Duration::from_millis(100), &mut search).await;
    assert!(early.is_err(), "no turn is free");
    assert_eq!(store.read("LIMIT 1").await.0.len(), 1);
    drop(turns);
    assert_eq!(search.await.0.len(), 5);
}

/// Regression test: they waited for a leader of the dropped partitions, and then advised trying again.
#[tokio::test(flavor = "multi_thread")]
async fn statements_that_are_overtaken_by_a_drop_say_so() {
    let store = with_sixty_messages().await;
    store
        .done("DEFINE GROUP 'q' ON TOPIC shop.orders.orders ACK DEADLINE 1h")
        .await;
    store
        .text("READ FROM orders PARTITION 0 FOR CONSUMER 'q' LIMIT 1")
        .await;
    // Without their ranges, the statements wait until the drop.
    store.range_starter.abort();
    let ranges: BTreeSet<_> = store.topic("orders").partitions.iter().copied().collect();
    for range in ranges {
        store.host.stop(range).await.unwrap();
    }
    let statements = [
        "READ FROM orders",
        "READ FROM orders FOR CONSUMER 'q'",
        "READ OFFSETS FROM orders",
        "ACK orders PARTITION 0 FOR CONSUMER 'q' AT 1",
        "PRODUCE INTO orders { partition: 0 }",
        "TRIM TOPIC orders TO LATEST",
    ];
    let mut refusals = join_all(statements.map(|statement| store.refusal(statement)));
    let early = tokio::time::timeout(Duration::from_millis(100), &mut refusals).await;
    assert!(early.is_err(), "there is no leader");
    store.done("DROP TOPIC shop.orders.orders").await;
    for (statement, refusal) in statements.iter().zip(refusals.await) {
        let overtaken = if statement.starts_with("PRODUCE") {
            "the topic has changed; this was not done, try it again"
        } else {
            "the topic was dropped during the statement"
        };
        // On a slow machine, a statement can begin only after the drop.
        let expected = [overtaken, "the topic orders does not exist"];
        assert!(expected.contains(&refusal.as_str()), "{statement}: {refusal}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_waits_for_the_first_message() {
    const SHORT: Duration = Duration::from_millis(100);
    let store = Store::with_topic().await;
    let waits = |clauses: &str| {
        let engine = store.engine.clone();
        let script = format!("READ FROM shop.orders.orders {clauses} WAIT 30s");
        let read = async move {
            engine
                .execute(by(Subject::Anonymous), script.into(), Parameters::new())
                .await
        };
        tokio::spawn(read)
    };
    let mut reads = [
        "AFTER [0, 0, 0]",
        "FOR CONSUMER 'c'",
        "LAST 5",
        "WHERE value CONTAINS 'b'",
    ]
    .map(waits);
    for read in &mut reads {
        assert!(tokio::time::timeout(SHORT, read).await.is_err(), "there is no message");
    }
    store.produce("orders", 2, values("a", 1, Compression::None)).await;
    let [after, consumer, last, mut filtered] = reads;
    for read in [after, consumer, last] {
        assert_eq!(keys(read.await.unwrap()), (vec!["2:1".to_owned()], vec![0, 0, 1]));
    }
    assert!(tokio::time::timeout(SHORT, &mut filtered).await.is_err(), "none with b");
    store.produce("orders", 0, values("b", 1, Compression::None)).await;
    assert_eq!(keys(filtered.await.unwrap()), (vec!["0:1".to_owned()], vec![1, 0, 1]));
    assert_eq!(
        store.read("AFTER [0, 0, 0] LIMIT 0 WAIT 30s").await,
        (vec![], vec![0, 0, 0])
    );
    // The reader's committed offset has advanced.
    assert_eq!(store.read("FOR CONSUMER 'c' WAIT 30s").await.0, ["0:1"]);

    // A READ on a stopping node does not wait.
    let mut read = waits("AFTER [1, 0, 1]");
    assert!(
        tokio::time::timeout(SHORT, &mut read).await.is_err(),
        "there is no message"
    );
    store.engine.stop_waiting();
    assert_eq!(keys(read.await.unwrap()), (vec![], vec![1, 0, 1]));
}

/// Regression test: these reads waited until their time was up.
#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_read_notices_that_its_topic_has_grown_or_is_dropped() {
    let store = Store::with_topic().await;
    #[expect(
        clippy::async_yields_async,
        reason = "the caller awaits the result after it has changed the topic"
    )]
    let waits = async |statement: &str| {
        let engine = store.engine.clone();
        let script = format!("USE shop.orders; {statement} WAIT 30s");
        let mut read = tokio::spawn(async move {
            engine
                .execute(by(Subject::Anonymous), script.into(), Parameters::new())
                .await
        });
        let early = tokio::time::timeout(Duration::from_millis(100), &mut read).await;
        assert!(early.is_err(), "there is no message");
        tokio::time::timeout(Duration::from_secs(20), read).map(|ended| ended.expect("before its time is up").unwrap())
    };

    let read = waits("READ FROM orders").await;
    store.done("ALTER TOPIC shop.orders.orders PARTITIONS 4").await;
    store.done("PRODUCE INTO shop.orders.orders { partition: 3 }").await;
    assert_eq!(keys(read.await), (vec!["3:1".to_owned()], vec![0, 0, 0, 1]));

    let reads = [
        waits("READ FROM plain").await,
        waits("READ FROM plain FOR CONSUMER 'c'").await,
        waits("READ BATCHES FROM plain OFFSETS [[0, 0]]").await,
    ];
    store.done("DROP TOPIC shop.orders.plain").await;
    for read in reads {
        let error = read.await.unwrap_err().to_string();
        assert!(
            error.contains("does not exist") || error.contains("was dropped"),
            "{error}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_memory_of_waiting_reads_is_limited() {
    let store = Store::with_topic().await;
    // The limit on watched partitions has capacity for two more.
    let others = store
        .engine
        .waits
        .try_take(Default::default(), MAX_WAITING_PARTITIONS - 2)
        .unwrap();
    let refused = store.refusal("READ FROM orders WAIT 30s").await;
    assert_eq!(refused, "too many READs are waiting for messages; try again later");
    assert_eq!(store.read("").await.0.len(), 0);
    assert_eq!(store.read("PARTITION 0 WAIT 0s").await.0.len(), 0);
    drop(others);
    assert_eq!(store.read("WAIT 0s").await.0.len(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_misses_nothing_when_its_client_disconnects() {
    let store = Store::with_topic().await;
    let run = |caller: Caller, script: &str| {
        let engine = store.engine.clone();
        let script = Bytes::copy_from_slice(script.as_bytes());
        tokio::spawn(async move { engine.execute(caller, script, Parameters::new()).await })
    };
    // A disconnect ends the wait of a READ.
    let caller = by(Subject::Anonymous);
    let waiting = run(caller.clone(), "READ FROM shop.orders.orders FOR CONSUMER 'c' WAIT 30s");
    caller.disconnected.cancel();
    let ended = tokio::time::timeout(Duration::from_secs(20), waiting).await;
    assert!(ended.expect("before its time is up").unwrap().is_ok());
    // After a disconnect, the rest of the script runs, but skips its READs.
    store.produce("orders", 0, values("a", 1, Compression::None)).await;
    let script = "READ FROM shop.orders.orders FOR CONSUMER 'c'; PRODUCE INTO shop.orders.orders { partition: 0 }";
    let outcomes = run(caller, script).await.unwrap().unwrap();
    assert_eq!((outcomes.len(), &outcomes[0]), (2, &Outcome::Done));
    assert_eq!(store.read("FOR CONSUMER 'c'").await.0, ["0:1", "0:2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_positions_for_the_next_read_count_towards_the_response() {
    let store = Store::with_topic().await;
    store.text("DEFINE TOPIC wide PARTITIONS 1000").await;
    let reads = |count| {
        format!(
            "USE NAMESPACE shop DATABASE orders; {}",
            "READ FROM wide LIMIT 0; ".repeat(count)
        )
    };
    // Each read has 8,000 bytes of positions.
    assert_eq!(store.run(&reads(8)).await.unwrap().len(), 9);
    let refused = store.run(&reads(10)).await.unwrap_err();
    assert_eq!(refused.kind, ErrorKind::ResponseTooLarge(RESPONSE_BYTES));
}

#[tokio::test(flavor = "multi_thread")]
async fn produce_writes_a_record_like_a_kafka_client() {
    let store = Store::with_topic().await;
    let created = store
        .text("PRODUCE INTO orders { key: 'c-17', value: '120.00', headers: { source: 'web', empty: NULL } }")
        .await;
    let start = "1:1: { appended: T, partition: 1, position: 1, value: { headers: [{ key: 'empty', value: NULL }, \
                 { key: 'source', value: 0x776562 }], key: 0x632d3137, timestamp: datetime '";
    assert!(
        created.starts_with(start) && created.ends_with("', value: 0x3132302e3030 } }\n"),
        "{created}"
    );
    assert_eq!(store.text("READ FROM orders").await, created);
    let json = store
        .text("PRODUCE INTO orders { value: { a: 1 }, partition: 2 }")
        .await;
    assert!(
        json.starts_with("2:1: ") && json.contains("key: NULL") && json.contains("value: 0x7b2261223a317d }"),
        "{json}"
    );
    let empty = store.text("PRODUCE INTO plain {}").await;
    assert!(empty.starts_with("1: ") && empty.contains("value: NULL"), "{empty}");
    let refused = store.refusal("PRODUCE INTO orders { partition: 3 }").await;
    assert_eq!(refused, "the partition 3 of orders does not exist");
    let large = format!(
        "ALTER TOPIC plain MAX BYTES 100; PRODUCE INTO plain {{ value: '{}' }}",
        "x".repeat(200)
    );
    let refused = store.refusal(&large).await;
    assert!(
        refused.starts_with("a message is larger than the 100 bytes"),
        "{refused}"
    );
}
