//! Scans a segment file by batch headers, and verifies checksums.

use super::buffers::ReadBuffers;
use super::disk_queue::DiskQueue;
use super::extent::{REFERENCE_LEN, Reference};
use super::{Offset, ReadError};
use bytes::{Buf, Bytes};
use record::{BatchHeader, HEADER_LEN};
use std::io;
use storage::fs::{File, is_shortage};
use storage::planted::{self, Bug};

/// Bytes per read of the file while the scanned batches are small.
pub(super) const WINDOW: usize = 4096;

/// Bytes per read of the file while checksums are verified.
const CHECK_WINDOW: usize = 256 * 1024;

/// A batch's location in a segment file.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchLocation {
    pub position: u64,
    pub len: u64,
    pub base: Offset,
    pub last: Offset,
    pub max_timestamp: i64,
    pub leader_epoch: i32,
    /// The batch has no records: see [`StampedBatch::fillers`](super::StampedBatch::fillers).
    pub is_filler: bool,
    /// Set if the records are in the write-ahead log.
    pub reference: Option<Reference>,
    /// The size of the whole batch in bytes, as readers get it. It differs from `len` if the records are in an extent,
    /// because the segment file then stores only their location.
    pub size: usize,
}

impl BatchLocation {
    /// The position after the batch.
    pub fn end(&self) -> u64 {
        self.position + self.len
    }
}

/// Why a scan of a file failed, and at which byte position.
#[derive(Debug)]
pub(super) struct ScanError {
    pub position: u64,
    pub why: String,
    /// Whether the cause is a [shortage](is_shortage). Any other cause is damage.
    pub is_shortage: bool,
}

impl ScanError {
    pub fn damage(position: u64, why: String) -> Self {
        Self {
            position,
            why,
            is_shortage: false,
        }
    }

    pub fn io(position: u64, error: &io::Error) -> Self {
        Self {
            position,
            why: error.to_string(),
            is_shortage: is_shortage(error),
        }
    }

    pub fn in_file(self, file: String) -> ReadError {
        let Self {
            position,
            why,
            is_shortage,
        } = self;
        if is_shortage {
            ReadError::Shortage { file, why }
        } else {
            ReadError::Storage { file, position, why }
        }
    }
}

/// Verifies the checksum of a whole batch. The error says what is wrong.
pub(super) fn check_crc(batch: &[u8]) -> Result<(), String> {
    compare_crc(batch, record::batch_crc(batch))
}

/// Compares `crc` with the checksum in the batch header `head`.
pub(super) fn compare_crc(head: &[u8], crc: u32) -> Result<(), String> {
    match (crc, (&head[17..]).get_u32()) {
        (crc, expected) if crc == expected || planted::has(Bug::TrustsDisk) => Ok(()),
        (crc, expected) => Err(format!("checksum {crc:08x}, but the batch header has {expected:08x}")),
    }
}

/// Reads consecutive batch headers. Fails if a batch does not begin with the offset after the previous one.
pub(super) struct BatchScanner<'a> {
    file: &'a dyn File,
    at: (u64, Offset),
    end: (u64, Offset),
    window: Bytes,
    window_at: u64,
    /// The number of bytes that the scanner will read ahead in its next read of the file.
    ahead: usize,
    /// The scanner does not read ahead beyond this file position.
    ahead_to: u64,
    /// Set if the scanner's buffers outlive it, and so must be counted.
    pub buffers: Option<&'a ReadBuffers>,
    /// Set if the reads of the file must take turns with others.
    pub queue: Option<&'a DiskQueue>,
}

impl<'a> BatchScanner<'a> {
    /// Creates a scanner for the batches of `file` between `from` and `end`. Each is a batch boundary, given as a byte
    /// position and the offset that begins there.
    pub fn new(file: &'a dyn File, from: (u64, Offset), end: (u64, Offset)) -> Self {
        Self {
            file,
            at: from,
            end,
            window: Bytes::new(),
            window_at: 0,
            ahead: WINDOW,
            ahead_to: end.0,
            buffers: None,
            queue: None,
        }
    }

    /// Stops the scanner from reading ahead beyond the byte `position`. The caller expects the file to be in the page
    /// cache only up to there, and reading ahead further could block.
    pub fn read_ahead_to(&mut self, position: u64) {
        self.ahead_to = position;
    }

    /// Returns the next batch, or `None` at the end.
    pub fn next(&mut self) -> Result<Option<BatchLocation>, ScanError> {
        let (position, expected) = self.at;
        let end = self.end;
        let damage = |why: String| ScanError::damage(position, why);
        if position >= end.0 {
            return if expected == end.1 {
                Ok(None)
            } else {
                Err(damage(format!("ends at offset {expected}, expected {}", end.1)))
            };
        }
        let left = end.0 - position;
        let bytes = self.read(position, left.min(REFERENCE_LEN as u64) as usize)?;
        let reference = Reference::decode(bytes);
        let head = reference.as_ref().map_or(bytes, |reference| &reference.head);
        let header = BatchHeader::parse(head).map_err(|e| damage(e.to_string()))?;
        if header.base_offset != expected {
            return Err(damage(format!(
                "base offset {}, expected {expected}",
                header.base_offset
            )));
        }
        let next = expected.checked_add(header.offset_count());
        let Some(next) = next.filter(|next| *next > expected) else {
            let why = format!("invalid last offset delta {}", header.last_offset_delta);
            return Err(damage(why));
        };
        let size = usize::try_from(header.batch_len()).unwrap_or(0);
        let len = reference.map_or(size, |_| REFERENCE_LEN) as u64;
        if !(HEADER_LEN as u64..=left).contains(&len) {
            let why = format!("batch length {}, but only {left} bytes are left", header.batch_len());
            return Err(damage(why));
        }
        self.at = (position + len, next);
        if self.ahead < CHECK_WINDOW {
            self.ahead = if len < WINDOW as u64 { WINDOW } else { REFERENCE_LEN };
        }
        Ok(Some(BatchLocation {
            position,
            len,
            base: expected,
            last: next - 1,
            max_timestamp: header.max_timestamp,
            leader_epoch: header.leader_epoch,
            is_filler: header.record_count == 0 && len == HEADER_LEN as u64,
            reference,
            size,
        }))
    }

    /// Verifies the checksum of a batch that [`Self::next`] returned.
    pub fn verify(&mut self, batch: &BatchLocation) -> Result<(), ScanError> {
        // Read ahead, because the next batches will probably be verified, too.
        self.ahead = CHECK_WINDOW;
        let position = batch.position;
        let len = batch.len as usize;
        check_crc(&self.read(position, len)?[..len]).map_err(|why| ScanError::damage(position, why))
    }

    /// Like [`Self::verify`], but returns the buffer that was checked, from the batch's first byte on. The buffer may
    /// go on after the batch.
    pub fn verified(&mut self, batch: &BatchLocation) -> Result<Bytes, ScanError> {
        self.verify(batch)?;
        Ok(self.window.slice((batch.position - self.window_at) as usize..))
    }

    /// Returns at least `need` bytes of the file from `position` on. Reads only the bytes that are not in the scanner's
    /// buffer, so a header that was checked is never replaced by a second read.
    fn read(&mut self, position: u64, need: usize) -> Result<&[u8], ScanError> {
        let skipped = position.checked_sub(self.window_at);
        let known = skipped.and_then(|skipped| self.window.get(usize::try_from(skipped).ok()?..));
        let known = known.unwrap_or_default();
        if known.len() < need {
            let ahead = (self.ahead as u64).min(self.ahead_to.saturating_sub(position));
            let len = ahead.max(need as u64).min(self.end.0 - position) as usize;
            let mut read = self.extend(known, position, len);
            if read.is_err() && need < len {
                // Retry with only the needed bytes, because the I/O error may concern just the bytes that were read
                // ahead.
                read = self.extend(known, position, need);
            }
            self.window = read.map_err(|error| ScanError::io(position, &error))?;
            self.window_at = position;
        }
        Ok(&self.window[(position - self.window_at) as usize..])
    }

    /// Returns a new buffer with `len` bytes of the file from `position` on, of which the first are `known`.
    fn extend(&self, known: &[u8], position: u64, len: usize) -> io::Result<Bytes> {
        let mut buffer = vec![0; len];
        let (start, missing) = buffer.split_at_mut(known.len());
        start.copy_from_slice(known);
        let position = position + known.len() as u64;
        match self.queue {
            Some(queue) => queue.read(self.file, missing, position)?,
            None => self.file.read_exact_at(missing, position)?,
        }
        Ok(match self.buffers {
            Some(buffers) => buffers.count(buffer),
            None => buffer.into(),
        })
    }
}
