//! Wrappers for librdkafka's functions for offset commits, fetch positions and OAuth tokens.

use crate::pointer::{Owned, c_string, text};
use rdkafka::bindings::*;
use rdkafka::client::{Client, ClientContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::{Offset, TopicPartitionList};
use std::ffi::{CString, c_char};
use std::ptr::null_mut;

/// Starts a commit of offsets. A later poll passes the result to the consumer's `commit_callback`. This function exists
/// because the `rdkafka` crate's own asynchronous commit never reports its result.
pub fn commit_in_background(consumer: &Client<impl ClientContext>, offsets: &TopicPartitionList) -> KafkaResult<()> {
    let client = consumer.native_ptr();
    // SAFETY: `consumer` outlives the queue handle that this block creates, and librdkafka copies `offsets`.
    let code = unsafe {
        let queue = Owned::new(rd_kafka_queue_get_consumer(client), rd_kafka_queue_destroy);
        let queue = queue.ok_or(KafkaError::ConsumerCommit(RDKafkaErrorCode::UnknownGroup))?;
        rd_kafka_commit_queue(client, offsets.ptr(), queue.as_ptr(), None, null_mut())
    };
    match RDKafkaErrorCode::from(code) {
        RDKafkaErrorCode::NoError => Ok(()),
        code => Err(KafkaError::ConsumerCommit(code)),
    }
}

/// The consumer's position in a partition: the offset after the last record or transaction marker that it has polled.
/// Unlike `Consumer::position`, this does not wait for librdkafka's thread.
pub fn position(consumer: &Client<impl ClientContext>, topic: &str, partition: i32) -> Option<i64> {
    let mut list = TopicPartitionList::with_capacity(1);
    list.add_partition(topic, partition);
    // SAFETY: `consumer` and the partition list outlive the call. An error needs no handling: the offset in the list
    // then stays invalid, so this function returns `None`.
    unsafe { rd_kafka_position(consumer.native_ptr(), list.ptr()) };
    match list.find_partition(topic, partition)?.offset() {
        Offset::Offset(offset) => Some(offset),
        _ => None,
    }
}

/// The log start offset in the last fetch response for a partition, if that had one. Does not block.
pub fn log_start_offset(consumer: &Client<impl ClientContext>, topic: &str, partition: i32) -> Option<i64> {
    let topic = c_string(topic);
    let mut start = -1;
    let mut end = -1;
    // SAFETY: all arguments outlive the call. After an error, the offsets stay negative.
    unsafe { rd_kafka_get_watermark_offsets(consumer.native_ptr(), topic.as_ptr(), partition, &mut start, &mut end) };
    (start >= 0).then_some(start)
}

/// A token for SASL OAUTHBEARER.
pub struct BearerToken<'a> {
    pub value: &'a str,
    pub principal: &'a str,
    /// When the token expires, in milliseconds since 1970.
    pub expires_ms: i64,
    /// The SASL extensions (KIP-342): each name is followed by its value.
    pub extensions: &'a [String],
}

/// Gives the client a token for its next authentications.
///
/// # Errors
/// Why librdkafka refuses the token, for example because it has expired.
pub fn set_token(client: &Client<impl ClientContext>, token: &BearerToken<'_>) -> Result<(), String> {
    let extensions: Vec<CString> = token.extensions.iter().map(|text| c_string(text)).collect();
    let mut pointers: Vec<*const c_char> = extensions.iter().map(|text| text.as_ptr()).collect();
    let mut error: [c_char; 512] = [0; 512];
    // SAFETY: librdkafka copies the strings, which outlive the call. It ends its error message with NUL.
    unsafe {
        let code = rd_kafka_oauthbearer_set_token(
            client.native_ptr(),
            c_string(token.value).as_ptr(),
            token.expires_ms,
            c_string(token.principal).as_ptr(),
            pointers.as_mut_ptr(),
            pointers.len(),
            error.as_mut_ptr(),
            error.len(),
        );
        match RDKafkaErrorCode::from(code) {
            RDKafkaErrorCode::NoError => Ok(()),
            _ => Err(text(error.as_ptr())),
        }
    }
}

/// Reports that no OAuth token could be obtained. The client passes `reason` to its error callback.
pub fn set_token_failure(client: &Client<impl ClientContext>, reason: &str) {
    // SAFETY: librdkafka copies the string, which outlives the call.
    unsafe { rd_kafka_oauthbearer_set_token_failure(client.native_ptr(), c_string(reason).as_ptr()) };
}

/// Makes an idempotent producer fail for good, as a gap in its sequence numbers would.
#[cfg(feature = "testing")]
pub fn raise_fatal_error(producer: &Client<impl ClientContext>) {
    let code = rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_OUT_OF_ORDER_SEQUENCE_NUMBER;
    // SAFETY: the client is alive, and the reason is a C string.
    unsafe { rd_kafka_test_fatal_error(producer.native_ptr(), code, c"a test".as_ptr()) };
}
