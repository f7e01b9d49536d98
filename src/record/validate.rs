//! Validation: decides whether a produced batch may be stored.
//!
//! ```text
//!   request bytes -> one batch? -> header and CRC -> records -> stored as sent
//! ```
//!
//! A batch that some consumer can't read would block that consumer permanently, so it is refused here.

use super::fault::RecordFault;
use super::header::{BatchHeader, Compression, HeaderError};
use super::walk::{HeaderKeys, RecordSummary, walk};
use crate::Offset;

/// The byte position in a batch at which the length field ends.
const LENGTH_END: usize = 12;
/// The byte position in a batch at which the magic byte ends. Trailing data after a batch counts as a second batch only
/// if it is at least this long. Shorter data counts as padding.
const MAGIC_END: usize = 17;
/// Smallest valid value of the length field, over all batch versions.
const MIN_LENGTH: i32 = 14;
/// The timestamp of a record that has none.
const NO_TIMESTAMP: i64 = -1;
/// An error lists at most this many invalid records, so that a small compressed batch cannot cause a large response.
const MAX_NAMED_RECORDS: usize = 1000;

/// The topic's and the node's settings that a produced batch is validated against.
#[derive(Clone, Copy, Debug)]
pub struct BatchLimits {
    /// Maximal size of a batch as sent, compressed and with its header: the topic's `max.message.bytes`.
    pub max_batch_bytes: usize,
    /// Maximal size of a batch's decompressed records.
    pub max_decompressed_bytes: u64,
    /// Whether each record must have a key, as in a compacted topic.
    pub needs_keys: bool,
}

impl BatchLimits {
    /// Kafka's default `max.message.bytes`: 1 MiB of records plus the log overhead.
    pub const DEFAULT_MAX_BATCH_BYTES: usize = (1 << 20) + LENGTH_END;
    /// The default limit on a batch's decompressed records: 128 MiB.
    pub const DEFAULT_MAX_DECOMPRESSED_BYTES: u64 = 128 << 20;
}

impl Default for BatchLimits {
    fn default() -> Self {
        Self {
            max_batch_bytes: Self::DEFAULT_MAX_BATCH_BYTES,
            max_decompressed_bytes: Self::DEFAULT_MAX_DECOMPRESSED_BYTES,
            needs_keys: false,
        }
    }
}

/// A valid batch. The caller must still check what depends on the request or the topic: transactional batches
/// ([`BatchHeader::is_transactional`]), zstd in old request versions, and the timestamp type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validated {
    /// The header as sent.
    pub header: BatchHeader,
    pub compression: Compression,
    /// Length of the batch in bytes. As in Kafka, up to 16 more bytes may follow it in the request; they are not
    /// stored.
    pub len: usize,
    /// The largest timestamp of a record, in ms since the epoch. With LogAppendTime, this is the header's
    /// `max_timestamp`.
    ///
    /// Time lookups trust the header. If the header has another value, correct it before storing the batch
    /// ([`super::restamp_time`]), as Kafka does.
    pub max_timestamp: i64,
    /// The smallest timestamp of the records that have a timestamp, or `i64::MAX` if there are no such records.
    pub min_timestamp: i64,
    /// The size of the records without compression, in bytes.
    pub records_bytes: usize,
}

/// Why a produced batch is refused. Class `Invalid`: nothing was stored, and a retry won't help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordBatchError {
    /// The input is empty, or shorter than the header's length field says.
    #[error("incomplete record batch of {sent} bytes")]
    NoBatch {
        /// The size of the input that the client sent, in bytes.
        sent: usize,
    },
    /// The length field is too small for any batch.
    #[error("invalid record batch length {0}")]
    Length(i32),
    /// The magic byte is not 2: the input is a message set of v0 or v1, or garbage.
    #[error("unsupported magic {0}, expected 2")]
    Magic(i8),
    /// More data follows the first batch.
    #[error("more than one record batch for a partition")]
    SeveralBatches,
    /// The batch is larger than the topic's limit.
    #[error("a record batch of {bytes} bytes exceeds the topic's limit of {limit}")]
    TooLarge {
        /// Size of the batch in bytes.
        bytes: usize,
        /// The topic's limit in bytes.
        limit: usize,
    },
    /// In the codec of its topic, the batch is larger than the topic's limit of this many bytes.
    #[error("in the topic's compression.type, the record batch exceeds the topic's limit of {0} bytes")]
    Grown(usize),
    /// The batch was damaged in transit.
    #[error("wrong CRC-32C {computed:#010x}, the header has {stored:#010x}")]
    Crc {
        /// The CRC in the header.
        stored: u32,
        /// The CRC of the received bytes.
        computed: u32,
    },
    /// Producers must send base offset 0.
    #[error("base offset {0}, expected 0")]
    BaseOffset(i64),
    /// The batch has no records, or its record count differs from its number of offsets.
    #[error("{count} records don't match last offset delta {last_offset_delta}")]
    Count {
        /// The header's `record_count`.
        count: i32,
        last_offset_delta: i32,
    },
    /// Only brokers may write control batches.
    #[error("clients can't write control batches")]
    Control,
    /// The batch has the attribute bit with this number set, which only the store may set.
    #[error("attribute bit {0} is reserved")]
    Reserved(u8),
    /// The attributes name one of the undefined codecs 5 to 7.
    #[error("unknown compression codec {0}")]
    Codec(i16),
    /// The batch has a producer id, but its base sequence is negative.
    #[error("invalid sequence {0} of an idempotent producer")]
    Sequence(i32),
    /// A record, or the batch's compressed payload, is malformed in a way that at least one consumer can't read.
    #[error("record {index}: {fault}")]
    Record {
        /// The record's index in the batch.
        index: i32,
        fault: RecordFault,
    },
    /// Records without a key, by their indexes in the batch.
    #[error("the topic is compacted: give each record a key")]
    NoKey(Vec<i32>),
    /// A batch that was migrated from Kafka still has the leader epoch or producer id of its source cluster. Or its
    /// `max_timestamp` is wrong, which would mislead time lookups.
    #[error("a migrated batch needs leader epoch 0, no producer, and the largest timestamp of its records")]
    Foreign,
}

impl RecordBatchError {
    /// Kafka's error code: CORRUPT_MESSAGE (2), MESSAGE_TOO_LARGE (10), INVALID_TIMESTAMP (32) or
    /// INVALID_RECORD (87).
    pub fn error_code(&self) -> i16 {
        match self {
            // Magic 0 or 1 means that the client chose an old format. Any other wrong magic means corruption.
            Self::Magic(0 | 1) => 87,
            Self::Length(_) | Self::Crc { .. } | Self::Magic(_) => 2,
            Self::TooLarge { .. } | Self::Grown(_) => 10,
            Self::Record {
                fault: RecordFault::Timestamp,
                ..
            } => 32,
            _ => 87,
        }
    }
}

/// Validates `sent`, the records of one partition in a produce request: one batch that every consumer can read.
///
/// The time is proportional to the decompressed size, so callers run large batches on other threads. Memory is limited
/// to one chunk of decompressed records, whatever length the batch claims.
pub fn validate(sent: &[u8], limits: &BatchLimits) -> Result<Validated, RecordBatchError> {
    let batch = first_batch(sent)?;
    let header = parse_header(batch)?;
    if header.base_offset != Offset(0) {
        return Err(RecordBatchError::BaseOffset(header.base_offset.0));
    }
    if batch.len() > limits.max_batch_bytes {
        return Err(RecordBatchError::TooLarge {
            bytes: batch.len(),
            limit: limits.max_batch_bytes,
        });
    }
    check_crc(batch, &header)?;
    // Check for trailing bytes only once the CRC has been verified. A corrupt length field also leaves trailing bytes,
    // and must be reported as corruption, not as a second batch.
    if sent.len() - batch.len() >= MAGIC_END {
        return Err(RecordBatchError::SeveralBatches);
    }
    let compression = check_header(&header, header.offset_count())?;
    let mut without_key = Vec::new();
    let mut min_timestamp = i64::MAX;
    let note = |index, RecordSummary { timestamp, has_key }| {
        if timestamp != NO_TIMESTAMP {
            min_timestamp = min_timestamp.min(timestamp);
        }
        if !has_key && limits.needs_keys && without_key.len() < MAX_NAMED_RECORDS {
            without_key.push(index);
        }
    };
    let (max_timestamp, records_bytes) = walk(batch, &header, limits.max_decompressed_bytes, HeaderKeys::Utf8, note)
        .map_err(|(index, fault)| RecordBatchError::Record { index, fault })?;
    if !without_key.is_empty() {
        return Err(RecordBatchError::NoKey(without_key));
    }
    Ok(Validated {
        header,
        compression,
        len: batch.len(),
        max_timestamp,
        min_timestamp,
        records_bytes,
    })
}

/// Validates one batch that was copied from another cluster. The batch may have any base offset, size, timestamps and
/// header keys. It may also have gaps and records without keys. The source cluster has accepted these records, possibly
/// under other settings.
///
/// # Errors
/// As for [`validate`], and [`RecordBatchError::Foreign`].
pub fn validate_migrated(batch: &[u8]) -> Result<(), RecordBatchError> {
    if first_batch(batch)?.len() != batch.len() {
        return Err(RecordBatchError::SeveralBatches);
    }
    let header = parse_header(batch)?;
    check_crc(batch, &header)?;
    check_header(&header, 1)?;
    let limit = BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES;
    let (max_timestamp, _) = walk(batch, &header, limit, HeaderKeys::Any, |_, _| {})
        .map_err(|(index, fault)| RecordBatchError::Record { index, fault })?;
    let has_producer = header.producer_id != -1 || header.is_transactional();
    if header.leader_epoch != 0 || has_producer || header.max_timestamp != max_timestamp {
        return Err(RecordBatchError::Foreign);
    }
    Ok(())
}

pub(super) fn parse_header(batch: &[u8]) -> Result<BatchHeader, RecordBatchError> {
    BatchHeader::parse(batch).map_err(|error| match error {
        HeaderError::Short(len) => RecordBatchError::Length((len - LENGTH_END) as i32),
        HeaderError::Magic(magic) => RecordBatchError::Magic(magic),
    })
}

fn check_crc(batch: &[u8], header: &BatchHeader) -> Result<(), RecordBatchError> {
    let computed = batch_crc(batch);
    if computed != header.crc {
        let stored = header.crc;
        return Err(RecordBatchError::Crc { stored, computed });
    }
    Ok(())
}

/// CRC-32C of a batch. `batch` must have at least a whole header.
pub fn batch_crc(batch: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(&batch[21..])
}

pub(super) fn first_batch(sent: &[u8]) -> Result<&[u8], RecordBatchError> {
    let none = RecordBatchError::NoBatch { sent: sent.len() };
    let Some(head) = sent.first_chunk::<LENGTH_END>() else {
        return Err(none);
    };
    let length = i32::from_be_bytes([head[8], head[9], head[10], head[11]]);
    if length < MIN_LENGTH {
        return Err(RecordBatchError::Length(length));
    }
    let Some(&magic) = sent.get(MAGIC_END - 1) else {
        return Err(none);
    };
    if magic > 2 {
        return Err(RecordBatchError::Magic(magic as i8));
    }
    sent.get(..length as usize + LENGTH_END).ok_or(none)
}

fn check_header(header: &BatchHeader, min_records: i64) -> Result<Compression, RecordBatchError> {
    if header.record_count <= 0 || !(min_records..=header.offset_count()).contains(&i64::from(header.record_count)) {
        return Err(RecordBatchError::Count {
            count: header.record_count,
            last_offset_delta: header.last_offset_delta,
        });
    }
    // Refuse a delete horizon (KIP-534), which only compaction may set. A producer could otherwise make its tombstones
    // expire at once.
    if header.delete_horizon().is_some() {
        return Err(RecordBatchError::Reserved(6));
    }
    if header.is_control() {
        return Err(RecordBatchError::Control);
    }
    if header.is_documents() {
        return Err(RecordBatchError::Reserved(14));
    }
    if header.producer_id > -1 && header.base_sequence < 0 {
        return Err(RecordBatchError::Sequence(header.base_sequence));
    }
    header
        .compression()
        .ok_or(RecordBatchError::Codec(header.attributes & 0x07))
}
