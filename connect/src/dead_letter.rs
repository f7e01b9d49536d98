//! The dead-letter topic: unchanged copies of records that the handler refuses or that cannot be decoded.
//!
//! If a record is too large for that topic, its dead letter is only a reference, with the record's location and digest.

use crate::config::{ConfigError, ConnectorConfig};
use crate::inspector::ClusterInspector;
use crate::ledger::TopicTag;
use crate::produce::{FittingPublisher, OutgoingRecord, PublishError};
use crate::record::{Failures, Record};
use bytes::Bytes;

/// The name prefixes of the headers that are added to a dead letter. `connect redrive` removes those headers.
const ADDED_HEADERS: [&str; 2] = ["__connect.errors.", "tessari."];

/// The name of the header that holds the original record's topic. Of the headers that the connector adds to a dead
/// letter, this one comes first. It therefore marks where the record's own headers end.
const TOPIC_HEADER: &str = "__connect.errors.topic";
/// Holds the time of the original record, in milliseconds since 1970.
const TIMESTAMP_HEADER: &str = "tessari.timestamp";
/// Holds the id of the record's event.
const ID_HEADER: &str = "tessari.id";
/// Holds the [`TopicTag`] of the original record's topic.
const TAG_HEADER: &str = "tessari.topic-tag";
/// The header that marks a dead letter as a reference: a placeholder for a record that is too large for the dead-letter
/// topic. The header holds the [`Record::digest`] of that record.
const REFERENCE_HEADER: &str = "tessari.too-large";
/// The value of a dead letter that only refers to a record that was too large to copy. Without a value, the dead letter
/// would be a tombstone.
const REFERENCE_VALUE: &[u8] = br#"{"error":"the record is too large for this topic"}"#;
/// The maximum length of the failure reason in a dead letter. The limit is needed because a decoder's error may quote
/// the whole record.
const MAX_REASON_CHARS: usize = 1000;

type Header = (String, Option<Vec<u8>>);

/// A record that the connector has given up on, as its dead letter describes it.
#[derive(Debug, Clone, PartialEq)]
pub struct DeadLetter {
    /// The record with its original location, time and headers.
    pub record: Record,
    /// The tag of the topic in which the record had its offset.
    pub topic: Option<TopicTag>,
    /// The consumer group that gave up on the record.
    pub group: String,
    /// Why the record became a dead letter.
    pub reason: String,
    /// When the dead letter was written, in milliseconds since 1970.
    pub written: Option<i64>,
    /// The original record's digest. Set only if the record was too large to copy, so that `record` lacks its content.
    pub reference: Option<String>,
}

impl DeadLetter {
    /// Reads a record of the dead-letter topic. Returns `None` if it is not a dead letter.
    pub fn parse(mut stored: Record) -> Option<Self> {
        // The original record may itself be another connector's dead letter, so only the last added headers are ours.
        let first = stored.headers.iter().rposition(|(name, _)| name == TOPIC_HEADER)?;
        let mut ours = stored.headers.split_off(first);
        let mut take = |name: &str| {
            let value = ours.iter_mut().find(|(n, _)| n == name)?.1.take()?;
            String::from_utf8(value).ok()
        };
        let topic = take(TOPIC_HEADER)?;
        let partition = take("__connect.errors.partition")?.parse().ok()?;
        let offset = take("__connect.errors.offset")?.parse().ok()?;
        // A dead letter without an id is from a connector whose ids had no checksum.
        let id = take(ID_HEADER).unwrap_or_else(|| format!("{topic}-{partition}-{offset}"));
        let mut dead_letter = Self {
            topic: take(TAG_HEADER).and_then(|text| Some(TopicTag::split(&text)?.1)),
            group: take("tessari.group").unwrap_or_default(),
            reason: take("__connect.errors.exception.message").unwrap_or_default(),
            written: stored.timestamp,
            reference: take(REFERENCE_HEADER),
            record: Record {
                topic: topic.into(),
                partition,
                offset,
                timestamp: take(TIMESTAMP_HEADER).and_then(|text| text.parse().ok()),
                event_id: Some(id.into()),
                ..stored
            },
        };
        ours.retain(|(name, _)| !ADDED_HEADERS.iter().any(|prefix| name.starts_with(prefix)));
        dead_letter.record.headers.extend(ours);
        Some(dead_letter)
    }
}

/// Fails if the dead-letter topic is compacted, because it would keep only the last dead letter of each key. Blocks the
/// thread.
///
/// If the topic's settings can't be read, for example because the user may only write, this only logs a reminder.
pub(crate) fn check_topic(cluster: &ClusterInspector, topic: &str) -> Result<(), ConfigError> {
    match cluster.topic_setting(topic, "cleanup.policy") {
        Some(policy) if policy.contains("compact") => Err(ConfigError(format!(
            "deliver.dead_letter {topic:?} is compacted, so it would keep only the last dead letter of each key: \
             set its cleanup.policy to delete, or name another topic"
        ))),
        Some(_) => Ok(()),
        None => {
            tracing::info!("cannot read the settings of {topic}: make sure that it exists, and is not compacted");
            Ok(())
        }
    }
}

/// The stage at which a record failed. Headers and metrics show the variant's name in lower case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Stage {
    /// The record's key or value cannot be decoded.
    Decode,
    /// The handler refused the record, or failed on it too often.
    Deliver,
}

/// Writes dead letters.
#[derive(Debug)]
pub struct DeadLetters {
    publisher: FittingPublisher,
    topic: String,
    connector: String,
    group: String,
}

impl DeadLetters {
    /// Creates a writer for the dead-letter topic `topic`.
    pub fn new(config: &ConnectorConfig, topic: &str) -> Result<Self, ConfigError> {
        Ok(Self {
            publisher: FittingPublisher::new(&config.kafka)?,
            topic: topic.to_owned(),
            connector: config.name.clone(),
            group: config.group().to_owned(),
        })
    }

    /// Writes a dead letter with the record's key, value and headers. If no compression codec makes it fit the topic's
    /// size limit, writes only the record's location and digest. The dead letter is durable when this returns.
    pub async fn write(
        &self,
        record: &Record,
        topic: Option<TopicTag>,
        stage: Stage,
        failures: Option<&Failures>,
    ) -> Result<(), String> {
        let origin = self.origin(record);
        let mut details = self.details(record, stage, failures);
        // A reference can do without the tag, because its digest identifies the record.
        details.extend(topic.map(|tag| header(TAG_HEADER, tag)));
        let whole = OutgoingRecord {
            key: record.key.clone(),
            value: record.value.clone(),
            headers: [&record.headers[..], &origin, &details].concat(),
            partition: partition_for(record.key.as_ref()),
            // Use the current time. With an old record's timestamp, retention would delete the dead letter at once.
            timestamp: None,
        };
        let stored = match self.publisher.store(&self.topic, &whole).await {
            Err(PublishError::TooLarge(_)) => self.write_reference(record, origin, &details).await,
            stored => stored,
        };
        stored.map_err(|e| format!("dead-letter topic {}: {e}", self.topic))
    }

    async fn write_reference(
        &self,
        record: &Record,
        mut origin: Vec<Header>,
        details: &[Header],
    ) -> Result<(), PublishError> {
        origin.push(header(REFERENCE_HEADER, record.digest()));
        let reference = |key: Option<Bytes>, details: &[Header]| OutgoingRecord {
            partition: partition_for(key.as_ref()),
            key,
            value: Some(Bytes::from_static(REFERENCE_VALUE)),
            headers: [&origin, details].concat(),
            ..OutgoingRecord::default()
        };
        // Try with the record's key first, because that keeps the dead letters of one key in order. The key is dropped
        // only if the dead letter is too large with it.
        let mut stored = self
            .publisher
            .store(&self.topic, &reference(record.key.clone(), details))
            .await;
        for smaller in [reference(None, details), reference(None, &[])] {
            if matches!(stored, Err(PublishError::TooLarge(_))) {
                stored = self.publisher.store(&self.topic, &smaller).await;
            }
        }
        stored?;
        tracing::warn!(
            "{} is too large for {}, so its dead letter only refers to it: redrive it before its source topic \
             deletes it",
            crate::event::id(record),
            self.topic
        );
        Ok(())
    }

    /// The headers that say where a dead letter came from, which `connect redrive` needs. Names that begin with
    /// `__connect` are the same as in Kafka Connect.
    fn origin(&self, record: &Record) -> Vec<Header> {
        vec![
            header(TOPIC_HEADER, &record.topic),
            header("__connect.errors.partition", record.partition),
            header("__connect.errors.offset", record.offset),
            header("tessari.group", &self.group),
            header(ID_HEADER, crate::event::id(record)),
        ]
    }

    /// The headers that describe the failure, such as its stage and reason. They are optional: if a dead letter is
    /// still too large without the record's key and value, it is written without these headers.
    fn details(&self, record: &Record, stage: Stage, failures: Option<&Failures>) -> Vec<Header> {
        let reason = failures.map_or_else(String::new, |f| f.reason.chars().take(MAX_REASON_CHARS).collect());
        let mut headers = vec![
            header("__connect.errors.connector.name", &self.connector),
            header("__connect.errors.stage", <&str>::from(stage)),
            header("__connect.errors.exception.message", reason),
        ];
        headers.extend(record.timestamp.map(|time| header(TIMESTAMP_HEADER, time)));
        if let Some(failures) = failures {
            headers.push(header("tessari.attempts", failures.attempts));
            headers.push(header("tessari.first-failed", failures.since));
            headers.extend(failures.status.map(|status| header("tessari.status", status)));
        }
        headers
    }
}

/// Dead letters without a key all go to the first partition, so that a redrive finds them in order.
fn partition_for(key: Option<&Bytes>) -> Option<i32> {
    key.is_none().then_some(0)
}

/// A header whose value is text.
fn header(name: &str, value: impl ToString) -> Header {
    (name.to_owned(), Some(value.to_string().into_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restored_record_has_its_own_headers() {
        let own = [
            header("trace", "x"),
            header(TOPIC_HEADER, "of somebody else"),
            header("tessari.own", "y"),
        ];
        let added = [
            header(TOPIC_HEADER, "payments"),
            header("__connect.errors.partition", "3"),
            header("__connect.errors.offset", "1042"),
            header("__connect.errors.exception.message", "422: no"),
            header("tessari.group", "g"),
            header("added-by-a-mirror", "z"),
        ];
        let mut stored = Record {
            topic: "dead".into(),
            partition: 0,
            offset: 7,
            timestamp: None,
            key: None,
            value: None,
            headers: own.iter().chain(&added).cloned().collect(),
            event_id: None,
        };
        let DeadLetter {
            record, group, reason, ..
        } = DeadLetter::parse(stored.clone()).unwrap();
        assert_eq!((&*record.topic, record.partition, record.offset), ("payments", 3, 1042));
        assert_eq!(crate::event::id(&record), "payments-3-1042");
        assert_eq!((group.as_str(), reason.as_str()), ("g", "422: no"));
        assert_eq!(record.headers[..3], own);
        assert_eq!(record.headers[3..], [header("added-by-a-mirror", "z")]);

        stored.headers.truncate(1);
        assert_eq!(DeadLetter::parse(stored), None);
    }
}
