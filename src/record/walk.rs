//! Validates the records of a batch: checks every length, number and count, and skips keys and values. Stores nothing.
//!
//! ```text
//!   record: length varint | attributes i8 | timestamp delta varlong | offset delta varint | key length varint, key
//!           | value length varint, value | header count varint | headers: key length varint, key, value length varint, value
//! ```

use super::decode::next_record;
use super::decompress::Decompressor;
use super::fault::RecordFault;
use super::header::{BatchHeader, HEADER_LEN, TimestampType};
use super::varint;

/// The facts about one well-formed record that the checks of the whole batch need.
pub(super) struct RecordSummary {
    pub(super) timestamp: i64,
    pub(super) has_key: bool,
}

/// Which keys a record's headers may have. The protocol demands UTF-8, but Kafka stores any bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HeaderKeys {
    Utf8,
    Any,
}

/// Checks that offset deltas rise and stay within the batch. In a batch without gaps, they must count up from 0.
struct OffsetDeltas {
    /// The number of offsets that the records checked so far have skipped, which is the total size of their gaps.
    skipped: i64,
    /// The number of offsets without a record in the whole batch.
    unused: i64,
}

impl OffsetDeltas {
    #[inline]
    fn check(&mut self, index: i32, found: i32) -> Result<(), RecordFault> {
        let skipped = i64::from(found) - i64::from(index);
        if skipped < self.skipped || skipped > self.unused {
            return Err(RecordFault::OffsetDelta { expected: index, found });
        }
        self.skipped = skipped;
        Ok(())
    }
}

/// Validates the records of `batch`. `header` gives their count and codec, and `cap` limits their decompressed bytes.
/// Calls `each` with every record and its index. Returns the largest timestamp and the decompressed size of the
/// records, or the index of the first invalid record with its fault.
pub(super) fn walk(
    batch: &[u8],
    header: &BatchHeader,
    cap: u64,
    keys: HeaderKeys,
    mut each: impl FnMut(i32, RecordSummary),
) -> Result<(i64, usize), (i32, RecordFault)> {
    let mut plain = batch.get(HEADER_LEN..).unwrap_or_default();
    let mut decompressor = Decompressor::new(header, plain, cap).map_err(|fault| (0, fault))?;
    let mut max_timestamp = i64::MIN;
    let mut deltas = OffsetDeltas {
        skipped: 0,
        unused: header.offset_count() - i64::from(header.record_count),
    };
    for expected in 0..header.record_count {
        let checked = match &mut decompressor {
            None => check_record(&mut plain, header, expected, &mut deltas, keys),
            Some(input) => walk_record(input, header, expected, &mut deltas, keys),
        };
        let record = checked.map_err(|fault| (expected, fault))?;
        max_timestamp = max_timestamp.max(record.timestamp);
        each(expected, record);
    }
    let last = header.record_count - 1;
    let bytes = match &decompressor {
        None => batch.len() - HEADER_LEN,
        Some(input) => input.position() as usize,
    };
    let rest = match &mut decompressor {
        None => plain,
        Some(input) => input.chunk().map_err(|fault| (last, fault))?,
    };
    match (rest.is_empty(), header.timestamp_type()) {
        (false, _) => Err((last, RecordFault::LeftOver)),
        (true, TimestampType::LogAppendTime) => Ok((header.max_timestamp, bytes)),
        (true, TimestampType::CreateTime) => Ok((max_timestamp, bytes)),
    }
}

/// Validates the next record of an uncompressed batch.
fn check_record(
    rest: &mut &[u8],
    header: &BatchHeader,
    expected: i32,
    deltas: &mut OffsetDeltas,
    keys: HeaderKeys,
) -> Result<RecordSummary, RecordFault> {
    let mut record = next_record(rest, header, expected)?;
    let found = (record.offset - header.base_offset) as i32;
    deltas.check(expected, found)?;
    if keys == HeaderKeys::Utf8 && !record.headers.all(|header| std::str::from_utf8(header.key).is_ok()) {
        return Err(RecordFault::HeaderKey);
    }
    let timestamp = record.timestamp;
    let has_key = record.key.is_some();
    Ok(RecordSummary { timestamp, has_key })
}

/// Validates the next record of a compressed batch. It decompresses the record in steps, so the whole record need not
/// fit into memory.
#[inline]
fn walk_record(
    input: &mut Decompressor<'_>,
    header: &BatchHeader,
    expected: i32,
    deltas: &mut OffsetDeltas,
    keys: HeaderKeys,
) -> Result<RecordSummary, RecordFault> {
    let len = varint::read_i32(|| input.byte())?;
    let end = input.position() + u64::try_from(len).map_err(|_| RecordFault::Length(len.into()))?;
    input.byte()?; // attributes: unused
    let timestamp_delta = varint::read_i64(|| input.byte())?;
    let timestamp = header
        .base_timestamp
        .checked_add(timestamp_delta)
        .ok_or(RecordFault::Timestamp)?;
    let found = varint::read_i32(|| input.byte())?;
    deltas.check(expected, found)?;
    let has_key = skip_nullable(input, end)?;
    skip_nullable(input, end)?; // value
    let headers = varint::read_i32(|| input.byte())?;
    // Each record header takes at least two bytes, so refuse a header count that can't fit into the rest of the record.
    if headers < 0 || input.position() + u64::from(headers as u32) * 2 > end {
        return Err(RecordFault::Length(headers.into()));
    }
    for _ in 0..headers {
        let len = varint::read_i32(|| input.byte())?;
        let len = within(len, input.position(), end)?;
        match keys {
            HeaderKeys::Utf8 => skip_utf8(input, len)?,
            HeaderKeys::Any => skip(input, len)?,
        }
        skip_nullable(input, end)?;
    }
    if input.position() != end {
        return Err(RecordFault::Unfilled);
    }
    Ok(RecordSummary { timestamp, has_key })
}

/// Skips a nullable key or value. Returns false if the field is null.
#[inline]
fn skip_nullable(input: &mut Decompressor<'_>, end: u64) -> Result<bool, RecordFault> {
    let len = varint::read_i32(|| input.byte())?;
    if len == -1 {
        return Ok(false);
    }
    let len = within(len, input.position(), end)?;
    skip(input, len)?;
    Ok(true)
}

#[inline]
fn skip(input: &mut Decompressor<'_>, mut left: usize) -> Result<(), RecordFault> {
    while left > 0 {
        left -= input.read(left)?.len();
    }
    Ok(())
}

#[inline]
fn within(len: i32, position: u64, end: u64) -> Result<usize, RecordFault> {
    if len < 0 || position + u64::from(len as u32) > end {
        return Err(RecordFault::Length(len.into()));
    }
    Ok(len as usize)
}

/// Skips `left` bytes, which must be valid UTF-8.
fn skip_utf8(input: &mut Decompressor<'_>, mut left: usize) -> Result<(), RecordFault> {
    // A chunk of decompressed data may end in the middle of a UTF-8 character. `split` then holds the character's first
    // bytes, and the loop reads one byte at a time until the character is complete.
    let mut split = Vec::new();
    while left > 0 {
        let mut text = input.read(if split.is_empty() { left } else { 1 })?;
        left -= text.len();
        if !split.is_empty() {
            split.extend_from_slice(text);
            text = &split;
        }
        split = match std::str::from_utf8(text) {
            Ok(_) => Vec::new(),
            Err(error) if error.error_len().is_none() && left > 0 => text[error.valid_up_to()..].to_vec(),
            Err(_) => return Err(RecordFault::HeaderKey),
        };
    }
    Ok(())
}
