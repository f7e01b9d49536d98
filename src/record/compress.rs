//! Compresses records, in the forms that every client can read.

use super::header::Compression;
use super::snappy::XERIAL_MAGIC;
use bytes::BufMut;
use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};
use std::io::{self, Write};

/// Bytes of records in a chunk of xerial's snappy framing.
const SNAPPY_CHUNK_BYTES: usize = 32 << 10;

/// Appends the compressed form of `records` to `out`.
pub(super) fn compress(codec: Compression, records: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
    match codec {
        Compression::None => out.extend_from_slice(records),
        Compression::Gzip => {
            let mut encoder = flate2::write::GzEncoder::new(out, flate2::Compression::default());
            encoder.write_all(records)?;
            encoder.finish()?;
        }
        Compression::Snappy => {
            out.extend_from_slice(XERIAL_MAGIC);
            out.put_u32(1); // version
            out.put_u32(1); // least compatible version
            for chunk in records.chunks(SNAPPY_CHUNK_BYTES) {
                let block = snap::raw::Encoder::new().compress_vec(chunk)?;
                out.put_u32(block.len() as u32);
                out.extend_from_slice(&block);
            }
        }
        Compression::Lz4 => {
            let mut encoder = FrameEncoder::with_frame_info(FrameInfo::new().block_size(BlockSize::Max64KB), out);
            encoder.write_all(records)?;
            encoder.finish()?;
        }
        Compression::Zstd => out.extend(zstd::bulk::compress(records, zstd::DEFAULT_COMPRESSION_LEVEL)?),
    }
    Ok(())
}
