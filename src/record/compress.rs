//! Compresses records, in the forms that every client can read.

use super::header::Compression;
use super::snappy::XERIAL_MAGIC;
use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};
use std::io::{self, Read, Write};
use zstd::zstd_safe::{CCtx, CParameter};

/// Bytes of records in a chunk of xerial's snappy framing.
const SNAPPY_CHUNK_BYTES: u64 = 32 << 10;
/// Limits zstd's window to 8 MiB. Only the levels above [`ZSTD_LAST_REGULAR_LEVEL`] would use more: up to 128 MiB in
/// each consumer, and over 600 MiB in the encoder.
const ZSTD_WINDOW_LOG: u32 = 23;
const ZSTD_LAST_REGULAR_LEVEL: i32 = 19;
/// An upper bound on the memory of an encoder, apart from zstd's window and match tables.
const ENCODER_BYTES: usize = 2 << 20;

/// A codec with its compression level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Encoding {
    pub codec: Compression,
    /// 1 to 9 for gzip, and at most 22 for zstd. `None` is the codec's default. The other encoders have no levels.
    pub level: Option<i32>,
}

impl From<Compression> for Encoding {
    fn from(codec: Compression) -> Self {
        Self { codec, level: None }
    }
}

impl Encoding {
    /// Writes the compressed form of `records` to `out`. `records` must yield exactly `len` bytes.
    pub(super) fn compress(self, mut records: impl Read, len: usize, mut out: impl Write) -> io::Result<()> {
        match self.codec {
            Compression::None => drop(io::copy(&mut records, &mut out)?),
            Compression::Gzip => {
                let level = self.level.and_then(|level| u32::try_from(level).ok());
                let level = level.map(flate2::Compression::new).unwrap_or_default();
                let mut encoder = flate2::write::GzEncoder::new(out, level);
                io::copy(&mut records, &mut encoder)?;
                encoder.finish()?;
            }
            Compression::Snappy => {
                out.write_all(XERIAL_MAGIC)?;
                out.write_all(&1u32.to_be_bytes())?; // version
                out.write_all(&1u32.to_be_bytes())?; // least compatible version
                let mut chunk = Vec::new();
                while records.by_ref().take(SNAPPY_CHUNK_BYTES).read_to_end(&mut chunk)? > 0 {
                    let block = snap::raw::Encoder::new().compress_vec(&chunk)?;
                    out.write_all(&(block.len() as u32).to_be_bytes())?;
                    out.write_all(&block)?;
                    chunk.clear();
                }
            }
            Compression::Lz4 => {
                let mut encoder = FrameEncoder::with_frame_info(FrameInfo::new().block_size(BlockSize::Max64KB), out);
                io::copy(&mut records, &mut encoder)?;
                // Without a flush, a small frame would state its content size. The frames of Kafka do not.
                encoder.flush()?;
                encoder.finish()?;
            }
            Compression::Zstd => {
                let mut context = CCtx::create();
                let mut encoder = self.zstd_encoder(&mut context, len, out)?;
                io::copy(&mut records, &mut encoder)?;
                encoder.finish()?;
            }
        }
        Ok(())
    }

    /// An upper bound on the memory that the encoder takes for `len` bytes of records.
    pub(super) fn encoder_bytes(self, len: usize) -> usize {
        // For each byte of the window, zstd keeps that byte, and up to two entries of 4 bytes in each of two tables.
        let tables = 17 * len.min(1 << ZSTD_WINDOW_LOG).next_power_of_two();
        // Lower levels have smaller tables. A reservation above a database's share of the memory would wait for the
        // conversions of other tenants, so the bound must be close.
        let max_tables = match self.zstd_level() {
            _ if self.codec != Compression::Zstd => 0,
            ..=3 => 2 << 20,
            4..=8 => 8 << 20,
            9..=12 => 48 << 20,
            13..=ZSTD_LAST_REGULAR_LEVEL => 88 << 20,
            _ => usize::MAX,
        };
        ENCODER_BYTES + tables.min(max_tables)
    }

    fn zstd_level(self) -> i32 {
        self.level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL)
    }

    /// Creates a zstd encoder for `len` bytes. Knowing the length, zstd makes its tables no larger than needed.
    pub(super) fn zstd_encoder<'c, W: Write>(
        self,
        context: &'c mut CCtx<'static>,
        len: usize,
        out: W,
    ) -> io::Result<zstd::Encoder<'c, W>> {
        let mut encoder = zstd::Encoder::with_context(out, context);
        encoder.set_parameter(CParameter::CompressionLevel(self.zstd_level()))?;
        if self.zstd_level() > ZSTD_LAST_REGULAR_LEVEL {
            encoder.window_log(ZSTD_WINDOW_LOG)?;
        }
        encoder.set_pledged_src_size(Some(len as u64))?;
        Ok(encoder)
    }
}
