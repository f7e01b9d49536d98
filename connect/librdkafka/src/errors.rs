//! Logs librdkafka's messages, and turns its error codes into readable text.

use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::ConsumerContext;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};

/// Writes a log message from librdkafka to this program's log.
pub fn log(level: RDKafkaLogLevel, facility: &str, message: &str) {
    match level {
        RDKafkaLogLevel::Emerg | RDKafkaLogLevel::Alert | RDKafkaLogLevel::Critical | RDKafkaLogLevel::Error => {
            tracing::error!("kafka client: {facility}: {message}");
        }
        RDKafkaLogLevel::Warning => tracing::warn!("kafka client: {facility}: {message}"),
        _ => tracing::debug!("kafka client: {facility}: {message}"),
    }
}

/// The client context of a consumer that joins no group. It only logs.
#[derive(Debug)]
pub struct LoggingContext;

impl ClientContext for LoggingContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        log(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        // Reaching the end of a partition is not an error.
        if error.rdkafka_error_code() != Some(RDKafkaErrorCode::PartitionEOF) {
            tracing::warn!("kafka: {reason}");
        }
    }
}

impl ConsumerContext for LoggingContext {}

/// Whether the cluster has refused the credentials. librdkafka uses the same error code if the connection breaks during
/// authentication, but `reason` then contains `Local: `.
pub fn is_authentication_failure(code: RDKafkaErrorCode, reason: &str) -> bool {
    code == RDKafkaErrorCode::Authentication && !reason.contains("Local: ")
}

/// The message of an error, such as "unknown topic or partition".
pub fn error_message(code: RDKafkaErrorCode) -> String {
    // librdkafka's format is `NAME (Broker: SENTENCE)`, or `NAME (Local: SENTENCE)` for client-side errors.
    let text = code.to_string();
    let (_, message) = text.split_once(": ").unwrap_or(("", &text));
    let message = message.trim_end_matches(')');
    let mut letters = message.chars();
    letters
        .next()
        .map_or_else(String::new, |first| first.to_lowercase().chain(letters).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_sentences() {
        assert_eq!(error_message(RDKafkaErrorCode::UnknownPartition), "unknown partition");
        assert_eq!(
            error_message(RDKafkaErrorCode::MessageSizeTooLarge),
            "message size too large"
        );
    }
}
