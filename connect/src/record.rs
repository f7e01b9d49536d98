//! A record as it was read from Kafka.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use crc_fast::CrcAlgorithm;
use rdkafka::Message;
use rdkafka::message::BorrowedMessage;
use record::HeaderView;
use ring::digest::{Context, SHA256};
use std::sync::Arc;

/// A record as it was read from Kafka, with its key and value still undecoded.
#[derive(Debug, Clone, PartialEq)]
pub struct Record {
    pub topic: Arc<str>,
    pub partition: i32,
    pub offset: i64,
    /// Milliseconds since 1970, if the record has a time.
    pub timestamp: Option<i64>,
    pub key: Option<Bytes>,
    /// `None` if the record is a tombstone.
    pub value: Option<Bytes>,
    /// The headers in their original order. Names may repeat. Invalid UTF-8 in a name is replaced by U+FFFD.
    pub headers: Vec<(String, Option<Vec<u8>>)>,
    /// For a record that was restored from a dead letter: the id that its event had.
    pub event_id: Option<Box<str>>,
}

impl Record {
    /// Copies a record out of librdkafka's buffers, so that those can be reused.
    pub fn copy(topic: &Arc<str>, message: &BorrowedMessage<'_>) -> Self {
        let key = message.key();
        let value = message.payload();
        // The key and the value share one allocation.
        let mut bytes = Vec::with_capacity(key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len));
        bytes.extend_from_slice(key.unwrap_or_default());
        bytes.extend_from_slice(value.unwrap_or_default());
        let mut bytes = Bytes::from(bytes);
        let key = key.map(|key| bytes.split_to(key.len()));
        let headers = librdkafka::headers(message).unwrap_or_default();
        let copy_header = |header: &HeaderView<'_>| {
            let name = String::from_utf8_lossy(header.key).into_owned();
            (name, header.value.map(<[u8]>::to_vec))
        };
        Self {
            topic: topic.clone(),
            partition: message.partition(),
            offset: message.offset(),
            timestamp: message.timestamp().to_millis(),
            key,
            value: value.map(|_| bytes),
            headers: Vec::from_iter(headers.iter().map(copy_header)),
            event_id: None,
        }
    }

    /// An estimate of the record's memory in bytes, including the engine's bookkeeping for it.
    pub fn size(&self) -> usize {
        const BOOKKEEPING_BYTES: usize = 1200;
        BOOKKEEPING_BYTES + self.content_bytes()
    }

    /// An estimate of the size of the record's event in bytes, before the record is decoded.
    pub fn event_bytes(&self) -> usize {
        const ATTRIBUTE_BYTES: usize = 420;
        ATTRIBUTE_BYTES + self.content_bytes()
    }

    fn content_bytes(&self) -> usize {
        let headers = self
            .headers
            .iter()
            .map(|(name, value)| 64 + name.len() + value.as_ref().map_or(0, Vec::len));
        self.key.as_ref().map_or(0, Bytes::len) + self.value.as_ref().map_or(0, Bytes::len) + headers.sum::<usize>()
    }

    /// A hash of the timestamp, key, value and headers. It shows whether an offset still holds this record, or a
    /// different one, as after the topic was recreated.
    pub fn digest(&self) -> String {
        let mut hash = Context::new(&SHA256);
        self.hash_content(|bytes| hash.update(bytes));
        URL_SAFE_NO_PAD.encode(hash.finish())
    }

    /// Like [`Record::digest`], but short, and cheap enough for every record.
    pub fn checksum(&self) -> u64 {
        let mut hash = crc_fast::Digest::new(CrcAlgorithm::Crc64Nvme);
        self.hash_content(|bytes| hash.update(bytes));
        hash.finalize()
    }

    fn hash_content(&self, mut update: impl FnMut(&[u8])) {
        update(&self.timestamp.unwrap_or(-1).to_be_bytes());
        let headers = self
            .headers
            .iter()
            .flat_map(|(name, value)| [Some(name.as_bytes()), value.as_deref()]);
        for part in [self.key.as_deref(), self.value.as_deref()].into_iter().chain(headers) {
            update(&part.map_or(-1, |bytes| bytes.len() as i64).to_be_bytes());
            update(part.unwrap_or_default());
        }
    }

    /// The value of the first header called `name`, if that value is valid UTF-8.
    pub fn header(&self, name: &str) -> Option<&str> {
        let (_, value) = self.headers.iter().find(|(n, _)| n == name)?;
        std::str::from_utf8(value.as_ref()?).ok()
    }
}

/// The history of the failed attempts to deliver one record to the handler.
#[derive(Debug, Clone, PartialEq, serde::Serialize)]
pub struct Failures {
    /// When the first attempt failed.
    pub since: jiff::Timestamp,
    /// The number of attempts so far.
    pub attempts: u32,
    /// The HTTP status of the last attempt, if the handler responded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// A one-line description of the last failure.
    pub reason: Arc<str>,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored dead letters refer to their originals by the digest, and handlers store the checksum in events' ids.
    #[test]
    fn the_digest_has_its_released_form() {
        let record = Record {
            topic: "orders".into(),
            partition: 0,
            offset: 0,
            timestamp: Some(5),
            key: Some("k".into()),
            value: None,
            headers: vec![("h".into(), Some("v".into()))],
            event_id: None,
        };
        assert_eq!(record.digest(), "DG5SBuVEJxVNzPWy-cXifKlLIr6jPKSTK1HUYjcF_xM");
        assert_eq!(record.checksum(), 0x9ed2_c3de_52d1_74ac);
    }
}
