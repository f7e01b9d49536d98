//! Decoder for the two snappy forms in use: one raw block (librdkafka, most others) and xerial's framing (Java,
//! kafka-python).
//!
//! ```text
//!   xerial: 82 "SNAPPY" 00 | version u32 = 1 | least compatible version u32 = 1 | chunks..
//!   chunk:  length u32 BE | raw block
//! ```
//!
//! The versions should be big-endian, but some clients write little-endian. Java's reader, and so Kafka, accepts both.
//!
//! A raw block begins with its uncompressed length. A block can't expand more than [`MAX_RATIO`], so a larger length is
//! refused before any memory is allocated.

use super::fault::RecordFault;
use super::lz4::reserve;

pub(super) const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
/// A snappy block decompresses to at most this many times its compressed size: a copy element of 3 bytes produces at
/// most 64 bytes.
const MAX_RATIO: u64 = 22;

pub(super) struct Snappy<'a> {
    rest: &'a [u8],
    chunked: bool,
    decoder: snap::raw::Decoder,
}

impl<'a> Snappy<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Result<Self, RecordFault> {
        let behind_magic = bytes.strip_prefix(XERIAL_MAGIC);
        let rest = match behind_magic {
            Some(rest) => {
                let chunks = version_1(rest).and_then(version_1);
                chunks.ok_or_else(|| RecordFault::payload("an unknown xerial snappy version"))?
            }
            None => bytes,
        };
        Ok(Self {
            rest,
            chunked: behind_magic.is_some(),
            decoder: snap::raw::Decoder::new(),
        })
    }

    /// An upper bound on the decompressed size of each remaining block.
    pub(super) fn max_block_bytes(&self) -> u64 {
        self.rest.len() as u64 * MAX_RATIO
    }

    /// Decompresses the next block to the start of `out`, and returns its length, or 0 at the end of the input. Fails
    /// if the block would exceed `budget`, the output bytes that are still allowed. `cap` is the limit for the whole
    /// batch, and is used only in that error.
    pub(super) fn next_block(&mut self, out: &mut Vec<u8>, budget: u64, cap: u64) -> Result<usize, RecordFault> {
        if self.rest.is_empty() {
            return Ok(0);
        }
        let block = if self.chunked {
            let short = || RecordFault::payload("truncated xerial snappy chunk");
            let (head, rest) = self.rest.split_first_chunk::<4>().ok_or_else(short)?;
            let (block, rest) = rest
                .split_at_checked(u32::from_be_bytes(*head) as usize)
                .ok_or_else(short)?;
            self.rest = rest;
            block
        } else {
            std::mem::take(&mut self.rest)
        };
        if block.is_empty() {
            return Err(RecordFault::payload("an empty snappy block"));
        }
        let claimed = snap::raw::decompress_len(block).map_err(RecordFault::payload)?;
        if claimed as u64 > budget {
            return Err(RecordFault::Expansion(cap));
        }
        if claimed as u64 > block.len() as u64 * MAX_RATIO {
            return Err(RecordFault::payload("impossible length of a snappy block"));
        }
        reserve(out, claimed);
        let produced = self
            .decoder
            .decompress(block, &mut out[..claimed])
            .map_err(RecordFault::payload)?;
        if produced == 0 {
            return Err(RecordFault::payload("an empty snappy block"));
        }
        Ok(produced)
    }
}

/// Skips a version field that is 1 in either byte order. Returns `None` if the field is missing or has another value.
fn version_1(bytes: &[u8]) -> Option<&[u8]> {
    let (version, rest) = bytes.split_first_chunk::<4>()?;
    (u32::from_be_bytes(*version) == 1 || u32::from_le_bytes(*version) == 1).then_some(rest)
}
