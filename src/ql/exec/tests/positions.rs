//! A position belongs to one topic, and each read that continues at one says what it has missed.

use super::*;
use crate::exec::Note;
use crate::{ErrorDetails, Reason};

const FIVE: &str = "INSERT INTO plain (n) VALUES (1), (2), (3), (4), (5)";

/// The positions that a read of `plain` returns, the number of lapsed messages, and the topic's id.
async fn read(store: &Store, clauses: &str) -> (String, u64, u64) {
    let script = format!("READ FROM shop.orders.plain {clauses}");
    let Some(Outcome::Records {
        records,
        notes,
        topic_id,
        ..
    }) = store.run(&script).await.unwrap().pop()
    else {
        panic!("{script}")
    };
    let lapsed = notes.iter().map(|note| match note {
        Note::Lapsed { passed_over, .. } => *passed_over,
        _ => 0,
    });
    let positions = records.iter().map(|record| &*record.key).collect();
    (positions, lapsed.sum(), topic_id.unwrap())
}

#[tokio::test]
async fn a_continuation_fails_in_another_topic_of_the_same_name() {
    let store = Store::with_topic().await;
    let group = "DEFINE GROUP 'g' ON TOPIC plain ACK DEADLINE 1h";
    store.text(&format!("{FIVE}; {group}")).await;
    let (_, _, id) = read(&store, "LIMIT 3").await;
    assert_eq!(read(&store, "FOR CONSUMER 'g'").await, ("1".into(), 0, id));
    assert_eq!(read(&store, &format!("AFTER [3] TOPIC ID {id}")).await.0, "45");
    store
        .text(&format!("DROP TOPIC plain; DEFINE TOPIC plain; {FIVE}; {group}"))
        .await;
    let (_, _, new_id) = read(&store, "FOR CONSUMER 'g'").await;
    for script in [
        format!("READ FROM plain AFTER [3] TOPIC ID {id}"),
        format!("READ FROM plain AFTER [3] TOPIC ID {id} WAIT 1s"),
        format!("ACK plain TOPIC ID {id} FOR CONSUMER 'g' AT 1"),
        format!("NACK plain TOPIC ID {id} FOR CONSUMER 'g' AT 1"),
    ] {
        let error = store.run(&format!("USE shop.orders; {script}")).await.unwrap_err();
        assert_eq!(ErrorDetails::from(&error).reason, Reason::UnknownTopic, "{script}");
    }
    let ack = format!("ACK plain TOPIC ID {new_id} FOR CONSUMER 'g' AT 1");
    assert_eq!(store.text(&ack).await, "1\n");
    assert!(
        store
            .text("READ FROM plain AFTER 9")
            .await
            .starts_with("-- beyond the end")
    );
}

#[tokio::test]
async fn each_read_that_continues_reports_what_was_trimmed_ahead_of_it() {
    let store = Store::with_topic().await;
    store.text("READ FROM plain FOR CONSUMER 'early'").await;
    store.text(&format!("{FIVE}; TRIM TOPIC plain TO POSITION 3")).await;
    for (clauses, positions, lapsed) in [
        ("AFTER 1", "45", 2),
        ("AFTER [0]", "45", 3),
        ("AFTER 1 WAIT 1s", "45", 2),
        ("AFTER 1 WHERE value CONTAINS '5'", "5", 2),
        ("AFTER 1 UNTIL [2]", "", 1),
        ("AFTER 1 LAST 3", "45", 2),
        ("AFTER 1 FOR CONSUMER 'moved'", "45", 2),
        ("FOR CONSUMER 'early'", "45", 3),
        // These have missed nothing that they asked for.
        ("", "45", 0),
        ("AFTER 3", "45", 0),
        ("LAST 3", "45", 0),
        ("AFTER 1 LAST 2", "45", 0),
        ("FOR CONSUMER 'new'", "45", 0),
    ] {
        let found = read(&store, clauses).await;
        assert_eq!((&*found.0, found.1), (positions, lapsed), "{clauses}");
    }
}

#[tokio::test]
async fn a_queue_counts_the_jobs_that_were_deleted_before_they_were_finished() {
    let mut store = Store::with_topic().await;
    store.raise_version().await;
    let define = |name| format!("DEFINE GROUP '{name}' ON TOPIC plain ACK DEADLINE 1h IN FLIGHT 3");
    store.text(&format!("{}; {FIVE}; {FIVE}", define("g"))).await;
    assert_eq!(read(&store, "FOR CONSUMER 'g'").await.0, "123");
    // Job 1 is finished, 2 waits again, and a worker still has 3.
    store
        .text("ACK plain FOR CONSUMER 'g' AT 1; NACK plain FOR CONSUMER 'g' AT 2; TRIM TOPIC plain TO POSITION 6")
        .await;
    store.text(&define("later")).await;
    let assert_counts = async |store: &Store| {
        let queues = store.text("INFO FOR QUEUES").await;
        assert!(queues.contains("lapsed: 4, name: 'g'"), "{queues}");
        assert_eq!(queues.matches("lapsed").count(), 1, "{queues}");
    };
    assert_counts(&store).await;
    let (positions, lapsed, _) = read(&store, "FOR CONSUMER 'g'").await;
    assert_eq!((&*positions, lapsed), ("7", 4));
    assert_eq!(read(&store, "FOR CONSUMER 'g'").await.1, 0);
    store = store.restart().await;
    store.text("ALTER GROUP 'later' ON TOPIC plain START AT 1").await;
    assert_eq!(read(&store, "FOR CONSUMER 'later'").await.1, 0);
    read(&store, "FOR CONSUMER 'g'").await;
    assert_counts(&store).await;
}
