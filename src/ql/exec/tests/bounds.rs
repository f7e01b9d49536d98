//! A statement is refused, or reserves memory, before it expands its values.

use super::*;
use crate::{ErrorKind, MAX_SCRIPT, Value};
use connections::NoMemory;

/// Runs a script with the parameter `$p`. Returns its error, and the most memory that it has reserved.
async fn run_with(store: &Store, script: &str, parameter: Value) -> (Option<ErrorKind>, usize) {
    let caller = by(Subject::Anonymous);
    let reservation = caller.reservation.clone();
    let script = format!("USE shop.orders; {script}");
    let parameters = Parameters::from([("p".to_owned(), parameter)]);
    let result = store.engine.execute(caller, script.into(), parameters).await;
    (result.err().map(|failure| failure.error.kind), reservation.peak_bytes())
}

fn controls(count: usize) -> String {
    "\u{1}".repeat(count)
}

#[tokio::test(flavor = "multi_thread")]
async fn values_that_grow_too_much_as_json_are_refused_by_the_parser() {
    let store = Store::with_topic().await;
    let uses = "$p,".repeat(4000);
    for script in [
        format!("PRODUCE INTO plain {{ value: [{uses}] }}"),
        format!("PRODUCE INTO plain [{{ headers: {{ h: [{uses}] }} }}]"),
        format!("INSERT INTO plain (a) VALUES ($p){}", ", ($p)".repeat(3999)),
        format!(
            "INSERT INTO plain ('{}') VALUES (1){}",
            controls(4000),
            ", (1)".repeat(3999)
        ),
        format!("READ FROM plain WHERE key = [{uses}]"),
        format!("DROP GROUP '{}'", controls(MAX_SCRIPT / 4)),
        format!("CREATE plain = {{ '{}': 1 }}", controls(MAX_SCRIPT / 4)),
    ] {
        let (error, _) = run_with(&store, &script, controls(4000).into()).await;
        assert!(error == Some(ErrorKind::TooManyEscapes(MAX_SCRIPT)), "{script:.30}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_statement_reserves_what_its_values_expand_to() {
    let store = Store::with_topic().await;
    let typed = Value::Array(vec![Value::Bytes(Bytes::new()); 600]);
    for (script, parameter) in [
        ("CREATE plain = { a: $p }", controls(100_000).into()),
        ("CREATE plain = $p", Value::object([("x".repeat(1000), typed)])),
        // The result has the record in hexadecimal.
        ("PRODUCE INTO plain { value: $p }", "x".repeat(200_000).into()),
    ] {
        let (error, reserved) = run_with(&store, script, parameter).await;
        assert_eq!(error, None, "{script}");
        assert!(reserved >= 600_000, "{script}: {reserved}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_by_key_reserves_the_messages_that_it_decodes() {
    let store = Store::with_topic().await;
    let objects = Value::Array(vec![Value::object([("a", Value::Null)]); 5000]);
    assert_eq!(run_with(&store, "CREATE plain = { a: $p }", objects).await.0, None);
    let (error, reserved) = run_with(&store, "READ FROM plain WHERE key = $p", "other".into()).await;
    assert_eq!(error, None);
    assert!(reserved >= 5000 * 700, "{reserved}");
}

#[tokio::test]
async fn the_parser_stops_copying_when_no_memory_is_free() {
    let reservation = ResponseReservation::default();
    reservation.try_reserve(connections::MAX_RESPONSE_MEMORY).unwrap();
    // A parser that reserved only at the end would report the syntax error.
    let script = Bytes::from(format!("CREATE t = {{ a: [{}] }} and", "$p,".repeat(100)));
    let parameters = Parameters::from([("p".to_owned(), "x".repeat(100_000).into())]);
    let error = crate::exec::parse_within(&reservation, &script, &parameters)
        .await
        .unwrap_err();
    assert_eq!(error.kind, NoMemory::TooLarge.into());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_whose_header_miscounts_its_records_is_refused() {
    let store = Store::with_topic().await;
    for (count, last_offset_delta) in [(1i32, 0i32), (1, 2), (0, 2), (-1, 2), (4, 3)] {
        let mut batch = values("v", 3, Compression::None).to_vec();
        batch[23..27].copy_from_slice(&last_offset_delta.to_be_bytes());
        batch[57..61].copy_from_slice(&count.to_be_bytes());
        let crc = record::batch_crc(&batch);
        batch[17..21].copy_from_slice(&crc.to_be_bytes());
        let (error, _) = run_with(
            &store,
            "PRODUCE INTO plain BATCHES [[0, $p]]",
            Value::Bytes(batch.into()),
        )
        .await;
        assert!(
            matches!(error, Some(ErrorKind::RefusedRecord { .. })),
            "{count}: {error:?}"
        );
    }
    assert_eq!(store.text("READ FROM plain").await, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_may_exceed_the_limit_of_its_topic_and_the_default() {
    let store = Store::with_topic().await;
    let batch = values(&"v".repeat(10_000), 200, Compression::None);
    let (error, _) = run_with(&store, "PRODUCE INTO plain BATCHES [[0, $p]]", Value::Bytes(batch)).await;
    assert_eq!(error, None);
    assert_eq!(keys(store.run("READ FROM shop.orders.plain LAST 1").await).0, ["200"]);
}
