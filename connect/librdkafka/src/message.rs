//! Reads the fields and headers of librdkafka's messages.

use crate::pointer::{Owned, nullable_slice};
use rdkafka::bindings::rd_kafka_resp_err_t::*;
use rdkafka::bindings::rd_kafka_timestamp_type_t::*;
use rdkafka::bindings::*;
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::message::BorrowedMessage;
use record::{Compression, CopiedRecord, HeaderView, Offset, TimestampType};
use std::marker::PhantomData;
use std::ptr::{null, null_mut};

/// `patches/batch-by-batch.patch` sets the status of a fetched record to this number plus the id of its codec.
const STATUS_OF_FIRST_CODEC: i16 = 16;

unsafe extern "C" {
    /// The binding of rdkafka-sys returns an enum, which can't hold the codecs.
    #[link_name = "rd_kafka_message_status"]
    fn status_number(message: *const rd_kafka_message_t) -> std::ffi::c_uint;

    /// `patches/header-name-size.patch` adds it.
    fn rd_kafka_header_name_size(list: *const rd_kafka_headers_t, index: usize) -> usize;
}

/// A record or an error of one partition, from a [`SimpleConsumer`](crate::SimpleConsumer) that lives for `'c`.
pub struct FetchedMessage<'c>(Owned<rd_kafka_message_t>, PhantomData<&'c ()>);

impl FetchedMessage<'_> {
    pub(crate) fn new(message: Owned<rd_kafka_message_t>) -> Self {
        Self(message, PhantomData)
    }

    pub(crate) fn fields(&self) -> &rd_kafka_message_t {
        // SAFETY: `self` owns the message, so the pointer is valid while `self` is borrowed.
        unsafe { &*self.0.as_ptr() }
    }

    /// `NoError` if the message is a record.
    pub fn code(&self) -> RDKafkaErrorCode {
        self.fields().err.into()
    }

    /// The offset of the record. With the code `PartitionEOF`, the end of the partition.
    pub fn offset(&self) -> i64 {
        self.fields().offset
    }

    /// Borrows the record of a message that is not an error. `None` if its headers or its codec are unreadable.
    pub fn record(&self) -> Option<CopiedRecord<'_>> {
        let fields = self.fields();
        let mut clock = RD_KAFKA_TIMESTAMP_NOT_AVAILABLE;
        // SAFETY: the message owns the bytes of the key, value and headers, and the returned record borrows the
        // message.
        unsafe {
            let timestamp = rd_kafka_message_timestamp(self.0.as_ptr(), &raw mut clock);
            let codec = Compression::from_id(status_number(self.0.as_ptr()) as i16 - STATUS_OF_FIRST_CODEC);
            Some(CopiedRecord {
                offset: Offset(fields.offset),
                timestamp: match clock {
                    RD_KAFKA_TIMESTAMP_NOT_AVAILABLE => -1,
                    _ => timestamp,
                },
                timestamp_type: match clock {
                    RD_KAFKA_TIMESTAMP_LOG_APPEND_TIME => TimestampType::LogAppendTime,
                    _ => TimestampType::CreateTime,
                },
                key: nullable_slice(fields.key.cast::<u8>(), fields.key_len),
                value: nullable_slice(fields.payload.cast::<u8>(), fields.len),
                headers: headers_of(self.0.as_ptr())?,
                compression: codec?,
            })
        }
    }
}

/// Borrows the headers of a message. Returns `None` if they cannot be parsed.
///
/// `rdkafka` panics at a name that is not UTF-8, although Apache Kafka stores such names.
pub fn headers<'m>(message: &'m BorrowedMessage<'_>) -> Option<Vec<HeaderView<'m>>> {
    // SAFETY: the message is borrowed for `'m`.
    unsafe { headers_of(message.ptr()) }
}

/// Whether the broker may have stored a record whose delivery has failed.
pub fn may_be_persisted(message: &BorrowedMessage<'_>) -> bool {
    // SAFETY: the message is alive.
    let status = unsafe { rd_kafka_message_status(message.ptr()) };
    status != rd_kafka_msg_status_t::RD_KAFKA_MSG_STATUS_NOT_PERSISTED
}

/// # Safety
/// `message` lives for `'a`.
unsafe fn headers_of<'a>(message: *const rd_kafka_message_t) -> Option<Vec<HeaderView<'a>>> {
    let mut list = null_mut();
    // SAFETY: the message owns its list of headers, and the caller promises that the message lives for `'a`.
    unsafe {
        match rd_kafka_message_headers(message, &raw mut list) {
            RD_KAFKA_RESP_ERR_NO_ERROR => Some(read_headers(list)),
            RD_KAFKA_RESP_ERR__NOENT => Some(Vec::new()),
            _ => None,
        }
    }
}

/// # Safety
/// `list` lives for `'a`.
unsafe fn read_headers<'a>(list: *const rd_kafka_headers_t) -> Vec<HeaderView<'a>> {
    let mut found = Vec::new();
    let mut name = null();
    let mut value = null();
    let mut size = 0;
    // SAFETY: the list owns its names and values, and the caller promises that it lives for `'a`.
    unsafe {
        while rd_kafka_header_get_all(list, found.len(), &mut name, &mut value, &mut size) == RD_KAFKA_RESP_ERR_NO_ERROR
        {
            found.push(HeaderView {
                key: std::slice::from_raw_parts(name.cast::<u8>(), rd_kafka_header_name_size(list, found.len())),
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
            let list = Owned::new(rd_kafka_headers_new(3), rd_kafka_headers_destroy).unwrap();
            for (key, value) in pairs {
                let (bytes, size) = value.map_or((null(), 0), |value| (value.as_ptr(), value.len()));
                let name = key.as_ptr().cast();
                rd_kafka_header_add(list.as_ptr(), name, key.len() as isize, bytes.cast(), size as isize);
            }
            let expected = pairs.map(|(key, value)| HeaderView { key, value });
            assert_eq!(read_headers(list.as_ptr()), expected);
        }
    }
}
