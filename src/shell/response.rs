//! Parses responses. Nodes and local stores respond in TessariQL, which keeps all types, with one part on each line.

use super::StoreError;
use ql::{Object, Value, parse_printed};

/// How the notes begin that say that a read has more messages.
pub(super) const UNFINISHED: &str = "-- unfinished: ";
pub(super) const LIMITED: &str = "-- limited: ";

/// A line of a response.
#[derive(Debug, PartialEq)]
pub(super) enum Part<'a> {
    /// A message: `0:120: { .. }`.
    Message(Object),
    /// A note, which is a line of the form `-- text`.
    Note(&'a str),
    /// The result of an `INFO` statement.
    Value(Value),
    /// A line that this version does not understand.
    Other(&'a str),
}

pub(super) fn parts(response: &str) -> impl Iterator<Item = Part<'_>> {
    response.lines().map(part)
}

pub(super) fn part(line: &str) -> Part<'_> {
    if let Some(note) = line.strip_prefix("-- ") {
        return Part::Note(note);
    }
    if let Some((_, _, rest)) = split_message(line)
        && let Some(Value::Object(fields)) = parse_printed(rest)
    {
        return Part::Message(fields);
    }
    parse_printed(line).map_or(Part::Other(line), Part::Value)
}

/// The partition, the position and the unparsed fields of a message.
pub(super) fn split_message(line: &str) -> Option<(Option<u32>, u64, &str)> {
    let (id, fields) = line.split_once(' ')?;
    let id = id.strip_suffix(':')?;
    Some(match id.split_once(':') {
        Some((partition, position)) => (Some(partition.parse().ok()?), position.parse().ok()?, fields),
        None => (None, id.parse().ok()?, fields),
    })
}

/// The values that statements such as `INFO` returned in a response, without its messages and notes.
pub(super) fn values(response: &str) -> impl Iterator<Item = Value> {
    parts(response).filter_map(|part| match part {
        Part::Value(value) => Some(value),
        _ => None,
    })
}

/// The first of [`values`], or `NONE`.
pub(super) fn value(response: &str) -> Value {
    values(response).next().unwrap_or_default()
}

pub(super) fn malformed() -> StoreError {
    StoreError::Unusable("the node sent a response that this shell does not understand".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_of_a_response_is_understood() {
        let message = Object::from([("position".to_owned(), Value::Int(5))]);
        let response = "0:5: { position: 5 }\n5: { position: 5 }\n-- next: [5, 0]\n[1]\n17\n5: later\n";
        let found: Vec<_> = parts(response).collect();
        assert_eq!(
            found,
            [
                Part::Message(message.clone()),
                Part::Message(message),
                Part::Note("next: [5, 0]"),
                Part::Value(Value::Array(vec![Value::Int(1)])),
                Part::Value(Value::Int(17)),
                Part::Other("5: later"),
            ]
        );
        assert_eq!(values(response).next(), Some(Value::Array(vec![Value::Int(1)])));
    }
}
