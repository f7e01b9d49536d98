//! Converts a batch to another codec. The records pass through as bytes, and the header changes only in its codec,
//! length and checksum. Offsets, timestamps, headers and the producer's sequence therefore stay the same.

use super::compress::Encoding;
use super::decompress::Decompressor;
use super::fault::RecordFault;
use super::header::{BatchHeader, Compression, HEADER_LEN};
use super::validate::{BatchLimits, RecordBatchError};
use bytes::Bytes;
use std::io::{self, Cursor, Read};

/// The conversion of one valid batch.
#[derive(Clone, Copy, Debug)]
pub struct Recompression {
    pub header: BatchHeader,
    /// The exact size of the batch's records without compression, in bytes.
    pub records_bytes: usize,
    pub target: Encoding,
    /// The maximum size of the converted batch with its header, in bytes.
    pub max_batch_bytes: usize,
}

impl Recompression {
    /// The conversion of an uncompressed batch, whose result may have any size.
    pub fn of_uncompressed(header: BatchHeader, target: Encoding) -> Self {
        Self {
            header,
            records_bytes: header.batch_len() as usize - HEADER_LEN,
            target,
            max_batch_bytes: usize::MAX,
        }
    }

    /// An upper bound on the memory that [`Self::run`] takes, including its result, in bytes.
    pub fn memory_bytes(&self) -> usize {
        // A zstd window or a snappy block may hold all records.
        let decoder = match self.header.compression() {
            Some(Compression::Zstd | Compression::Snappy | Compression::Lz4) => self.records_bytes,
            _ => 0,
        };
        decoder + self.target.encoder_bytes(self.records_bytes) + self.output_bytes()
    }

    /// The space for the result. Snappy has the worst case of all codecs: it adds a sixth.
    fn output_bytes(&self) -> usize {
        let bound = self.records_bytes + self.records_bytes / 5 + 1024;
        bound.min(self.max_batch_bytes).max(HEADER_LEN)
    }

    /// Returns the converted `batch` and its header. This can take a minute at a high compression level, so it
    /// fails early once `is_wanted` returns false.
    ///
    /// # Errors
    /// [`RecordBatchError::Grown`] as soon as the result exceeds its limit. [`RecordBatchError::Record`] if the records
    /// are more than readers of the store decompress.
    pub fn run(&self, batch: &[u8], is_wanted: impl Fn() -> bool) -> Result<(BatchHeader, Bytes), RecordBatchError> {
        let invalid = |fault| RecordBatchError::Record { index: 0, fault };
        let cap = BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES;
        if self.records_bytes as u64 > cap {
            return Err(invalid(RecordFault::Expansion(cap)));
        }
        let payload = &batch[HEADER_LEN..];
        let mut converted = vec![0; self.output_bytes()];
        let mut out = Cursor::new(&mut converted[HEADER_LEN..]);
        let records: Box<dyn Read> = match Decompressor::new(&self.header, payload, cap).map_err(invalid)? {
            Some(decompressor) => Box::new(decompressor),
            None => Box::new(payload),
        };
        let records = Cancellable { records, is_wanted };
        let written = self.target.compress(records, self.records_bytes, &mut out);
        let len = HEADER_LEN + out.position() as usize;
        match written {
            Ok(()) => converted.truncate(len),
            Err(_) if len == converted.len() => return Err(RecordBatchError::Grown(self.max_batch_bytes)),
            Err(error) => return Err(invalid(RecordFault::payload(error))),
        }
        converted.shrink_to_fit();
        let mut header = self.header;
        header.attributes = header.attributes & !0x07 | self.target.codec as i16;
        header.seal(&mut converted);
        let header = BatchHeader::parse(&converted).map_err(|error| invalid(RecordFault::payload(error)))?;
        Ok((header, converted.into()))
    }
}

struct Cancellable<'a, F> {
    records: Box<dyn Read + 'a>,
    is_wanted: F,
}

impl<F: Fn() -> bool> Read for Cancellable<'_, F> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if !(self.is_wanted)() {
            return Err(io::Error::other("the conversion was cancelled"));
        }
        self.records.read(out)
    }
}
