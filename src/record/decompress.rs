//! Bounded decompression in chunks. The total output is limited, and memory is allocated only for real output, never
//! for a claimed length.
//!
//! Accepts what every known client can read (docs/reference/compatibility.md): one gzip member, one lz4 frame with
//! independent blocks, raw or xerial snappy, or any number of zstd frames. Nothing may follow.

use super::fault::RecordFault;
use super::header::{BatchHeader, Compression};
use super::lz4::{Lz4Frame, reserve};
use super::snappy::Snappy;
use flate2::bufread::GzDecoder;
use std::io::{self, Read};

/// The number of bytes that a streaming codec decompresses at a time.
const CHUNK_BYTES: usize = 64 << 10;
/// Limits the zstd window to 128 MiB, which is zstd's default limit and what its highest level needs. The window uses
/// memory only as output fills it.
const ZSTD_WINDOW_LOG_MAX: u32 = 27;

enum Codec<'a> {
    Gzip(Box<GzDecoder<&'a [u8]>>),
    Snappy(Snappy<'a>),
    Lz4(Lz4Frame<'a>),
    Zstd(zstd::stream::read::Decoder<'a, &'a [u8]>),
}

/// Decompresses the records of one batch, a piece at a time.
pub(super) struct Decompressor<'a> {
    codec: Codec<'a>,
    chunk: Vec<u8>,
    at: usize,
    end: usize,
    produced: u64,
    cap: u64,
}

impl<'a> Decompressor<'a> {
    /// `bytes` are the part of the batch after `header`, and `cap` limits the output in bytes. Returns `None` if the
    /// batch is not compressed.
    pub(super) fn new(header: &BatchHeader, bytes: &'a [u8], cap: u64) -> Result<Option<Self>, RecordFault> {
        let unknown = || RecordFault::payload("unknown codec");
        let codec = match header.compression().ok_or_else(unknown)? {
            Compression::None => return Ok(None),
            Compression::Gzip => Codec::Gzip(Box::new(GzDecoder::new(bytes))),
            Compression::Snappy => Codec::Snappy(Snappy::new(bytes)?),
            Compression::Lz4 => Codec::Lz4(Lz4Frame::new(bytes)?),
            Compression::Zstd => {
                let mut decoder = zstd::stream::read::Decoder::with_buffer(bytes).map_err(RecordFault::payload)?;
                decoder
                    .window_log_max(ZSTD_WINDOW_LOG_MAX)
                    .map_err(RecordFault::payload)?;
                Codec::Zstd(decoder)
            }
        };
        Ok(Some(Self {
            codec,
            chunk: Vec::new(),
            at: 0,
            end: 0,
            produced: 0,
            cap,
        }))
    }

    /// Returns the unread part of the current chunk, and decompresses the next chunk if nothing is left. Returns an
    /// empty slice at the end of the input.
    #[inline]
    pub(super) fn chunk(&mut self) -> Result<&[u8], RecordFault> {
        if self.at == self.end {
            self.refill()?;
        }
        Ok(&self.chunk[self.at..self.end])
    }

    /// Consumes and returns between 1 and `max` of the decompressed bytes that [`Self::chunk`] offers. `max` must not
    /// be 0.
    #[inline]
    pub(super) fn read(&mut self, max: usize) -> Result<&[u8], RecordFault> {
        let len = self.chunk()?.len().min(max);
        if len == 0 {
            return Err(RecordFault::End);
        }
        self.at += len;
        Ok(&self.chunk[self.at - len..self.at])
    }

    #[inline]
    pub(super) fn byte(&mut self) -> Result<u8, RecordFault> {
        let byte = *self.chunk()?.first().ok_or(RecordFault::End)?;
        self.at += 1;
        Ok(byte)
    }

    #[inline]
    pub(super) fn position(&self) -> u64 {
        self.produced - (self.end - self.at) as u64
    }

    /// The approximate memory that it takes to decompress the next `len` bytes into a growing buffer.
    pub(super) fn memory_for(&self, len: usize) -> usize {
        let len = self.cap.min(len as u64);
        let of_codec = match &self.codec {
            Codec::Gzip(_) | Codec::Lz4(_) => 0,
            Codec::Snappy(snappy) => snappy.max_block_bytes(),
            // The window may keep all output.
            Codec::Zstd(_) => self.position() + len,
        };
        self.chunk.len().max(of_codec.min(self.cap) as usize) + 2 * len as usize
    }

    fn refill(&mut self) -> Result<(), RecordFault> {
        self.at = 0;
        self.end = 0;
        let budget = self.cap - self.produced;
        let got = match &mut self.codec {
            Codec::Gzip(gzip) => {
                reserve(&mut self.chunk, CHUNK_BYTES);
                let got = gzip.read(&mut self.chunk).map_err(RecordFault::payload)?;
                if got == 0 && !gzip.get_ref().is_empty() {
                    return Err(RecordFault::LeftOver);
                }
                got
            }
            Codec::Zstd(zstd) => {
                reserve(&mut self.chunk, CHUNK_BYTES);
                zstd.read(&mut self.chunk).map_err(RecordFault::payload)?
            }
            Codec::Snappy(snappy) => snappy.next_block(&mut self.chunk, budget, self.cap)?,
            Codec::Lz4(lz4) => {
                let got = lz4.next_block(&mut self.chunk)?;
                if got == 0 && lz4.left() > 0 {
                    return Err(RecordFault::LeftOver);
                }
                got
            }
        };
        if got as u64 > budget {
            return Err(RecordFault::Expansion(self.cap));
        }
        self.produced += got as u64;
        self.end = got;
        Ok(())
    }
}

impl Read for Decompressor<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let len = self.chunk().map_err(io::Error::other)?.read(out)?;
        self.at += len;
        Ok(len)
    }
}
