//! Builds batches from the records of another cluster. The records keep their offsets and timestamps.

use super::builder::put_record;
use super::compress::Encoding;
use super::header::{BatchHeader, Compression, HEADER_LEN, TimestampType};
use super::{HeaderView, Offset, RecordView};
use bytes::Bytes;

/// The attribute bit of a batch whose timestamp type is LogAppendTime.
const LOG_APPEND_TIME: i16 = 0x08;

/// A record from another cluster, with every part that a consumer can see.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopiedRecord<'a> {
    /// The record's offset in its partition.
    pub offset: Offset,
    /// Milliseconds since the epoch.
    pub timestamp: i64,
    /// Whether the producer or the broker set the timestamp.
    pub timestamp_type: TimestampType,
    /// `None` means a null key.
    pub key: Option<&'a [u8]>,
    /// `None` means a null value.
    pub value: Option<&'a [u8]>,
    /// The headers, in the order in which the producer sent them.
    pub headers: Vec<HeaderView<'a>>,
    /// The codec of the record's batch. A consumer needs it to read the record.
    pub compression: Compression,
}

impl<'a> CopiedRecord<'a> {
    /// Converts a decoded record. `batch` is the header of the batch that contains the record.
    pub fn of(record: RecordView<'a>, batch: &BatchHeader) -> Self {
        Self {
            offset: record.offset,
            timestamp: record.timestamp,
            timestamp_type: batch.timestamp_type(),
            key: record.key,
            value: record.value,
            headers: record.headers.collect(),
            compression: batch.compression().unwrap_or(Compression::None),
        }
    }

    /// The record's approximate size in an uncompressed batch, in bytes.
    pub fn size(&self) -> usize {
        let field = |bytes: Option<&[u8]>| 4 + bytes.map_or(0, <[u8]>::len);
        let headers = self.headers.iter().map(|header| header.key.len() + field(header.value));
        field(self.key) + field(self.value) + headers.sum::<usize>()
    }
}

/// A batch of records that are copied from another cluster. It has at least one record, leader epoch 0 and by default
/// no producer id. Its offsets may have gaps.
#[derive(Debug)]
pub struct CopiedBatch {
    header: BatchHeader,
    compression: Compression,
    /// The uncompressed batch: zeroed space for the header, followed by the encoded records.
    plain: Vec<u8>,
}

impl CopiedBatch {
    /// A batch that begins with this record.
    pub fn new(first: &CopiedRecord<'_>) -> Self {
        let header = BatchHeader {
            base_offset: first.offset,
            leader_epoch: 0,
            base_timestamp: first.timestamp,
            attributes: match first.timestamp_type {
                TimestampType::CreateTime => 0,
                TimestampType::LogAppendTime => LOG_APPEND_TIME,
            },
            ..BatchHeader::EMPTY
        };
        let plain = vec![0; HEADER_LEN];
        let mut batch = Self {
            header,
            compression: first.compression,
            plain,
        };
        batch.put(first, 0, 0);
        batch
    }

    /// Appends a record, whose offset must be higher than the previous record's. Returns false if the record needs a
    /// new batch: its offset or timestamp delta is too large, or its codec, timestamp type or LogAppendTime differs
    /// from the batch's.
    #[must_use]
    pub fn try_push(&mut self, record: &CopiedRecord<'_>) -> bool {
        let offset_delta = record.offset - self.header.base_offset;
        let Some(time_delta) = record.timestamp.checked_sub(self.header.base_timestamp) else {
            return false;
        };
        let fits = offset_delta < i64::from(i32::MAX)
            && record.compression == self.compression
            && record.timestamp_type == self.header.timestamp_type()
            && (record.timestamp_type == TimestampType::CreateTime || time_delta == 0);
        if fits {
            self.put(record, offset_delta as i32, time_delta);
        }
        fits
    }

    fn put(&mut self, record: &CopiedRecord<'_>, offset_delta: i32, time_delta: i64) {
        let headers = record.headers.iter().map(|header| (header.key, header.value));
        self.plain.reserve(record.size() + 32);
        put_record(
            &mut self.plain,
            time_delta,
            offset_delta.into(),
            record.key,
            record.value,
            headers,
        );
        self.header.last_offset_delta = offset_delta;
        self.header.max_timestamp = self.header.max_timestamp.max(record.timestamp);
        self.header.record_count += 1;
    }

    /// Whether the uncompressed batch would certainly have at most `max_bytes` with this further record.
    pub fn has_space(&self, record: &CopiedRecord<'_>, max_bytes: usize) -> bool {
        // `size` leaves out the record's numbers, and the lengths of its header names.
        self.plain.len() + record.size() + 32 + 5 * record.headers.len() <= max_bytes
    }

    /// Makes this a batch of the idempotent producer `id`. Its offsets must have no gaps.
    pub fn set_producer(&mut self, id: i64, epoch: i16, base_sequence: i32) {
        self.header.producer_id = id;
        self.header.producer_epoch = epoch;
        self.header.base_sequence = base_sequence;
    }

    /// Current size of the batch in bytes.
    pub fn uncompressed_len(&self) -> usize {
        self.plain.len()
    }

    /// Builds the batch. It gets its records' codec even if that makes it larger, because a migration learns the codec
    /// of an earlier copy from its last batch.
    pub fn build(mut self) -> Bytes {
        let mut batch = self.plain;
        if self.compression != Compression::None {
            let mut compressed = Vec::with_capacity(batch.len() + batch.len() / 1024 + 64);
            compressed.resize(HEADER_LEN, 0);
            let records = &batch[HEADER_LEN..];
            let result = Encoding::from(self.compression).compress(records, records.len(), &mut compressed);
            if result.is_ok() {
                self.header.attributes |= self.compression as i16;
                batch = compressed;
            }
        }
        self.header.seal(&mut batch);
        batch.shrink_to_fit();
        batch.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RecordReader;
    use TimestampType::{CreateTime, LogAppendTime};

    fn record(offset: i64, timestamp: i64, timestamp_type: TimestampType) -> CopiedRecord<'static> {
        CopiedRecord {
            offset: Offset(offset),
            timestamp,
            timestamp_type,
            key: None,
            value: Some(&[7; 500]),
            headers: vec![HeaderView { key: b"h", value: None }],
            compression: Compression::Gzip,
        }
    }

    #[test]
    fn copied_records_keep_their_offsets_and_times() {
        for (kind, times) in [(CreateTime, [9, -1, 12]), (LogAppendTime, [9, 9, 9])] {
            let records = [0, 1, 2].map(|index| record(40 + 3 * index as i64, times[index], kind));
            let mut batch = CopiedBatch::new(&records[0]);
            assert!(records[1..].iter().all(|record| batch.try_push(record)));
            let bytes = batch.build();
            let mut reader = RecordReader::new(&bytes, 1 << 20).unwrap();
            let header = *reader.header();
            assert_eq!(header.compression(), Some(Compression::Gzip));
            for expected in records {
                assert_eq!(CopiedRecord::of(reader.next().unwrap().unwrap(), &header), expected);
            }
        }
    }

    #[test]
    fn a_batch_that_does_not_shrink_keeps_its_codec() {
        let tiny = CopiedRecord {
            value: None,
            ..record(0, 9, CreateTime)
        };
        let header = BatchHeader::parse(&CopiedBatch::new(&tiny).build()).unwrap();
        assert_eq!(header.compression(), Some(Compression::Gzip));
    }

    #[test]
    fn a_batch_refuses_a_record_that_it_would_change() {
        let uncompressed = CopiedRecord {
            compression: Compression::None,
            ..record(1, 9, CreateTime)
        };
        for (kind, next) in [
            (CreateTime, record(1 << 31, 9, CreateTime)),
            (CreateTime, record(1, i64::MIN, CreateTime)),
            (CreateTime, record(1, 9, LogAppendTime)),
            (CreateTime, uncompressed),
            (LogAppendTime, record(1, 10, LogAppendTime)),
        ] {
            assert!(!CopiedBatch::new(&record(0, 9, kind)).try_push(&next), "{next:?}");
        }
    }
}
