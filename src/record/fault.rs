//! Errors in the records of a batch.

/// A defect in the records of a batch, which would make them unreadable for at least one Kafka client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordFault {
    /// The bytes end inside a record.
    #[error("the record is truncated")]
    End,
    /// A varint with more bits than its field.
    #[error("a number exceeds the size of its field")]
    WideNumber,
    /// A negative length (below -1 where -1 means null), or one that exceeds its record.
    #[error("invalid length {0} in a record")]
    Length(i64),
    /// The fields don't end exactly at the record's length.
    #[error("the fields of a record don't match its length")]
    Unfilled,
    /// Offset deltas must count up from 0.
    #[error("offset delta {found}, expected {expected}")]
    OffsetDelta {
        /// The expected offset delta, which is the record's index in the batch.
        expected: i32,
        /// The record's offset delta.
        found: i32,
    },
    /// Base timestamp plus delta exceeds 64 bits.
    #[error("a timestamp exceeds 64 bits")]
    Timestamp,
    /// A header key is not UTF-8. A null header key is reported as `Length`.
    #[error("a header key is not UTF-8")]
    HeaderKey,
    /// Extra bytes after the last record, or after the compressed stream.
    #[error("extra bytes after the last record")]
    LeftOver,
    /// The codec can't decompress the payload.
    #[error("can't decompress the records: {0}")]
    Payload(String),
    /// The decompressed records exceed this number of bytes.
    #[error("the decompressed records exceed {0} bytes")]
    Expansion(u64),
}

impl RecordFault {
    pub(super) fn payload(error: impl std::fmt::Display) -> Self {
        Self::Payload(error.to_string())
    }
}
