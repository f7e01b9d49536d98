//! Encodes the metadata of an offset commit. The metadata says which records beyond the committed offset are finished.
//! All records below an offset `end` are finished, except for a listed key's records from its listed offset on, and for
//! those in a set of offsets.
//!
//! The text is `t3:`, followed by the fields below in base64url, the [`Marks`] and the [`TopicTag`]. The checksum and a
//! key's hash have four bytes; the other numbers are LEB128.
//!
//! ```text
//!   checksum | end - committed offset | number of keys | keys | set of offsets
//!   key:       offset - previous offset, attempts * 2 + has hash, hash
//! ```
//!
//! The checksum also covers the committed offset and the setting `source.order`. If an operator changes either, the
//! metadata is ignored.
//!
//! Metadata with the prefix `t2:` has neither the number of keys nor the set. There, a key without a hash never stands
//! for all records without a key, but only for the record at its offset.

use super::{Marks, OffsetSet, TopicTag};
use crate::config::Order;
use crate::scheduler::OrderingKey;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Buf;
use std::collections::BTreeSet;

/// Longest metadata that Kafka stores by default (`offset.metadata.max.bytes`).
pub const MAX_METADATA_BYTES: usize = 4096;

pub(super) const PREFIX: &str = "t3:";
const KEYS_ONLY_PREFIX: &str = "t2:";
/// The bytes available for the keys and the set of offsets, before base64 encoding. This is what remains of
/// [`MAX_METADATA_BYTES`] after all other fields.
const LIST_BYTES: usize = (MAX_METADATA_BYTES - PREFIX.len() - Marks::LENGTH - TopicTag::LENGTH) / 4 * 3 - 4 - 10 - 2;

/// Why the metadata of a commit is not used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MetadataError {
    /// Another program wrote the metadata.
    #[error("another program wrote it")]
    Foreign,
    /// The metadata is damaged, or was written for a different committed offset or `source.order`.
    #[error("it is damaged, or belongs to another offset or source.order")]
    Damaged,
}

/// The progress beyond a committed offset. All records below `end` are finished, except for those at `offsets` and
/// those of the ordering keys in `heads`. For each such key, `heads` gives its first unfinished record, and the key's
/// later records are unfinished too.
#[derive(Default)]
pub(super) struct Progress {
    pub end: i64,
    pub heads: BTreeSet<Head>,
    pub offsets: OffsetSet,
}

/// The oldest record with a given key whose delivery is not finished yet.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Head {
    pub offset: i64,
    pub key: OrderingKey,
    pub attempts: u32,
}

/// Encodes `progress` beyond the committed offset `frontier`, without the prefix. Also returns the offset up to which
/// the text covers the records. That is below `progress.end` if an unfinished record does not fit. This record and all
/// later ones are then delivered again after a restart.
pub(super) fn encode(frontier: i64, order: Order, progress: &Progress) -> (i64, String) {
    let (heads, _, cut) = encode_heads(frontier, progress.heads.iter());
    let mut end = cut.unwrap_or(progress.end);
    let (offsets, cut) = progress.offsets.encode(frontier, LIST_BYTES - heads.len());
    end = end.min(cut.unwrap_or(end));
    if end == frontier {
        return (end, String::new());
    }
    let (heads, count, _) = encode_heads(frontier, progress.heads.iter().take_while(|head| head.offset < end));
    let mut body = Vec::new();
    put(&mut body, (end - frontier) as u64);
    put(&mut body, count);
    body.extend(heads.into_iter().chain(offsets));
    let content = [&checksum(frontier, order, &body).to_be_bytes(), &body[..]].concat();
    (end, URL_SAFE_NO_PAD.encode(content))
}

/// Encodes as many heads as fit. Returns their bytes, their number, and the offset of the first that does not fit.
fn encode_heads<'a>(frontier: i64, heads: impl Iterator<Item = &'a Head>) -> (Vec<u8>, u64, Option<i64>) {
    let mut bytes = Vec::new();
    let mut count = 0;
    let mut from = frontier;
    for head in heads {
        let before = bytes.len();
        let hash = match head.key {
            OrderingKey::Key(hash) => Some(hash),
            OrderingKey::Keyless | OrderingKey::Single(_) | OrderingKey::Partition => None,
        };
        put(&mut bytes, (head.offset - from) as u64);
        put(&mut bytes, u64::from(head.attempts) * 2 + u64::from(hash.is_some()));
        bytes.extend(hash.into_iter().flat_map(u32::to_be_bytes));
        if bytes.len() > LIST_BYTES {
            bytes.truncate(before);
            return (bytes, count, Some(head.offset));
        }
        count += 1;
        from = head.offset;
    }
    (bytes, count, None)
}

/// Decodes the metadata before its marks and topic tag.
pub(super) fn decode(frontier: i64, order: Order, text: &str) -> Result<Progress, MetadataError> {
    if text.is_empty() || text == PREFIX {
        return Ok(Progress {
            end: frontier,
            ..Progress::default()
        });
    }
    let (prefix, content) = text.split_at_checked(PREFIX.len()).ok_or(MetadataError::Foreign)?;
    let (order, summed_order) = match (prefix, order) {
        (KEYS_ONLY_PREFIX, Order::Key | Order::KeyOnly) => (Order::KeyOnly, Order::Key),
        (PREFIX | KEYS_ONLY_PREFIX, _) => (order, order),
        _ => return Err(MetadataError::Foreign),
    };
    let content = URL_SAFE_NO_PAD.decode(content).map_err(|_| MetadataError::Damaged)?;
    let (sum, body) = content.split_first_chunk::<4>().ok_or(MetadataError::Damaged)?;
    if u32::from_be_bytes(*sum) != checksum(frontier, summed_order, body) {
        return Err(MetadataError::Damaged);
    }
    parse(frontier, order, prefix, body).ok_or(MetadataError::Damaged)
}

fn parse(frontier: i64, order: Order, prefix: &str, mut body: &[u8]) -> Option<Progress> {
    let end = frontier.checked_add_unsigned(get(&mut body)?)?;
    let mut count = if prefix == PREFIX { get(&mut body)? } else { u64::MAX };
    let mut heads = BTreeSet::new();
    let mut offset = frontier;
    while count > 0 && !body.is_empty() {
        count -= 1;
        offset = offset
            .checked_add_unsigned(get(&mut body)?)
            .filter(|offset| *offset <= end)?;
        let number = get(&mut body)?;
        let hash = (number % 2 == 1).then(|| body.try_get_u32()).transpose().ok()?;
        heads.insert(Head {
            offset,
            key: OrderingKey::of(order, offset, hash),
            attempts: u32::try_from(number / 2).ok()?,
        });
    }
    let offsets = OffsetSet::decode(frontier, body)?;
    Some(Progress { end, heads, offsets })
}

fn checksum(frontier: i64, order: Order, body: &[u8]) -> u32 {
    let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    digest.update(&frontier.to_be_bytes());
    digest.update(match order {
        Order::Key => b"k",
        Order::KeyOnly => b"o",
        Order::Partition => b"p",
        Order::None => b"n",
    });
    digest.update(body);
    digest.finalize() as u32
}

fn put(into: &mut Vec<u8>, number: u64) {
    prost::encoding::encode_varint(number, into);
}

fn get(from: &mut &[u8]) -> Option<u64> {
    prost::encoding::decode_varint(from).ok()
}
