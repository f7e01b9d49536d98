//! Parses responses. Nodes and local stores respond in TessariQL, with one part on each line.

use ql::json::Document;
use ql::{Object, Value, parse_printed};
use serde_json::Value as Json;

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
    let id = line.find(|c: char| !c.is_ascii_digit() && c != ':').unwrap_or(0);
    let (id, rest) = line.split_at(id);
    if id.ends_with(':')
        && let Some(Value::Object(fields)) = parse_printed(rest)
    {
        return Part::Message(fields);
    }
    parse_printed(line).map_or(Part::Other(line), Part::Value)
}

/// The values that statements such as `INFO` returned in a response, without its messages and notes.
pub(super) fn values(response: &str) -> impl Iterator<Item = Value> {
    parts(response).filter_map(|part| match part {
        Part::Value(value) => Some(value),
        _ => None,
    })
}

/// The result of a READ, which was the last statement of a response in JSON.
#[derive(Debug, PartialEq)]
pub(super) struct JsonResponse {
    /// The result, converted to TessariQL text. If a message written by TessariQL has a value of a type that JSON
    /// lacks, such as a datetime, that value appears as a string.
    pub(super) text: String,
    /// The positions at which the next read continues, in the syntax of `AFTER`.
    pub(super) next: Option<String>,
    /// The id of the topic to which these positions belong.
    pub(super) topic_id: Option<u64>,
    /// The statement that completes the result, if that is partial.
    pub(super) rest: Option<String>,
}

impl JsonResponse {
    /// Returns `None` if `response` is not the JSON response to a script.
    pub(super) fn from_json(response: &str) -> Option<Self> {
        let response = json_tree::parse(response).ok()?;
        let result = response.get("results")?.as_array()?.last()?;
        let mut text = String::new();
        let mut rest = None;
        for record in list(result.get("records")) {
            let (_, key) = record.get("id")?.as_str()?.split_once(':')?;
            text += &format!("{key}: {}\n", message(record.get("value")?)?);
        }
        for note in list(result.get("notes")) {
            // FOLLOW continues its own read. It can't go back for older messages without a statement for them.
            let is_partial = matches!(note.get("kind")?.as_str()?, "unfinished" | "limited");
            let statement = note.get("rest").and_then(Json::as_str);
            if is_partial && (statement.is_some() || note.get("newest").is_none()) {
                rest = statement.map(str::to_owned);
            } else {
                text += &format!("-- {}\n", note.get("message")?.as_str()?);
            }
        }
        Some(Self {
            text,
            next: result.get("next").map(Json::to_string),
            topic_id: result.get("topic_id").and_then(Json::as_u64),
            rest,
        })
    }
}

fn list(json: Option<&Json>) -> &[Json] {
    json.and_then(Json::as_array).map(Vec::as_slice).unwrap_or_default()
}

/// Converts a message from JSON to a TessariQL value. Restores the types that JSON lacks: datetimes and, for a record
/// from a Kafka client, byte strings.
fn message(json: &Json) -> Option<Value> {
    let mut times = vec!["/appended".to_owned()];
    let mut bytes = Vec::new();
    let parts = json.get("value").and_then(Json::as_object);
    if parts.is_some_and(|parts| parts.keys().eq(["headers", "key", "timestamp", "value"])) {
        times.push("/value/timestamp".to_owned());
        bytes.extend(["/value/key", "/value/value"].map(str::to_owned));
        let headers = list(json.pointer("/value/headers")).iter().enumerate();
        bytes.extend(headers.map(|(index, _)| format!("/value/headers/{index}/value")));
    }
    typed(json, &serde_json::json!({ "datetime": times, "bytes": bytes }))
}

/// Converts JSON to a TessariQL value. `types` maps each type that JSON lacks, such as `datetime`, to the paths of the
/// values that have this type.
fn typed(json: &Json, types: &Json) -> Option<Value> {
    Document::decode(json.to_string().as_bytes(), Some(types.to_string().as_bytes()))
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

    #[test]
    fn json_gives_the_same_text_and_the_next_positions() {
        let response = r#"{"results": [
            {"kind": "done"},
            {"kind": "records", "next": [5, 0], "notes": [
                {"kind": "lapsed", "message": "lapsed: 3"}, {"kind": "unfinished", "message": "unfinished: .."}
            ], "records": [
                {"id": "t:0:5", "value": {"appended": "2026-10-22T11:45:47.225Z", "value": {
                    "headers": [{"key": "h", "value": "00"}], "key": "632d3137", "timestamp": null, "value": null}}},
                {"id": "t:6", "value": {"value": {"key": "00"}}}
            ]}
        ]}"#;
        let text = "0:5: { appended: datetime '2026-10-22T11:45:47.225Z', \
            value: { headers: [{ key: 'h', value: 0x00 }], key: 0x632d3137, timestamp: NULL, value: NULL } }\n\
            6: { value: { key: '00' } }\n\
            -- lapsed: 3\n";
        let found = JsonResponse::from_json(response).unwrap();
        assert_eq!((found.text.as_str(), found.next.as_deref()), (text, Some("[5,0]")));
        assert_eq!(JsonResponse::from_json("[]"), None);
    }
}
