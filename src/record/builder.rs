//! Builds batches for TessariQL and Redis appends, and for tests.

use super::header::{BatchHeader, HEADER_LEN};
use super::varint;
use bytes::Bytes;

/// Why a batch could not be built.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// A batch needs at least one record.
    #[error("a batch needs at least one record")]
    Empty,
    /// The protocol has 32-bit lengths and counts.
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
    /// `None`: null.
    pub key: Option<&'a [u8]>,
    /// `None`: null.
    pub value: Option<&'a [u8]>,
    /// Pairs of key and value, in order. Keys may repeat.
    pub headers: &'a [(&'a str, Option<&'a [u8]>)],
}

/// Collects records into one batch. Like a producer's batch, it has base offset 0 and leader epoch -1.
#[derive(Clone, Debug)]
pub struct BatchBuilder {
    /// Space for the header, then the records.
    batch: Vec<u8>,
    count: i32,
    attributes: i16,
    base_timestamp: i64,
    max_timestamp: i64,
    append_time: Option<i64>,
    producer: (i64, i16, i32),
}

impl Default for BatchBuilder {
    fn default() -> Self {
        Self {
            batch: vec![0; HEADER_LEN],
            count: 0,
            attributes: 0,
            base_timestamp: 0,
            max_timestamp: i64::MIN,
            append_time: None,
            producer: (-1, -1, -1),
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
        self.producer = (id, epoch, base_sequence);
        self
    }

    /// Sets attribute bits in addition to those for compression and timestamp type.
    pub fn attributes(mut self, bits: i16) -> Self {
        self.attributes |= bits;
        self
    }

    /// Uses LogAppendTime: all records have this timestamp, in ms since the epoch.
    pub fn append_time(mut self, timestamp: i64) -> Self {
        self.append_time = Some(timestamp);
        self
    }

    /// Appends a record.
    ///
    /// # Errors
    /// Lengths above 32 bits, or a timestamp too far from the first record's.
    pub fn push(&mut self, record: NewRecord<'_>) -> Result<(), BuildError> {
        let timestamp = self.append_time.unwrap_or(record.timestamp);
        if self.count == 0 {
            self.base_timestamp = timestamp;
        }
        let delta = timestamp
            .checked_sub(self.base_timestamp)
            .ok_or(BuildError::Timestamp)?;
        let sized = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let bulk: usize = sized(record.key)
            + sized(record.value)
            + record
                .headers
                .iter()
                .map(|(key, value)| key.len() + sized(*value) + 10)
                .sum::<usize>();
        if self.batch.len() + bulk > i32::MAX as usize - 1024 || self.count == i32::MAX {
            return Err(BuildError::TooLarge);
        }
        // The record begins with its own length, a varint. So encode the fields before the value first, to know their
        // length.
        let mut front = Vec::with_capacity(32 + sized(record.key));
        front.push(0);
        varint::put(&mut front, delta);
        varint::put(&mut front, self.count.into());
        put_nullable(&mut front, record.key);
        varint::put(&mut front, record.value.map_or(-1, |value| value.len() as i64));
        let mut back = Vec::new();
        varint::put(&mut back, record.headers.len() as i64);
        for (key, value) in record.headers {
            put_nullable(&mut back, Some(key.as_bytes()));
            put_nullable(&mut back, *value);
        }
        self.batch.reserve(bulk + 32);
        varint::put(&mut self.batch, (front.len() + sized(record.value) + back.len()) as i64);
        self.batch.extend_from_slice(&front);
        self.batch.extend_from_slice(record.value.unwrap_or_default());
        self.batch.extend_from_slice(&back);
        self.max_timestamp = self.max_timestamp.max(timestamp);
        self.count += 1;
        Ok(())
    }

    /// Number of records so far.
    pub fn count(&self) -> i32 {
        self.count
    }

    /// Current size of the batch in bytes.
    pub fn uncompressed_len(&self) -> usize {
        self.batch.len()
    }

    /// Builds the batch.
    ///
    /// # Errors
    /// There is no record.
    pub fn build(mut self) -> Result<Bytes, BuildError> {
        if self.count == 0 {
            return Err(BuildError::Empty);
        }
        let append_time_bit = if self.append_time.is_some() { 0x08 } else { 0 };
        let header = BatchHeader {
            attributes: self.attributes | append_time_bit,
            last_offset_delta: self.count - 1,
            base_timestamp: self.base_timestamp,
            max_timestamp: self.max_timestamp,
            producer_id: self.producer.0,
            producer_epoch: self.producer.1,
            base_sequence: self.producer.2,
            record_count: self.count,
            ..BatchHeader::EMPTY
        };
        header.seal(&mut self.batch);
        self.batch.shrink_to_fit();
        Ok(self.batch.into())
    }
}

pub(super) fn put_nullable(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    varint::put(out, bytes.map_or(-1, |bytes| bytes.len() as i64));
    out.extend_from_slice(bytes.unwrap_or_default());
}
