//! Validates the records of a batch: checks every length, number and count, and skips keys and values. Stores nothing.
//!
//! ```text
//!   record: length varint | attributes i8 | timestamp delta varlong | offset delta varint | key length varint, key
//!           | value length varint, value | header count varint | headers: key length varint, key, value length varint, value
//! ```

use super::decode::next_record;
use super::decompress::Decompressor;
use super::fault::RecordFault;
use super::header::{BatchHeader, Compression, HEADER_LEN, TimestampType};
use super::varint;

/// Validates the records of `batch`. The header gives their number and codec. Returns their largest timestamp; an error
/// includes the index of the invalid record. `each` gets the index and the timestamp of each record, and whether it has
/// a key.
pub(super) fn walk(
    batch: &[u8],
    header: &BatchHeader,
    cap: u64,
    mut each: impl FnMut(i32, i64, bool),
) -> Result<i64, (i32, RecordFault)> {
    let mut plain = batch.get(HEADER_LEN..).unwrap_or_default();
    let mut packed = match header.compression() {
        Some(Compression::None) => None,
        Some(codec) => Some(Decompressor::new(codec, plain, cap).map_err(|fault| (0, fault))?),
        None => return Err((0, RecordFault::payload("unknown codec"))),
    };
    let mut max_timestamp = i64::MIN;
    for expected in 0..header.record_count {
        let checked = match &mut packed {
            None => check_record(&mut plain, header, expected),
            Some(input) => walk_record(input, header, expected),
        };
        let (timestamp, has_key) = checked.map_err(|fault| (expected, fault))?;
        max_timestamp = max_timestamp.max(timestamp);
        each(expected, timestamp, has_key);
    }
    let last = header.record_count - 1;
    let rest = match &mut packed {
        None => plain,
        Some(input) => input.chunk().map_err(|fault| (last, fault))?,
    };
    match (rest.is_empty(), header.timestamp_type()) {
        (false, _) => Err((last, RecordFault::LeftOver)),
        (true, TimestampType::LogAppendTime) => Ok(header.max_timestamp),
        (true, TimestampType::CreateTime) => Ok(max_timestamp),
    }
}

/// Validates the next record of an uncompressed batch. Returns its timestamp, and whether it has a key.
fn check_record(rest: &mut &[u8], header: &BatchHeader, expected: i32) -> Result<(i64, bool), RecordFault> {
    let mut record = next_record(rest, header, expected)?;
    let found = (record.offset - header.base_offset) as i32;
    if found != expected {
        return Err(RecordFault::OffsetDelta { expected, found });
    }
    if !record.headers.all(|header| std::str::from_utf8(header.key).is_ok()) {
        return Err(RecordFault::HeaderKey);
    }
    Ok((record.timestamp, record.key.is_some()))
}

/// Validates the next record of a compressed batch, of which only a chunk is in memory.
#[inline]
fn walk_record(input: &mut Decompressor<'_>, header: &BatchHeader, expected: i32) -> Result<(i64, bool), RecordFault> {
    let len = varint::read_i32(|| input.byte())?;
    let end = input.position() + u64::try_from(len).map_err(|_| RecordFault::Length(len.into()))?;
    input.byte()?; // attributes: unused
    let timestamp_delta = varint::read_i64(|| input.byte())?;
    let timestamp = header
        .base_timestamp
        .checked_add(timestamp_delta)
        .ok_or(RecordFault::Timestamp)?;
    let found = varint::read_i32(|| input.byte())?;
    if found != expected {
        return Err(RecordFault::OffsetDelta { expected, found });
    }
    let has_key = skip_nullable(input, end)?;
    skip_nullable(input, end)?; // value
    let headers = varint::read_i32(|| input.byte())?;
    // A header has at least two bytes.
    if headers < 0 || input.position() + u64::from(headers as u32) * 2 > end {
        return Err(RecordFault::Length(headers.into()));
    }
    for _ in 0..headers {
        let len = varint::read_i32(|| input.byte())?;
        let len = within(len, input.position(), end)?;
        input.utf8(len)?;
        skip_nullable(input, end)?;
    }
    if input.position() != end {
        return Err(RecordFault::Unfilled);
    }
    Ok((timestamp, has_key))
}

/// False if the field is null.
#[inline]
fn skip_nullable(input: &mut Decompressor<'_>, end: u64) -> Result<bool, RecordFault> {
    let len = varint::read_i32(|| input.byte())?;
    if len == -1 {
        return Ok(false);
    }
    let len = within(len, input.position(), end)?;
    input.skip(len).map(|()| true)
}

#[inline]
fn within(len: i32, position: u64, end: u64) -> Result<usize, RecordFault> {
    if len < 0 || position + u64::from(len as u32) > end {
        return Err(RecordFault::Length(len.into()));
    }
    Ok(len as usize)
}

impl Decompressor<'_> {
    #[inline]
    pub(super) fn byte(&mut self) -> Result<u8, RecordFault> {
        let byte = *self.chunk()?.first().ok_or(RecordFault::End)?;
        self.take(1);
        Ok(byte)
    }

    fn skip(&mut self, mut n: usize) -> Result<(), RecordFault> {
        while n > 0 {
            let here = self.chunk()?.len().min(n);
            if here == 0 {
                return Err(RecordFault::End);
            }
            self.take(here);
            n -= here;
        }
        Ok(())
    }

    /// Skips `n` bytes, which must be valid UTF-8.
    fn utf8(&mut self, mut n: usize) -> Result<(), RecordFault> {
        // A character may be split over two chunks. Buffer up to 3 bytes of it.
        let mut split = [0u8; 4];
        let mut waiting = 0;
        while n > 0 {
            let chunk = self.chunk()?;
            if chunk.is_empty() {
                return Err(RecordFault::End);
            }
            let taken = if waiting > 0 {
                split[waiting] = chunk[0];
                waiting += 1;
                match std::str::from_utf8(&split[..waiting]) {
                    Ok(_) => waiting = 0,
                    Err(error) if error.error_len().is_none() => {}
                    Err(_) => return Err(RecordFault::HeaderKey),
                }
                1
            } else {
                let here = &chunk[..chunk.len().min(n)];
                if let Err(error) = std::str::from_utf8(here) {
                    if error.error_len().is_some() {
                        return Err(RecordFault::HeaderKey);
                    }
                    let tail = &here[error.valid_up_to()..];
                    split[..tail.len()].copy_from_slice(tail);
                    waiting = tail.len();
                }
                here.len()
            };
            self.take(taken);
            n -= taken;
        }
        if waiting > 0 {
            return Err(RecordFault::HeaderKey);
        }
        Ok(())
    }
}
