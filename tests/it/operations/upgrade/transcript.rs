//! Requests as lines of text, and transcripts of the responses that a release gave to them.
//!
//! ```text
//!   [as USER] REQUEST [| until TEXT] [| without FIELD..]
//! ```
//!
//! A request is TessariQL, or begins with `redis`, `kafka` or `move`. The default user is `root`. With `until`, the
//! request is repeated until the response contains the text. `without` names the fields that a transcript leaves out,
//! because they depend on the time or on the machine.
//!
//! The fixtures contain such lines, so an existing request must keep its meaning.

use super::{PASSWORD, checksum, kafka};
use crate::operations::migration_route::{Migrator, batch_at, source};
use crate::resp::wire::Wire as RespWire;
use crate::support::docs::read;
use harness::process::Process;
use harness::wait::eventually;
use serde_json::{Value, json};
use std::path::Path;
use storage::version::SUPPORTED_STORE_VERSION;

/// A transcript has only the checksum of a longer string.
const MAX_STRING_BYTES: usize = 500;

/// Sends a line until it succeeds, and returns the response.
pub fn run(node: &Process, line: &str) -> Value {
    let mut response = eventually(line, || send(node, line));
    let omitted = Vec::from_iter(option(line, "without ").split_whitespace());
    visit(&mut response, &|value| {
        if let Value::Object(fields) = value {
            fields.retain(|name, _| !omitted.contains(&name.as_str()));
        }
    });
    response
}

/// Runs the lines, and writes each of them to `file`, followed by its response.
pub fn record(node: &Process, lines: &[String], file: &Path) {
    let exchanges = Vec::from_iter(lines.iter().map(|line| format!("{line}\n{}\n", run(node, line))));
    std::fs::write(file, exchanges.join("\n")).expect("a file");
}

/// Repeats the requests of a transcript. Each response must have all that the recorded one has.
pub fn verify(node: &Process, file: &Path) {
    for exchange in read(file).split("\n\n") {
        let (line, recorded) = exchange.split_once('\n').expect("a request and a response");
        let mut recorded: Value = serde_json::from_str(recorded).expect("JSON");
        // A store whose version is not held must raise it to that of this build.
        if recorded["value"]["store_version_held"] != true
            && let Some(version) = recorded.pointer_mut("/value/store_version")
        {
            *version = SUPPORTED_STORE_VERSION.into();
        }
        // A node that has just started may still be electing leaders and loading groups.
        eventually(&format!("{}: {exchange}", file.display()), || {
            let response = send(node, line)?;
            if includes(&response, &recorded) {
                Ok(())
            } else {
                Err(response.to_string())
            }
        });
    }
}

/// Whether the values are equal, except for fields that a later build has added.
fn includes(found: &Value, recorded: &Value) -> bool {
    match (found, recorded) {
        (Value::Object(found), Value::Object(recorded)) => recorded
            .iter()
            .all(|(name, recorded)| found.get(name).is_some_and(|found| includes(found, recorded))),
        (Value::Array(found), Value::Array(recorded)) => {
            found.len() == recorded.len()
                && found
                    .iter()
                    .zip(recorded)
                    .all(|(found, recorded)| includes(found, recorded))
        }
        _ => found == recorded,
    }
}

/// The text after `| <name>`. It is empty if the line has no such option.
fn option<'l>(line: &'l str, name: &str) -> &'l str {
    line.split(" | ")
        .find_map(|part| part.strip_prefix(name))
        .unwrap_or_default()
}

fn send(node: &Process, line: &str) -> Result<Value, String> {
    let request = line.split(" | ").next().expect("a request");
    let (user, request) = match request.strip_prefix("as ") {
        Some(rest) => rest.split_once(' ').expect("a user and a request"),
        None => ("root", request),
    };
    let mut response = match Vec::from_iter(request.split(' ')).as_slice() {
        ["kafka", words @ ..] => kafka::send(node, user, words)?,
        ["redis", words @ ..] => redis(node, user, words)?,
        ["move", step, topic] => migration(node, step, topic),
        _ => script(node, user, request)?,
    };
    visit(&mut response, &|value| {
        if let Value::String(text) = value
            && text.len() > MAX_STRING_BYTES
        {
            *text = format!("{} bytes with checksum {}", text.len(), checksum(text.as_bytes()));
        }
    });
    let text = response.to_string();
    if text.contains(option(line, "until ")) {
        Ok(response)
    } else {
        Err(text)
    }
}

fn visit(value: &mut Value, change: &dyn Fn(&mut Value)) {
    change(value);
    match value {
        Value::Object(fields) => fields.values_mut().for_each(|field| visit(field, change)),
        Value::Array(items) => items.iter_mut().for_each(|item| visit(item, change)),
        _ => {}
    }
}

/// The result of the script's last statement.
fn script(node: &Process, user: &str, script: &str) -> Result<Value, String> {
    let (status, body) = node.ask_for_json((user, PASSWORD), script).expect("the node responds");
    let response: Value = serde_json::from_str(&body).expect("JSON");
    assert!(![400, 403].contains(&status), "{script}: {body}");
    response["results"]
        .as_array()
        .and_then(|results| results.last())
        .cloned()
        .ok_or(body)
}

fn redis(node: &Process, user: &str, command: &[&str]) -> Result<Value, String> {
    let mut wire = RespWire::connect(node.resp);
    wire.ask(&["AUTH", user, PASSWORD]);
    let response = wire.ask(command);
    if response.starts_with('-') {
        Err(response)
    } else {
        Ok(json!(response))
    }
}

/// Begins or finishes the migration of a topic from Kafka. The topic has the offsets 5 to 8, and no record at 6.
fn migration(node: &Process, step: &str, topic: &str) -> Value {
    let migrator = Migrator::at(node);
    let mut kafka = source(topic, 5..9);
    kafka.topics[0].uuid = uuid::Uuid::from_u128(checksum(topic.as_bytes()).into());
    let id = migrator.declare(&kafka);
    match step {
        "begin" => assert_eq!(migrator.write(id, 5..8, &batch_at(&[5, 7])), 8),
        "finish" => {
            assert_eq!(migrator.write(id, 8..9, &batch_at(&[8])), 9);
            migrator.finish(&kafka);
        }
        _ => panic!("a move has no step {step}"),
    }
    Value::Null
}
