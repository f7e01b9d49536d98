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
    /// A length is negative, or reaches beyond the end of its record. In a field that may be null, -1 is valid.
    #[error("invalid length {0} in a record")]
    Length(i64),
    /// The record's fields take more or fewer bytes than its length says.
    #[error("the fields of a record don't match its length")]
    Unfilled,
    /// A record has the wrong offset delta. The deltas must count up from 0.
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
    /// The reader's caller refused this many bytes of memory. The record itself may be valid.
    #[error("decompressing the record needs {0} bytes of memory, which are not free")]
    NoMemory(usize),
}

impl RecordFault {
    pub(super) fn payload(error: impl std::fmt::Display) -> Self {
        Self::Payload(error.to_string())
    }
}
