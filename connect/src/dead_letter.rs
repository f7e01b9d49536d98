//! The dead-letter topic: unchanged copies of records that the handler refuses or that cannot be decoded.
//!
//! If a record is too large for that topic, its dead letter is only a reference, with the record's location and digest.

use crate::config::{ConfigError, ConnectorConfig};
use crate::inspector::{ClusterInspector, Operation};
use crate::produce::{FittingPublisher, OutgoingRecord, PublishError};
use crate::record::{Failures, Record};
use bytes::Bytes;
use librdkafka::admin::ResourceKind;

/// The name prefixes of the headers that are added to a dead letter. `connect redrive` removes those headers.
pub const ADDED_HEADERS: [&str; 2] = ["__connect.errors.", "tessari."];

/// The name of the header that holds the original record's topic. Of the headers that the connector adds to a dead
/// letter, this one comes first. It therefore marks where the record's own headers end.
const TOPIC_HEADER: &str = "__connect.errors.topic";
/// Holds the time of the original record, in milliseconds since 1970.
pub const TIMESTAMP_HEADER: &str = "tessari.timestamp";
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

/// What the headers of a dead letter say about the original record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetterOrigin {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
    /// The consumer group that gave up on the record.
    pub group: String,
    /// Why the record became a dead letter.
    pub reason: String,
    /// The record's time, in milliseconds since 1970.
    pub timestamp: Option<i64>,
    /// The original record's digest. Set only if the record was too large to copy, so that the dead letter merely
    /// refers to it.
    pub reference: Option<String>,
}

/// Removes the headers that the connector added to a dead letter, and returns the information in them. The original
/// record's headers remain. Returns `None` if the record is not a dead letter.
pub fn restore(dead_letter: &mut Record) -> Option<DeadLetterOrigin> {
    // The original record may itself be another connector's dead letter, so only the last set of added headers is ours.
    let first = dead_letter.headers.iter().rposition(|(name, _)| name == TOPIC_HEADER)?;
    let mut ours = dead_letter.headers.split_off(first);
    let mut take = |name: &str| {
        let value = ours.iter_mut().find(|(n, _)| n == name)?.1.take()?;
        String::from_utf8(value).ok()
    };
    let origin = DeadLetterOrigin {
        topic: take(TOPIC_HEADER)?,
        partition: take("__connect.errors.partition")?.parse().ok()?,
        offset: take("__connect.errors.offset")?.parse().ok()?,
        group: take("tessari.group").unwrap_or_default(),
        reason: take("__connect.errors.exception.message").unwrap_or_default(),
        timestamp: take(TIMESTAMP_HEADER).and_then(|text| text.parse().ok()),
        reference: take(REFERENCE_HEADER),
    };
    let is_added = |name: &str| ADDED_HEADERS.iter().any(|prefix| name.starts_with(prefix));
    dead_letter
        .headers
        .extend(ours.into_iter().filter(|(name, _)| !is_added(name)));
    Some(origin)
}

/// Fails if the dead-letter topic is compacted, because it would keep only the last dead letter of each key. Blocks the
/// thread.
///
/// If the topic's settings can't be read, for example because the user may only write, this only logs a reminder.
pub(crate) fn check_topic(cluster: &ClusterInspector, topic: &str) -> Result<(), ConfigError> {
    match cleanup_policy(cluster, topic) {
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

/// Reads the topic's `cleanup.policy`. First checks that the user may read it, because a refused request would appear
/// in the cluster's audit log.
fn cleanup_policy(cluster: &ClusterInspector, topic: &str) -> Option<String> {
    let described = cluster.topics(&[topic]).ok()?.remove(topic)?;
    if !described.access.lacking(&[Operation::DescribeConfigs]).is_empty() {
        return None;
    }
    let settings = cluster.settings(ResourceKind::Topic, &[topic]).ok()?;
    settings.get(topic)?.values.get("cleanup.policy").cloned()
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
    pub async fn write(&self, record: &Record, stage: Stage, failures: Option<&Failures>) -> Result<(), String> {
        let origin = self.origin(record);
        let details = self.details(record, stage, failures);
        let whole = OutgoingRecord {
            key: record.key.clone(),
            value: record.value.clone(),
            headers: [&record.headers[..], &origin, &details].concat(),
            partition: None,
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
        let reference = |key, details: &[Header]| OutgoingRecord {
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

/// A header whose value is text.
pub(crate) fn header(name: &str, value: impl ToString) -> Header {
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
        let mut dead_letter = Record {
            topic: "dead".into(),
            partition: 0,
            offset: 7,
            timestamp: None,
            key: None,
            value: None,
            headers: own.iter().chain(&added).cloned().collect(),
        };
        let origin = restore(&mut dead_letter).unwrap();
        assert_eq!(
            (origin.topic.as_str(), origin.partition, origin.offset),
            ("payments", 3, 1042)
        );
        assert_eq!((origin.group.as_str(), origin.reason.as_str()), ("g", "422: no"));
        assert_eq!(dead_letter.headers[..3], own);
        assert_eq!(dead_letter.headers[3..], [header("added-by-a-mirror", "z")]);

        dead_letter.headers.truncate(1);
        assert_eq!(restore(&mut dead_letter), None);
    }
}
