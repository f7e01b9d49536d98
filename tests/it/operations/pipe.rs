//! `tessaridb produce` and `tessaridb consume`, and their statements.

mod consume;
mod faults;
mod files;
mod flags;
mod round_trip;
mod stream;

use crate::support::requests::idempotent_batch;
use harness::paths::broker;
use harness::process::Process;
use std::fmt::Display;
use std::io::{Seek, Write};
use std::ops::Range;
use std::process::Command;

/// A node with the topics `one` and `three`, which have that many partitions.
fn node() -> Process {
    node_with(&[])
}

fn node_with(flags: &[&str]) -> Process {
    let node = Process::start(&[&["--kafka-plain-names"], flags].concat());
    node.script("DEFINE TOPIC one; DEFINE TOPIC three PARTITIONS 3");
    node
}

/// `port` may be followed by further addresses.
fn command(port: impl Display, arguments: &str) -> Command {
    let mut command = Command::new(broker());
    command.args(arguments.split(' ')).arg(format!("--at=localhost:{port}"));
    command
}

/// Returns the exit status, the output and the errors.
fn run(port: impl Display, arguments: &str, input: &str) -> (i32, String, String) {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(input.as_bytes()).unwrap();
    file.rewind().unwrap();
    let output = command(port, arguments).stdin(file).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

#[track_caller]
fn succeed(port: impl Display, arguments: &str, input: &str) -> String {
    let (status, output, errors) = run(port, arguments, input);
    assert_eq!(status, 0, "{errors}");
    output
}

#[track_caller]
fn fail(port: impl Display, arguments: &str, input: &str, reason: &str) -> String {
    let (status, _, errors) = run(port, arguments, input);
    assert!(status == 1 && errors.contains(reason), "{status}: {errors}");
    errors
}

fn stored(node: &Process, topic: &str) -> String {
    succeed(node.http, &format!("consume {topic} --from-beginning --until-end"), "")
}

#[test]
fn lines_keep_their_bytes_and_order_in_batches_that_the_topic_accepts() {
    let node = node();
    node.script("DEFINE TOPIC `a.b.c` MAX BYTES 2000");
    let input = (0..20_000).map(|n| n.to_string() + "\n").collect::<String>() + "\n\r.\n\0last";
    succeed(node.http, "produce a.b.c", &input);
    assert!(stored(&node, "a.b.c") == input + "\n");
    fail(node.http, "produce missing", "", "does not exist");
}

#[test]
fn exactly_the_lines_before_a_bad_one_are_stored() {
    let node = node();
    node.script("DEFINE TOPIC keyed COMPACT MAX BYTES 200");
    let large = format!(r#"{{"key":"k","value":"{:200}"}}"#, "");
    let cases = [
        ("text", "expected an object"),
        (r#"{"key":"k"}"#, "missing field `value`"),
        (r#"{"value":"v","amount":1}"#, "unknown field `amount`"),
        (r#"{"value":"v"}"#, "field key"),
        (r#"{"key":"k","value":"v","partition":1}"#, "--repartition"),
        (r#"{"key":"k","value":"v","timestamp":99999999999999}"#, "after.max.ms"),
        (
            r#"{"key":"k","value":"v","headers":[{"key":{"base64":"/w=="}}]}"#,
            "UTF-8",
        ),
        (&large, "200 bytes"),
    ];
    for (case, (bad, reason)) in cases.iter().enumerate() {
        let good = |value| format!(r#"{{"key":"{case}{value}","value":"{value}"}}"#);
        let input = format!("{}\n{}\n{bad}\n{}\n", good('a'), good('b'), good('c'));
        let errors = fail(node.http, "produce keyed --format json", &input, reason);
        assert!(
            errors.contains("line 3: ") && errors.contains("stored: lines 1 to 2; not"),
            "{errors}"
        );
    }
    assert_eq!(stored(&node, "keyed"), "a\nb\n".repeat(cases.len()));
}

#[test]
fn the_statement_takes_many_records_with_timestamps_and_repeated_headers() {
    let node = node();
    let (status, error) = node.try_script("PRODUCE INTO one [{}, { partition: 1 }]");
    assert!(status == 400 && error.contains("record 2: "), "{error}");
    let result = node.script(
        "PRODUCE INTO one [{ timestamp: NULL, headers: [{ key: 'h', value: 1 }, { key: 'h' }] }, { timestamp: 0 }]",
    );
    assert_eq!(result, "[{ first: 1, last: 2, partition: 0 }]\n");
    let expected = r#"{"partition":0,"offset":0,"timestamp":-1,"key":null,"value":null,"headers":[{"key":"h","value":"1"},{"key":"h","value":null}]}
{"partition":0,"offset":1,"timestamp":0,"key":null,"value":null,"headers":[]}
"#;
    assert_eq!(stored(&node, "one --format json"), expected);
}

#[test]
fn the_statement_of_a_producer_refuses_what_it_could_not_recognise_again() {
    let node = node();
    let opened = ql::parse_literal(node.script("PRODUCE INTO one NEW PRODUCER").trim()).unwrap();
    let &ql::Value::Int(producer) = opened.field("producer") else {
        panic!("{opened}")
    };
    let produce = |topic: &str, producer: i64, sequences: Range<i32>| {
        let row = |sequence| format!("[0, {}]", ql::Value::Bytes(idempotent_batch(producer, 0, sequence)));
        let rows = Vec::from_iter(sequences.map(row)).join(", ");
        node.try_script(&format!(
            "PRODUCE INTO {topic} ID {} BATCHES [{rows}]",
            opened.field("id")
        ))
    };
    let first = produce("one", producer, 0..5);
    assert!(first.1.contains("first: 1, last: 5"), "{first:?}");
    assert_eq!(produce("one", producer, 0..5), first);
    for (refused, status, why) in [
        (produce("one", producer, 5..11), 400, "at most 5 batches"),
        (produce("one", producer, 6..7), 409, "sequence"),
        (produce("one", -1, 0..1), 400, "must have a producer id"),
        (produce("one", i64::MAX, 0..1), 400, "never issued"),
        (produce("three", producer, 0..1), 400, "created again"),
    ] {
        assert!(refused.0 == status && refused.1.contains(why), "{refused:?}");
    }
    assert_eq!(stored(&node, "one").lines().count(), 5);
}
