//! Builds batches for TessariQL and Redis appends, for gaps in fetch responses, and for tests.

use super::header::{BatchHeader, HEADER_LEN};
use super::varint;
use crate::Offset;
use bytes::Bytes;

/// Why a batch could not be built.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// A batch needs at least one record.
    #[error("a batch needs at least one record")]
    Empty,
    /// A length or a count does not fit into the 32 bits that the batch format has for it.
    #[error("the batch exceeds the protocol's 32-bit lengths")]
    TooLarge,
    /// The difference between two timestamps of the batch exceeds 64 bits.
    #[error("the timestamps of the batch are too far apart")]
    Timestamp,
}

/// A record to add to a batch.
#[derive(Clone, Copy, Debug, Default)]
pub struct NewRecord<'a> {
    /// Milliseconds since the epoch.
    pub timestamp: i64,
    /// `None` means a null key.
    pub key: Option<&'a [u8]>,
    /// `None` means a null value.
    pub value: Option<&'a [u8]>,
    /// Pairs of key and value, in order. Keys may repeat.
    pub headers: &'a [(&'a str, Option<&'a [u8]>)],
}

/// Collects records into one batch. Like a producer's batch, it has base offset 0 and leader epoch -1.
#[derive(Clone, Debug)]
pub struct BatchBuilder {
    /// Space for the header, then the records.
    batch: Vec<u8>,
    /// The batch header, updated with each record that is added.
    header: BatchHeader,
    append_time: Option<i64>,
}

impl Default for BatchBuilder {
    fn default() -> Self {
        Self {
            batch: vec![0; HEADER_LEN],
            header: BatchHeader::EMPTY,
            append_time: None,
        }
    }
}

impl BatchBuilder {
    /// An uncompressed batch without a producer id.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the producer id, its epoch and the sequence of the first record.
    pub fn producer(mut self, id: i64, epoch: i16, base_sequence: i32) -> Self {
        self.header.producer_id = id;
        self.header.producer_epoch = epoch;
        self.header.base_sequence = base_sequence;
        self
    }

    /// Sets attribute bits in addition to those for compression and timestamp type.
    pub fn attributes(mut self, bits: i16) -> Self {
        self.header.attributes |= bits;
        self
    }

    /// Uses LogAppendTime: all records have this timestamp, in ms since the epoch.
    pub fn append_time(mut self, timestamp: i64) -> Self {
        self.append_time = Some(timestamp);
        self.header.attributes |= 0x08;
        self
    }

    /// Appends a record.
    ///
    /// # Errors
    /// Lengths above 32 bits, or a timestamp too far from the first record's.
    pub fn push(&mut self, record: NewRecord<'_>) -> Result<(), BuildError> {
        let timestamp = self.append_time.unwrap_or(record.timestamp);
        if self.count() == 0 {
            self.header.base_timestamp = timestamp;
        }
        let delta = timestamp
            .checked_sub(self.header.base_timestamp)
            .ok_or(BuildError::Timestamp)?;
        let sized = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let headers = record.headers.iter().map(|(key, value)| (key.as_bytes(), *value));
        let header_bytes: usize = headers.clone().map(|(key, value)| key.len() + sized(value) + 10).sum();
        let bulk = sized(record.key) + sized(record.value) + header_bytes;
        if self.batch.len() + bulk > i32::MAX as usize - 1024 || self.count() == i32::MAX {
            return Err(BuildError::TooLarge);
        }
        self.batch.reserve(bulk + 32);
        let index = self.count().into();
        put_record(&mut self.batch, delta, index, record.key, record.value, headers);
        self.header.max_timestamp = self.header.max_timestamp.max(timestamp);
        self.header.record_count += 1;
        Ok(())
    }

    /// Number of records so far.
    pub fn count(&self) -> i32 {
        self.header.record_count
    }

    /// Current size of the batch in bytes.
    pub fn uncompressed_len(&self) -> usize {
        self.batch.len()
    }

    /// Builds the batch.
    ///
    /// # Errors
    /// The batch has no records.
    pub fn build(mut self) -> Result<Bytes, BuildError> {
        if self.count() == 0 {
            return Err(BuildError::Empty);
        }
        self.header.last_offset_delta = self.count() - 1;
        self.header.seal(&mut self.batch);
        self.batch.shrink_to_fit();
        Ok(self.batch.into())
    }
}

/// The control batch with which Kafka commits a transaction (KIP-98), but without a producer id, a leader epoch or a
/// timestamp. Clients move their position past it.
pub fn commit_marker(offset: Offset) -> Bytes {
    const TRANSACTIONAL_CONTROL: i16 = 0x30;
    /// Version 0, and the type COMMIT.
    const KEY: &[u8] = &[0, 0, 0, 1];
    /// Version 0, and coordinator epoch 0.
    const VALUE: &[u8] = &[0; 6];
    let header = BatchHeader {
        base_offset: offset,
        attributes: TRANSACTIONAL_CONTROL,
        max_timestamp: -1,
        record_count: 1,
        ..BatchHeader::EMPTY
    };
    let mut batch = vec![0; HEADER_LEN];
    put_record(&mut batch, 0, 0, Some(KEY), Some(VALUE), std::iter::empty());
    header.seal(&mut batch);
    batch.into()
}

/// Appends an encoded record. The deltas are relative to the batch's base timestamp and base offset.
pub(super) fn put_record<'h>(
    out: &mut Vec<u8>,
    time_delta: i64,
    offset_delta: i64,
    key: Option<&[u8]>,
    value: Option<&[u8]>,
    headers: impl ExactSizeIterator<Item = (&'h [u8], Option<&'h [u8]>)>,
) {
    let begin = out.len();
    out.push(0); // attributes
    varint::put(out, time_delta);
    varint::put(out, offset_delta);
    put_nullable(out, key);
    put_nullable(out, value);
    varint::put(out, headers.len() as i64);
    for (key, value) in headers {
        put_nullable(out, Some(key));
        put_nullable(out, value);
    }
    // The record's length is known only now. Append it, and rotate it to the front of the record.
    let len = out.len() - begin;
    varint::put(out, len as i64);
    out[begin..].rotate_left(len);
}

fn put_nullable(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    varint::put(out, bytes.map_or(-1, |bytes| bytes.len() as i64));
    out.extend_from_slice(bytes.unwrap_or_default());
}
