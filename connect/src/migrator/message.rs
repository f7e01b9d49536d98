//! Views a librdkafka message as a record, without copying its bytes.

use crate::librdkafka::{Owned, nullable_slice};
use rdkafka::bindings::rd_kafka_resp_err_t::*;
use rdkafka::bindings::rd_kafka_timestamp_type_t::*;
use rdkafka::bindings::*;
use record::{CopiedRecord, HeaderView, Offset, TimestampType};
use std::ptr::{null, null_mut};

/// A message from librdkafka, which holds either a record or an error of one partition.
pub(super) struct FetchedMessage(Owned<rd_kafka_message_t>);

impl FetchedMessage {
    /// Takes the next message from a queue.
    pub fn receive(queue: &Owned<rd_kafka_queue_t>, timeout_ms: i32) -> Option<Self> {
        // SAFETY: the queue is alive.
        let message = unsafe { rd_kafka_consume_queue(queue.0, timeout_ms) };
        (!message.is_null()).then(|| Self(Owned(message, rd_kafka_message_destroy)))
    }

    pub fn fields(&self) -> &rd_kafka_message_t {
        // SAFETY: the message is not null, and lives as long as its guard.
        unsafe { &*self.0.0 }
    }

    /// The message's record. Call this only if the message is not an error. `None` if its headers cannot be parsed.
    pub fn record(&self) -> Option<CopiedRecord<'_>> {
        let fields = self.fields();
        let mut list = null_mut();
        let mut clock = RD_KAFKA_TIMESTAMP_NOT_AVAILABLE;
        // SAFETY: the message owns all these bytes, and the record borrows the message.
        unsafe {
            let timestamp = rd_kafka_message_timestamp(self.0.0, &raw mut clock);
            Some(CopiedRecord {
                offset: Offset(fields.offset),
                timestamp: if clock == RD_KAFKA_TIMESTAMP_NOT_AVAILABLE {
                    -1
                } else {
                    timestamp
                },
                timestamp_type: match clock {
                    RD_KAFKA_TIMESTAMP_LOG_APPEND_TIME => TimestampType::LogAppendTime,
                    _ => TimestampType::CreateTime,
                },
                key: nullable_slice(fields.key.cast::<u8>(), fields.key_len),
                value: nullable_slice(fields.payload.cast::<u8>(), fields.len),
                headers: match rd_kafka_message_headers(self.0.0, &raw mut list) {
                    RD_KAFKA_RESP_ERR_NO_ERROR => headers(list),
                    RD_KAFKA_RESP_ERR__NOENT => Vec::new(),
                    _ => return None,
                },
            })
        }
    }
}

/// # Safety
/// `list` lives for `'a`.
unsafe fn headers<'a>(list: *const rd_kafka_headers_t) -> Vec<HeaderView<'a>> {
    let mut found = Vec::new();
    let mut name = null();
    let mut value = null();
    let mut size = 0;
    // SAFETY: a name may contain NUL, and no function returns its length. In `rd_kafka_header_t` of the statically
    // linked librdkafka, the length lies two words before the name. The test below fails if that changes.
    unsafe {
        while rd_kafka_header_get_all(list, found.len(), &mut name, &mut value, &mut size) == RD_KAFKA_RESP_ERR_NO_ERROR
        {
            found.push(HeaderView {
                key: std::slice::from_raw_parts(name.cast::<u8>(), name.cast::<usize>().sub(2).read()),
                value: nullable_slice(value.cast::<u8>(), size),
            });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_names_keep_all_their_bytes() {
        let pairs: [(&[u8], Option<&[u8]>); 3] = [(b"a\0b", None), (b"", Some(b"value")), (b"\xff", Some(b""))];
        // SAFETY: the list copies names and values, and outlives the comparison.
        unsafe {
            let list = Owned(rd_kafka_headers_new(3), rd_kafka_headers_destroy);
            for (key, value) in pairs {
                let (bytes, size) = value.map_or((null(), 0), |value| (value.as_ptr(), value.len()));
                rd_kafka_header_add(
                    list.0,
                    key.as_ptr().cast(),
                    key.len() as isize,
                    bytes.cast(),
                    size as isize,
                );
            }
            assert_eq!(headers(list.0), pairs.map(|(key, value)| HeaderView { key, value }));
        }
    }
}
