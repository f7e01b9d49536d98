//! Changes the timestamps of a batch without changing the shared buffer that holds it.

use super::header::{BatchHeader, HEADER_LEN, HeaderError, TimestampType};
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};

/// A batch whose header has new timestamps. The header is kept apart from the records, so that the records need not be
/// copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restamped {
    /// The new batch header.
    pub head: [u8; HEADER_LEN],
    /// The records, unchanged.
    pub rest: Bytes,
}

impl Restamped {
    /// Copies `head` and `rest` into one buffer, which holds the whole batch.
    pub fn to_bytes(&self) -> Bytes {
        [&self.head[..], &self.rest].concat().into()
    }
}

/// Sets the timestamp type and the largest timestamp (ms since the epoch), and updates the CRC.
///
/// With `LogAppendTime`, every record gets `max_timestamp`, whatever its delta is.
///
/// # Errors
/// Fewer bytes than a header, or a magic that is not 2.
pub fn restamp_time(batch: &Bytes, kind: TimestampType, max_timestamp: i64) -> Result<Restamped, HeaderError> {
    let header = BatchHeader::parse(batch)?;
    let attributes = match kind {
        TimestampType::CreateTime => header.attributes & !0x08,
        TimestampType::LogAppendTime => header.attributes | 0x08,
    };
    let mut head = [0; HEADER_LEN];
    head.copy_from_slice(&batch[..HEADER_LEN]);
    head[21..23].copy_from_slice(&attributes.to_be_bytes());
    let rest = batch.slice(HEADER_LEN..);
    restamp_header(&mut head, &rest, max_timestamp);
    Ok(Restamped { head, rest })
}

/// Sets `max_timestamp` (ms since the epoch) in the batch header `head`, and recomputes the CRC over the header and
/// `records`.
pub fn restamp_header(head: &mut [u8; HEADER_LEN], records: &[u8], max_timestamp: i64) {
    head[35..43].copy_from_slice(&max_timestamp.to_be_bytes());
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    digest.update(&head[21..]);
    digest.update(records);
    head[17..21].copy_from_slice(&(digest.finalize() as u32).to_be_bytes());
}
