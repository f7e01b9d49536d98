//! The fixed 61-byte header of a batch.
//!
//! ```text
//!   0 base_offset i64 | 8 length i32 | 12 leader_epoch i32 | 16 magic i8 | 17 crc u32 | 21 attributes i16
//!  23 last_offset_delta i32 | 27 base_timestamp i64 | 35 max_timestamp i64 | 43 producer_id i64 | 51 producer_epoch i16
//!  53 base_sequence i32 | 57 record_count i32 | 61 records..
//! ```
//!
//! `crc` is CRC-32C over 21..end, so base offset and leader epoch can be changed without a new CRC.

use crate::Offset;
use bytes::{Buf, Bytes};

/// Size of the header; records follow.
pub const HEADER_LEN: usize = 61;

/// The compression codec, from attribute bits 0 to 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    None = 0,
    Gzip = 1,
    Snappy = 2,
    Lz4 = 3,
    Zstd = 4,
}

impl Compression {
    /// The codec that has this number in a batch's attributes; `None` if unknown.
    pub fn from_id(id: i16) -> Option<Self> {
        Some(match id {
            0 => Self::None,
            1 => Self::Gzip,
            2 => Self::Snappy,
            3 => Self::Lz4,
            4 => Self::Zstd,
            _ => return None,
        })
    }
}

/// Whether the producer or the broker set a batch's timestamps (attribute bit 3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimestampType {
    /// The producer's clock.
    CreateTime,
    /// The broker's clock; `max_timestamp` applies to every record.
    LogAppendTime,
}

/// The header's fields, parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    pub base_offset: Offset,
    /// Bytes after the length field; the batch is `length + 12` bytes long.
    pub length: i32,
    pub leader_epoch: i32,
    pub magic: i8,
    pub crc: u32,
    pub attributes: i16,
    pub last_offset_delta: i32,
    /// The timestamp to which the records' timestamp deltas are added, in milliseconds since the Unix epoch.
    pub base_timestamp: i64,
    /// Milliseconds since the epoch.
    pub max_timestamp: i64,
    /// The id of an idempotent producer, or -1 if the producer is not idempotent.
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub base_sequence: i32,
    pub record_count: i32,
}

/// Why a batch header can't be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    /// The input has fewer than [`HEADER_LEN`] bytes.
    #[error("{0} bytes are too short for a record batch")]
    Short(usize),
    /// The magic byte is not 2: the input is a message set of v0 or v1, or garbage.
    #[error("unsupported magic {0}, expected 2")]
    Magic(i8),
}

impl BatchHeader {
    /// Attribute bit 14: the batch contains TessariQL documents (JSON values). Only the store sets this bit. Validation
    /// refuses it in produced batches, and Kafka consumers ignore it.
    pub const DOCUMENTS: i16 = 0x4000;

    /// Parses the header at the start of `bytes`.
    pub fn parse(bytes: &[u8]) -> Result<Self, HeaderError> {
        let Some(head) = bytes.first_chunk::<HEADER_LEN>() else {
            return Err(HeaderError::Short(bytes.len()));
        };
        let magic = head[16] as i8;
        if magic != 2 {
            return Err(HeaderError::Magic(magic));
        }
        let mut head = &head[..];
        Ok(Self {
            base_offset: Offset(head.get_i64()),
            length: head.get_i32(),
            leader_epoch: head.get_i32(),
            magic: head.get_i8(),
            crc: head.get_u32(),
            attributes: head.get_i16(),
            last_offset_delta: head.get_i32(),
            base_timestamp: head.get_i64(),
            max_timestamp: head.get_i64(),
            producer_id: head.get_i64(),
            producer_epoch: head.get_i16(),
            base_sequence: head.get_i32(),
            record_count: head.get_i32(),
        })
    }

    /// Length of the whole batch in bytes, according to the header.
    pub fn batch_len(&self) -> i64 {
        i64::from(self.length) + 12
    }

    /// The codec in the attributes; `None` if unknown.
    pub fn compression(&self) -> Option<Compression> {
        Compression::from_id(self.attributes & 0x07)
    }

    /// Says who set the timestamps: the producer or the broker.
    pub fn timestamp_type(&self) -> TimestampType {
        if self.attributes & 0x08 != 0 {
            TimestampType::LogAppendTime
        } else {
            TimestampType::CreateTime
        }
    }

    /// Whether the batch is part of a transaction (attribute bit 4).
    pub fn is_transactional(&self) -> bool {
        self.attributes & 0x10 != 0
    }

    /// Whether this is a control batch (attribute bit 5). Only brokers write control batches.
    pub fn is_control(&self) -> bool {
        self.attributes & 0x20 != 0
    }

    /// Whether the batch contains TessariQL documents.
    pub fn is_documents(&self) -> bool {
        self.attributes & Self::DOCUMENTS != 0
    }

    /// Number of offsets that the batch uses.
    pub fn offset_count(&self) -> i64 {
        i64::from(self.last_offset_delta) + 1
    }
}

/// Iterates over the consecutive batches in `bytes`. Ends after the first error.
pub fn split_batches(mut bytes: Bytes) -> impl Iterator<Item = Result<(BatchHeader, Bytes), HeaderError>> {
    std::iter::from_fn(move || {
        let mut rest = std::mem::take(&mut bytes);
        (!rest.is_empty()).then(|| {
            let header = BatchHeader::parse(&rest)?;
            let len = usize::try_from(header.batch_len()).unwrap_or(0);
            if !(HEADER_LEN..=rest.len()).contains(&len) {
                return Err(HeaderError::Short(rest.len()));
            }
            let batch = rest.split_to(len);
            bytes = rest;
            Ok((header, batch))
        })
    })
}
