//! Reads the records of a stored batch one by one. Each record borrows from the batch, or from a buffer for one
//! decompressed record. Used for TessariQL reads and time lookups; fetches return batches undecoded.

use super::decompress::Decompressor;
use super::fault::RecordFault;
use super::header::{BatchHeader, HEADER_LEN, HeaderError, TimestampType};
use super::varint;
use crate::Offset;

/// A reader may use this much memory for decompression without reserving it.
const UNRESERVED_BYTES: usize = 256 << 10;

/// Why a stored batch can't be read. If the batch passed validation when it was produced, its bytes must have been
/// corrupted since, so the error's class is `Fatal`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchDecodeError {
    /// The header is invalid.
    #[error(transparent)]
    Header(#[from] HeaderError),
    /// A record or the compressed payload is invalid.
    #[error("record at offset {offset}: {fault}")]
    Record {
        /// The record's offset.
        offset: Offset,
        fault: RecordFault,
    },
}

impl BatchDecodeError {
    /// The bytes of memory that the caller of [`RecordReader::next_within`] refused, if that is the cause.
    pub fn refused_memory(&self) -> Option<usize> {
        match self {
            Self::Record {
                fault: RecordFault::NoMemory(bytes),
                ..
            } => Some(*bytes),
            _ => None,
        }
    }
}

/// A decoded record, which borrows its key, value and headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordView<'a> {
    /// The record's offset in its partition.
    pub offset: Offset,
    /// Milliseconds since the epoch. The batch's timestamp type says whether the producer or the broker set this time.
    pub timestamp: i64,
    /// `None` means a null key.
    pub key: Option<&'a [u8]>,
    /// `None` means a null value.
    pub value: Option<&'a [u8]>,
    /// The headers, in the order in which the producer sent them. Keys may repeat.
    pub headers: Headers<'a>,
}

/// The fields of a record that can be read without holding the record in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordHead {
    pub offset: Offset,
    /// As [`RecordView::timestamp`].
    pub timestamp: i64,
    pub has_key: bool,
}

/// Iterator over the headers of a record, which are already validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Headers<'a> {
    rest: &'a [u8],
    left: usize,
}

/// One header of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeaderView<'a> {
    /// The header's key. The protocol requires UTF-8, but a stored key may be any bytes, as after a migration.
    pub key: &'a [u8],
    /// `None` means a null value.
    pub value: Option<&'a [u8]>,
}

impl<'a> Iterator for Headers<'a> {
    type Item = HeaderView<'a>;

    fn next(&mut self) -> Option<HeaderView<'a>> {
        self.left = self.left.checked_sub(1)?;
        let mut body = Body { rest: self.rest };
        // The headers were validated with the record, so this can't fail.
        let header = body.header().ok()?;
        self.rest = body.rest;
        Some(header)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for Headers<'_> {}

/// Reads the records of a batch in order.
pub struct RecordReader<'a> {
    header: BatchHeader,
    /// The unread records of an uncompressed batch. Not used if the batch is compressed.
    plain: &'a [u8],
    decompressor: Option<Decompressor<'a>>,
    /// The last decompressed record.
    buffer: Vec<u8>,
    read: i32,
    /// The memory that decompression may use without reserving more.
    reserved: usize,
}

impl<'a> RecordReader<'a> {
    /// Creates a reader for one whole batch. It decompresses at most `max_decompressed` bytes.
    ///
    /// # Errors
    /// No header, an unknown codec, or an invalid payload.
    pub fn new(batch: &'a [u8], max_decompressed: u64) -> Result<Self, BatchDecodeError> {
        let header = BatchHeader::parse(batch)?;
        let plain = &batch[HEADER_LEN..];
        let offset = header.base_offset;
        let fault = |fault| BatchDecodeError::Record { offset, fault };
        Ok(Self {
            header,
            plain,
            decompressor: Decompressor::new(&header, plain, max_decompressed).map_err(fault)?,
            buffer: Vec::new(),
            read: 0,
            reserved: UNRESERVED_BYTES,
        })
    }

    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The next record; `None` after the last. After an error, every call returns an error or `None`.
    #[allow(clippy::should_implement_trait)] // the record borrows from the reader
    pub fn next(&mut self) -> Result<Option<RecordView<'_>>, BatchDecodeError> {
        self.next_within(|_| true)
    }

    /// Like [`Self::next`], but calls `reserve` with the total bytes that the reader needs before it takes more memory.
    ///
    /// # Errors
    /// [`RecordFault::NoMemory`] if `reserve` returns false.
    pub fn next_within(
        &mut self,
        mut reserve: impl FnMut(usize) -> bool,
    ) -> Result<Option<RecordView<'_>>, BatchDecodeError> {
        if self.read >= self.header.record_count {
            return Ok(None);
        }
        let index = self.read;
        self.read += 1;
        let header = self.header;
        let offset = self.header.base_offset.saturating_add(index.into());
        let fault = |fault| BatchDecodeError::Record { offset, fault };
        let reserve = |needed: usize| {
            if needed > self.reserved {
                self.reserved = needed.next_multiple_of(UNRESERVED_BYTES);
                if !reserve(self.reserved) {
                    self.read = header.record_count;
                    return Err(RecordFault::NoMemory(self.reserved));
                }
            }
            Ok(())
        };
        let record = match &mut self.decompressor {
            None => next_record(&mut self.plain, &header, index),
            Some(input) => {
                decompress_record(input, &mut self.buffer, reserve).and_then(|body| body.record(&header, index))
            }
        };
        record.map(Some).map_err(fault)
    }

    /// Like [`Self::next`], but skips the record's key, value and headers, so that they take no memory.
    pub fn next_head(&mut self) -> Result<Option<RecordHead>, BatchDecodeError> {
        let index = self.read;
        let Some(input) = self.decompressor.as_mut().filter(|_| index < self.header.record_count) else {
            return Ok(self.next()?.map(|record| RecordHead {
                offset: record.offset,
                timestamp: record.timestamp,
                has_key: record.key.is_some(),
            }));
        };
        self.read += 1;
        let offset = self.header.base_offset.saturating_add(index.into());
        let head = decompress_head(input, &self.header, index);
        head.map(Some)
            .map_err(|fault| BatchDecodeError::Record { offset, fault })
    }
}

/// Finds the first record from offset `from` on with a timestamp of at least `timestamp` (ms since the epoch). Returns
/// its offset and timestamp.
///
/// # Errors
/// See [`RecordReader::new`] and [`RecordReader::next`].
pub fn find_by_timestamp(
    batch: &[u8],
    from: Offset,
    timestamp: i64,
    max_decompressed: u64,
) -> Result<Option<(Offset, i64)>, BatchDecodeError> {
    let header = BatchHeader::parse(batch)?;
    if header.max_timestamp < timestamp || header.base_offset.saturating_add(header.offset_count()) <= from {
        return Ok(None);
    }
    let has_gaps = header.offset_count() != i64::from(header.record_count);
    if header.timestamp_type() == TimestampType::LogAppendTime && !has_gaps {
        return Ok(Some((header.base_offset.max(from), header.max_timestamp)));
    }
    let mut reader = RecordReader::new(batch, max_decompressed)?;
    while let Some(record) = reader.next_head()? {
        if record.timestamp >= timestamp && record.offset >= from {
            return Ok(Some((record.offset, record.timestamp)));
        }
    }
    Ok(None)
}

/// Decodes the uncompressed record at the start of `rest`, and advances `rest`. `index` is the record's index in the
/// batch.
pub(super) fn next_record<'a>(
    rest: &mut &'a [u8],
    header: &BatchHeader,
    index: i32,
) -> Result<RecordView<'a>, RecordFault> {
    let mut all = Body { rest };
    let len = all.i32()?;
    let record = all.bytes(len)?;
    *rest = all.rest;
    Body { rest: record }.record(header, index)
}

fn decompress_record<'b>(
    input: &mut Decompressor<'_>,
    buffer: &'b mut Vec<u8>,
    mut reserve: impl FnMut(usize) -> Result<(), RecordFault>,
) -> Result<Body<'b>, RecordFault> {
    buffer.clear();
    // Reading the length already decompresses a block.
    reserve(input.memory_for(0))?;
    let len = varint::read_i32(|| input.byte())?;
    let len = usize::try_from(len).map_err(|_| RecordFault::Length(len.into()))?;
    reserve(input.memory_for(len))?;
    while buffer.len() < len {
        buffer.extend_from_slice(input.read(len - buffer.len())?);
    }
    Ok(Body { rest: buffer })
}

fn decompress_head(input: &mut Decompressor<'_>, header: &BatchHeader, index: i32) -> Result<RecordHead, RecordFault> {
    let len = varint::read_i32(|| input.byte())?;
    let end = input.position() + u64::try_from(len).map_err(|_| RecordFault::Length(len.into()))?;
    let (offset, timestamp) = offset_and_timestamp(|| input.byte(), header, index)?;
    let has_key = varint::read_i32(|| input.byte())? >= 0;
    let mut left = end.checked_sub(input.position()).ok_or(RecordFault::End)? as usize;
    while left > 0 {
        left -= input.read(left)?.len();
    }
    Ok(RecordHead {
        offset,
        timestamp,
        has_key,
    })
}

/// Decodes the fields before a record's key. `byte` returns the record's next byte.
#[inline]
fn offset_and_timestamp(
    mut byte: impl FnMut() -> Result<u8, RecordFault>,
    header: &BatchHeader,
    index: i32,
) -> Result<(Offset, i64), RecordFault> {
    byte()?;
    let timestamp_delta = varint::read_i64(&mut byte)?;
    let offset_delta = varint::read_i32(&mut byte)?;
    let timestamp = header.base_timestamp.checked_add(timestamp_delta);
    let timestamp = match header.timestamp_type() {
        TimestampType::LogAppendTime => timestamp.map(|_| header.max_timestamp),
        TimestampType::CreateTime => timestamp,
    };
    let timestamp = timestamp.ok_or(RecordFault::Timestamp)?;
    let offset = header
        .base_offset
        .checked_add(offset_delta.into())
        .filter(|_| (0..=header.last_offset_delta).contains(&offset_delta))
        .ok_or(RecordFault::OffsetDelta {
            expected: index,
            found: offset_delta,
        })?;
    Ok((offset, timestamp))
}

/// The unread part of a record.
struct Body<'a> {
    rest: &'a [u8],
}

impl<'a> Body<'a> {
    fn record(mut self, header: &BatchHeader, index: i32) -> Result<RecordView<'a>, RecordFault> {
        let (offset, timestamp) = offset_and_timestamp(|| self.byte(), header, index)?;
        let key = self.nullable()?;
        let value = self.nullable()?;
        let count = self.i32()?;
        let left = usize::try_from(count).map_err(|_| RecordFault::Length(count.into()))?;
        let headers = Headers { rest: self.rest, left };
        for _ in 0..left {
            self.header()?;
        }
        if !self.rest.is_empty() {
            return Err(RecordFault::Unfilled);
        }
        Ok(RecordView {
            offset,
            timestamp,
            key,
            value,
            headers,
        })
    }

    fn header(&mut self) -> Result<HeaderView<'a>, RecordFault> {
        let len = self.i32()?;
        let key = self.bytes(len)?;
        let value = self.nullable()?;
        Ok(HeaderView { key, value })
    }

    fn nullable(&mut self) -> Result<Option<&'a [u8]>, RecordFault> {
        match self.i32()? {
            -1 => Ok(None),
            len => self.bytes(len).map(Some),
        }
    }

    fn bytes(&mut self, len: i32) -> Result<&'a [u8], RecordFault> {
        let fault = RecordFault::Length(len.into());
        let len = usize::try_from(len).map_err(|_| fault.clone())?;
        let (bytes, rest) = self.rest.split_at_checked(len).ok_or(fault)?;
        self.rest = rest;
        Ok(bytes)
    }

    fn i32(&mut self) -> Result<i32, RecordFault> {
        varint::read_i32(|| self.byte())
    }

    fn byte(&mut self) -> Result<u8, RecordFault> {
        let (&byte, rest) = self.rest.split_first().ok_or(RecordFault::End)?;
        self.rest = rest;
        Ok(byte)
    }
}
