//! Helpers for all our librdkafka clients: freeing C objects, logging, and error messages.

#[cfg(test)]
mod lock_order_tests;

use rdkafka::bindings::{self, rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR as NO_ERROR};
use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::ConsumerContext;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::BorrowedMessage;
use std::ffi::{CStr, c_char};

/// An object of librdkafka, and the function that frees it.
pub struct Owned<T>(pub *mut T, pub unsafe extern "C" fn(*mut T));

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        if !self.0.is_null() {
            // SAFETY: an `Owned` is only built from objects that no other code frees.
            unsafe { (self.1)(self.0) }
        }
    }
}

/// # Safety
/// `text` is null or a C string.
pub unsafe fn text(text: *const c_char) -> String {
    if text.is_null() {
        return String::new();
    }
    // SAFETY: as the caller promises.
    unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned()
}

/// # Safety
/// `first` is null, or points to `count` items that live for `'a`.
pub unsafe fn nullable_slice<'a, T>(first: *const T, count: usize) -> Option<&'a [T]> {
    // SAFETY: as the caller promises.
    (!first.is_null()).then(|| unsafe { std::slice::from_raw_parts(first, count) })
}

/// Writes a line of librdkafka to the log.
pub fn write(level: RDKafkaLogLevel, facility: &str, message: &str) {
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
pub struct Logged;

impl ClientContext for Logged {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        write(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        // Reaching the end of a partition is not an error.
        if error.rdkafka_error_code() != Some(RDKafkaErrorCode::PartitionEOF) {
            tracing::warn!("kafka: {reason}");
        }
    }
}

impl ConsumerContext for Logged {}

/// Reads the headers of a message through the C API. The `rdkafka` crate panics on a header name that is not UTF-8, but
/// Apache Kafka stores such names.
pub fn headers(message: &BorrowedMessage<'_>) -> Vec<(String, Option<Vec<u8>>)> {
    let mut list = std::ptr::null_mut();
    let mut found = Vec::new();
    // SAFETY: the message owns the list, and the list its names and values; all are copied before this returns. Names
    // are C strings.
    unsafe {
        if bindings::rd_kafka_message_headers(message.ptr(), &mut list) != NO_ERROR {
            return found;
        }
        let mut name = std::ptr::null();
        let mut value = std::ptr::null();
        let mut size = 0;
        while bindings::rd_kafka_header_get_all(list, found.len(), &mut name, &mut value, &mut size) == NO_ERROR {
            let name = CStr::from_ptr(name).to_string_lossy().into_owned();
            let value = (!value.is_null()).then(|| std::slice::from_raw_parts(value.cast(), size).to_vec());
            found.push((name, value));
        }
    }
    found
}

/// Whether the cluster has refused the credentials. A connection that breaks during the authentication has the same
/// code, but a local reason.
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
