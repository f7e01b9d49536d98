//! The response to a client for a record that it published.

use super::publisher::Stored;
use rdkafka::error::RDKafkaErrorCode;
use serde::Serialize;

/// Why a record was not published. [`PublishError::status`] has the HTTP status of each.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PublishError {
    /// The request is not well formed.
    #[error("{0}")]
    Syntax(String),
    /// The request does not carry the endpoint's token.
    #[error("send the token of [produce] as \"Authorization: Bearer TOKEN\"")]
    Unauthorized,
    /// The request's `Content-Type` is missing or unsupported.
    #[error("send Content-Type application/json, application/x-ndjson or application/cloudevents+json")]
    UnknownForm,
    /// The request is well formed, but describes a record that cannot be written.
    #[error("{0}")]
    Invalid(String),
    /// The connector may not write to this topic.
    #[error("{0}")]
    Denied(String),
    /// The cluster has no such topic.
    #[error("{0}")]
    UnknownTopic(String),
    /// The record is larger than the connector or the topic allows.
    #[error("{0}")]
    TooLarge(String),
    /// The producer's queue is full, because the cluster is slower than the clients.
    #[error("too many records are waiting to be written: send this one again later")]
    QueueFull,
    /// The cluster did not accept the record, which was certainly not written.
    #[error("not written: {0}")]
    Unavailable(String),
    /// The cluster did not respond. The record may have been written, so sending it again may duplicate it.
    #[error("the outcome is unknown, the record may have been written: {0}")]
    Unknown(String),
}

/// Whether a broker may have stored a record whose delivery failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Persisted {
    No,
    Possibly,
}

impl PublishError {
    /// Classifies an error of the Kafka client. `persisted` says whether the record may have been stored anyway.
    pub(super) fn of(code: RDKafkaErrorCode, persisted: Persisted, reason: String) -> Self {
        use RDKafkaErrorCode as Code;
        let possibly = persisted == Persisted::Possibly;
        match code {
            Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed => Self::Denied(reason),
            Code::UnknownTopic | Code::UnknownTopicOrPartition | Code::InvalidTopic if !possibly => {
                Self::UnknownTopic(reason)
            }
            Code::MessageSizeTooLarge | Code::MessageBatchTooLarge | Code::InvalidMessageSize => Self::TooLarge(reason),
            Code::UnknownPartition | Code::InvalidRecord | Code::InvalidTimestamp | Code::PolicyViolation
                if !possibly =>
            {
                Self::Invalid(reason)
            }
            _ if possibly => Self::Unknown(reason),
            _ => Self::Unavailable(reason),
        }
    }

    /// The HTTP status that tells a client what to do next.
    pub fn status(&self) -> u16 {
        match self {
            Self::Syntax(_) => 400,
            Self::Unauthorized => 401,
            Self::Denied(_) => 403,
            Self::UnknownTopic(_) => 404,
            Self::TooLarge(_) => 413,
            Self::UnknownForm => 415,
            Self::Invalid(_) => 422,
            Self::QueueFull => 429,
            Self::Unavailable(_) => 503,
            Self::Unknown(_) => 504,
        }
    }
}

/// The response to one record, as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum PublishResponse {
    /// The record is stored on all in-sync replicas.
    Stored { topic: String, partition: i32, offset: i64 },
    /// The record was not published, or its outcome is unknown.
    Failed {
        /// The record's line number in a stream of records, counted from 1.
        #[serde(skip_serializing_if = "Option::is_none")]
        line: Option<u64>,
        /// The HTTP status that the record would have received in a request of its own.
        status: u16,
        /// A human-readable description of the error.
        error: String,
    },
}

impl PublishResponse {
    /// Builds the response for a record of `topic`. `line` is the record's line number, if it came in a stream.
    pub fn new(topic: &str, line: Option<u64>, outcome: Result<Stored, PublishError>) -> Self {
        match outcome {
            Ok(stored) => Self::Stored {
                topic: topic.to_owned(),
                partition: stored.partition,
                offset: stored.offset,
            },
            Err(error) => Self::Failed {
                line,
                status: error.status(),
                error: error.to_string(),
            },
        }
    }

    /// The HTTP status: 200 for a stored record, and otherwise the status of the failure.
    pub fn status(&self) -> u16 {
        match self {
            Self::Stored { .. } => 200,
            Self::Failed { status, .. } => *status,
        }
    }

    /// The response as a line of NDJSON.
    pub fn line(&self) -> String {
        // Serializing numbers and strings cannot fail.
        let mut line = serde_json::to_string(self).unwrap_or_default();
        line.push('\n');
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use RDKafkaErrorCode as Code;

    #[test]
    fn a_record_that_may_be_written_is_never_called_unwritten() {
        for code in [
            Code::MessageTimedOut,
            Code::PurgeInflight,
            Code::Fatal,
            Code::UnknownTopicOrPartition,
        ] {
            assert_eq!(
                PublishError::of(code, Persisted::Possibly, String::new()).status(),
                504,
                "{code:?}"
            );
        }
    }

    #[test]
    fn statuses_say_whose_turn_it_is() {
        for (code, status) in [
            (Code::TopicAuthorizationFailed, 403),
            (Code::UnknownTopic, 404),
            (Code::MessageSizeTooLarge, 413),
            (Code::UnknownPartition, 422),
            (Code::MessageTimedOut, 503),
            (Code::NotEnoughReplicas, 503),
        ] {
            assert_eq!(
                PublishError::of(code, Persisted::No, String::new()).status(),
                status,
                "{code:?}"
            );
        }
    }
}
