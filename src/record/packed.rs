//! Reads the packed batches of earlier versions, which compressed records in the broker. None are written any more.
//!
//! ```text
//!   header with the stored length and attribute bit 15 | size of the records u32 | blocks: length u32, LZ4 data
//! ```
//!
//! Lengths are little-endian. Each block contains 64 KiB of records, the last one the rest. The CRC is that of the
//! original batch.

use super::header::HEADER_LEN;
use bytes::{Buf, Bytes};

/// Size of a block's records, uncompressed.
const BLOCK: usize = 64 << 10;

/// Restores the original batch from a packed one. `None` if it is damaged; the CRC reveals further damage.
pub fn unpack(stored: &[u8]) -> Option<Bytes> {
    let (header, mut blocks) = stored.split_at_checked(HEADER_LEN)?;
    let len = HEADER_LEN + blocks.try_get_u32_le().ok()? as usize;
    let mut batch = header.to_vec();
    batch[8..12].copy_from_slice(&i32::try_from(len - 12).ok()?.to_be_bytes());
    batch[21] &= 0x7f;
    // Grows block by block: the size may be damaged.
    while batch.len() < len {
        let from = batch.len();
        batch.resize(len.min(from + BLOCK), 0);
        let block_len = blocks.try_get_u32_le().ok()? as usize;
        let unpacked = lz4_flex::block::decompress_into(blocks.split_off(..block_len)?, &mut batch[from..]).ok()?;
        if from + unpacked != batch.len() {
            return None;
        }
    }
    blocks.is_empty().then(|| batch.into())
}
