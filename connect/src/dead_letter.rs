//! The dead-letter topic: records that the run refuses or that cannot be decoded, byte for byte as they were.

use crate::config::{ConfigError, ConnectorConfig};
use crate::produce::{OutgoingRecord, Publisher};
use crate::record::{Failures, Record};

/// Headers that are added to a dead letter begin with one of these. `connect redrive` removes them.
pub const ADDED_HEADERS: [&str; 2] = ["__connect.errors.", "tessari."];

/// The first header that is added. It holds the record's topic.
const TOPIC_HEADER: &str = "__connect.errors.topic";

/// What a dead letter says of the record that it was.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetterOrigin {
    /// The record's topic.
    pub topic: String,
    /// Its partition.
    pub partition: i32,
    /// Its offset.
    pub offset: i64,
    /// The consumer group that gave it up.
    pub group: String,
    /// Why.
    pub reason: String,
}

/// Takes the added headers out of a dead letter, so that the record has its original ones. None: it is no dead letter.
pub fn restore(letter: &mut Record) -> Option<DeadLetterOrigin> {
    // The record may have been a dead letter of somebody else's: only the last headers are ours.
    let first = letter.headers.iter().rposition(|(name, _)| name == TOPIC_HEADER)?;
    let mut ours = letter.headers.split_off(first);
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
    };
    let is_added = |name: &str| ADDED_HEADERS.iter().any(|prefix| name.starts_with(prefix));
    letter
        .headers
        .extend(ours.into_iter().filter(|(name, _)| !is_added(name)));
    Some(origin)
}

/// Where a record failed. Headers and metrics have its name in lower case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Stage {
    /// Its key or value cannot be decoded.
    Decode,
    /// The run refused it, or it failed too often.
    Deliver,
}

/// Writes dead letters.
#[derive(Debug)]
pub struct DeadLetters {
    publisher: Publisher,
    topic: String,
    connector: String,
    group: String,
}

impl DeadLetters {
    /// A writer to `topic`, on behalf of a connector and its group.
    pub fn new(config: &ConnectorConfig, topic: &str) -> Result<Self, ConfigError> {
        Ok(Self {
            publisher: Publisher::new(&config.kafka)?,
            topic: topic.to_owned(),
            connector: config.name.clone(),
            group: config.group().to_owned(),
        })
    }

    /// Writes a record with its original key, value, headers and time. It is durable when this returns.
    pub async fn write(&self, record: &Record, stage: Stage, failures: Option<&Failures>) -> Result<(), String> {
        let mut headers = record.headers.clone();
        let mut add = |name: &str, value: String| headers.push((name.to_owned(), Some(value.into_bytes())));
        // The names that Kafka Connect gives them.
        add(TOPIC_HEADER, record.topic.to_string());
        add("__connect.errors.partition", record.partition.to_string());
        add("__connect.errors.offset", record.offset.to_string());
        add("__connect.errors.connector.name", self.connector.clone());
        add("__connect.errors.stage", <&str>::from(stage).to_owned());
        let reason = failures.map_or_else(String::new, |f| f.reason.clone());
        add("__connect.errors.exception.message", reason);
        add("tessari.group", self.group.clone());
        if let Some(failures) = failures {
            add("tessari.attempts", failures.attempts.to_string());
            add("tessari.first-failed", failures.since.to_string());
            if let Some(status) = failures.status {
                add("tessari.status", status.to_string());
            }
        }
        let letter = OutgoingRecord {
            key: record.key.clone(),
            value: record.value.clone(),
            headers,
            partition: None,
            timestamp: record.timestamp,
        };
        let stored = async { self.publisher.submit_when_possible(&self.topic, &letter).await?.await };
        let failed = |e| format!("dead-letter topic {}: {e}", self.topic);
        stored.await.map(drop).map_err(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restored_record_has_its_own_headers() {
        let header = |name: &str, value: &str| (name.to_owned(), Some(value.as_bytes().to_vec()));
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
        let mut letter = Record {
            topic: "dead".into(),
            partition: 0,
            offset: 7,
            timestamp: None,
            key: None,
            value: None,
            headers: own.iter().chain(&added).cloned().collect(),
        };
        let origin = restore(&mut letter).unwrap();
        assert_eq!(
            (origin.topic.as_str(), origin.partition, origin.offset),
            ("payments", 3, 1042)
        );
        assert_eq!((origin.group.as_str(), origin.reason.as_str()), ("g", "422: no"));
        assert_eq!(letter.headers[..3], own);
        assert_eq!(letter.headers[3..], [header("added-by-a-mirror", "z")]);

        letter.headers.truncate(1);
        assert_eq!(restore(&mut letter), None);
    }
}
