//! Results of statements.

use super::super::print;
use super::super::value::{Object, Value};
use super::read::DEFAULT_LIMIT;
use crate::MessagePosition;
use cluster::catalog::Topic;
use partition_log::Offset;
use serde::ser::{Serialize, SerializeStruct, Serializer};
use std::fmt::{self, Display, Formatter};

/// The result of a statement. Prints as TessariQL (`Done` as nothing) and serializes as JSON for HTTP.
#[derive(Clone, Debug, PartialEq, serde::Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Outcome {
    /// No result.
    Done,
    /// The messages that the statement has read, acquired or appended.
    Records {
        records: Vec<ResultRecord>,
        /// For a read, the position in each partition after which the next read continues. AFTER accepts this list.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        next: Vec<MessagePosition>,
        /// For a read, the topic to which its positions belong. TOPIC ID accepts this number.
        #[serde(skip_serializing_if = "Option::is_none")]
        topic_id: Option<u64>,
        /// Warnings about the read, such as messages that retention removed before they were read.
        #[serde(skip_serializing_if = "Vec::is_empty", serialize_with = "with_messages")]
        notes: Vec<Note>,
    },
    /// A single value, such as the result of INFO FOR.
    #[serde(serialize_with = "as_field")]
    Value(Value),
}

impl Outcome {
    /// The result of a statement that has appended these messages.
    pub(super) fn messages(records: Vec<ResultRecord>) -> Self {
        Self::Records {
            records,
            next: Vec::new(),
            topic_id: None,
            notes: Vec::new(),
        }
    }
}

fn as_field<S: Serializer>(value: &Value, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map([("value", value)])
}

/// Serializes notes, each with an added field `message` that has its text.
fn with_messages<S: Serializer>(notes: &[Note], serializer: S) -> Result<S::Ok, S::Error> {
    #[derive(serde::Serialize)]
    struct WithMessage<'a> {
        #[serde(flatten)]
        note: &'a Note,
        message: String,
    }
    serializer.collect_seq(notes.iter().map(|note| WithMessage {
        note,
        message: note.to_string(),
    }))
}

/// One message in the result of a statement.
#[derive(Clone, Debug, PartialEq)]
pub struct ResultRecord {
    /// The name of the message's topic.
    pub table: String,
    /// The message's position. If the topic has several partitions and the statement names none, the partition comes
    /// first, as in `0:5`.
    pub key: String,
    /// The message's fields: `appended`, `position` and `value`, and `partition` if `key` includes the partition.
    pub fields: Object,
    /// Whether `value` has the parts of a Kafka record, and is not a message of TessariQL or of a Redis client.
    pub is_kafka: bool,
}

impl ResultRecord {
    /// A message as returned to the client. `partition` is set if the result must name the message's partition.
    pub(super) fn message(topic: &Topic, partition: Option<u32>, at: Offset, appended_ms: i64, value: Value) -> Self {
        let position = MessagePosition::of(at);
        let mut fields = Object::from([
            ("appended".to_owned(), Value::from_millis(appended_ms)),
            ("position".to_owned(), position.into()),
            ("value".to_owned(), value),
        ]);
        let mut key = position.to_string();
        if let Some(partition) = partition {
            fields.insert("partition".to_owned(), partition.into());
            key = format!("{partition}:{position}");
        }
        let table = topic.name.clone();
        Self {
            table,
            key,
            fields,
            is_kafka: false,
        }
    }
}

/// Why a read ended before it had all requested messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Cut {
    /// A READ with WHERE reached its limit of time or bytes.
    #[display("a search ends after 64 MiB or 2 s")]
    Search,
    /// The next message did not fit into the response.
    #[display("the response is full")]
    Size,
    /// Some partitions of a queue returned an error, and others returned messages.
    #[display("not all partitions could be read")]
    Failure,
    /// The read did not begin, because the script's earlier statements have taken its user too far above a quota.
    #[display("the client is too far above its quota")]
    Quota,
}

/// The end of the text of [`Note::Unfinished`].
fn how_to_continue(newest: bool, rest: Option<&str>) -> &'static str {
    match (newest, rest) {
        (false, Some(_)) => "; the statement in `rest` continues the read",
        (true, Some(_)) => ", so only the newest messages were searched; the statement in `rest` reads the older ones",
        (false, None) => "; for further messages, read again under the same name, without AFTER or SINCE",
        (true, None) => ", so only the newest messages were searched; for older ones, leave out FOR CONSUMER",
    }
}

/// A warning that is returned with the messages of a read.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, derive_more::Display)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Note {
    /// Retention or a trim removed messages before the reader read them. Each such loss is reported only once.
    #[display("lapsed: {passed_over} messages of partition {partition} were deleted before {consumer} read them")]
    Lapsed {
        consumer: String,
        partition: u32,
        /// The number of messages that retention removed before the reader read them.
        passed_over: u64,
    },
    /// The reader's position was beyond the last message, so the reader would have skipped new messages. It continues
    /// at the end.
    #[display(
        "beyond the end: {consumer} was at position {position} of partition {partition}, whose last message is {last}; \
         the position is now {last}"
    )]
    BeyondEnd {
        consumer: String,
        partition: u32,
        /// The position at which the reader wanted to continue.
        position: MessagePosition,
        /// The position of the partition's last message.
        last: MessagePosition,
    },
    /// A message would exceed the memory of any response, so the read does not return its value.
    #[display(
        "too large: the value at position {position} of partition {partition} does not fit into a response; \
         read it with a Kafka client"
    )]
    TooLarge { partition: u32, position: MessagePosition },
    /// The read has returned fewer messages than requested, although there may be more.
    #[display("unfinished: {cut}{}", how_to_continue(*newest, rest.as_deref()))]
    Unfinished {
        #[serde(skip)]
        cut: Cut,
        /// The statement that reads the missing messages. A read with FOR CONSUMER has none.
        #[serde(skip_serializing_if = "Option::is_none")]
        rest: Option<String>,
        /// Whether the read began with the newest messages (LAST).
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        newest: bool,
    },
    /// A READ without LIMIT or LAST has reached the default limit, and there may be more messages.
    #[display(
        "limited: a READ without LIMIT returns at most {} messages; add a LIMIT to get more",
        DEFAULT_LIMIT
    )]
    Limited,
}

impl Display for Outcome {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => Ok(()),
            Self::Records {
                records, next, notes, ..
            } => {
                for record in records {
                    write!(f, "{}: ", record.key)?;
                    print::object(f, &record.fields)?;
                    writeln!(f)?;
                }
                notes.iter().try_for_each(|note| writeln!(f, "-- {note}"))?;
                for note in notes {
                    if let Note::Unfinished { rest, .. } = note
                        && !next.is_empty()
                    {
                        f.write_str("-- next: [")?;
                        print::list(f, next)?;
                        f.write_str("]\n")?;
                        rest.iter().try_for_each(|rest| writeln!(f, "-- rest: {rest}"))?;
                    }
                }
                Ok(())
            }
            Self::Value(value) => writeln!(f, "{value}"),
        }
    }
}

impl Serialize for ResultRecord {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut record = serializer.serialize_struct("Record", 2 + usize::from(self.is_kafka))?;
        record.serialize_field("id", &format_args!("{}:{}", self.table, self.key))?;
        record.serialize_field("value", &self.fields)?;
        if self.is_kafka {
            record.serialize_field("kafka", &true)?;
        }
        record.end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_have_their_documented_json() {
        let record = ResultRecord {
            table: "t".to_owned(),
            key: "0:1".to_owned(),
            fields: Object::from([("value".to_owned(), Value::Null)]),
            is_kafka: false,
        };
        let note = Note::Lapsed {
            consumer: "c".to_owned(),
            partition: 0,
            passed_over: 2,
        };
        let records = |next, notes| Outcome::Records {
            records: vec![record.clone()],
            next,
            topic_id: None,
            notes,
        };
        let value = Value::object([("a", Value::from("b"))]);
        for (outcome, json) in [
            (Outcome::Done, r#"{"kind":"done"}"#),
            (Outcome::Value(value), r#"{"kind":"value","value":{"a":"b"}}"#),
            (
                records(Vec::new(), Vec::new()),
                r#"{"kind":"records","records":[{"id":"t:0:1","value":{"value":null}}]}"#,
            ),
            (
                records(vec![MessagePosition(1), MessagePosition(0)], vec![note]),
                r#"{"kind":"records","records":[{"id":"t:0:1","value":{"value":null}}],"next":[1,0],"notes":[{"kind":"lapsed","consumer":"c","partition":0,"passed_over":2,"message":"lapsed: 2 messages of partition 0 were deleted before c read them"}]}"#,
            ),
        ] {
            assert_eq!(serde_json::to_string(&outcome).unwrap(), json);
        }
    }

    #[test]
    fn an_unfinished_search_says_where_it_continues() {
        let outcome = Outcome::Records {
            records: Vec::new(),
            next: vec![MessagePosition(7), MessagePosition(0)],
            topic_id: None,
            notes: vec![Note::Unfinished {
                cut: Cut::Search,
                rest: Some("READ ..".to_owned()),
                newest: false,
            }],
        };
        assert!(
            outcome.to_string().ends_with("\n-- next: [7, 0]\n-- rest: READ ..\n"),
            "{outcome}"
        );
        let json = serde_json::to_string(&outcome).unwrap();
        assert!(
            json.contains(r#""notes":[{"kind":"unfinished","rest":"READ ..","message":"#),
            "{json}"
        );
    }
}
