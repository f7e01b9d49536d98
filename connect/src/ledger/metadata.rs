//! Encodes the metadata of an offset commit. The metadata says which records beyond the committed offset are finished.
//! It consists of an offset `end` and a list of record keys, each with an offset. All records below `end` are finished,
//! except for a listed key's records from its listed offset on.
//!
//! The text is `t2:`, followed by the fields below in base64url. The checksum and a key's hash have four bytes; the
//! other numbers are LEB128.
//!
//! ```text
//!   checksum | end - committed offset | for each key: offset - previous offset, attempts * 2 + has hash, hash
//! ```
//!
//! The checksum also covers the committed offset and the setting `source.order`. If an operator changes either, the
//! metadata is ignored.

use super::TopicTag;
use crate::config::Order;
use crate::scheduler::OrderingKey;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Buf;
use std::collections::BTreeSet;

/// Longest metadata that Kafka stores by default (`offset.metadata.max.bytes`).
pub const MAX_METADATA_BYTES: usize = 4096;

const FORMAT_PREFIX: &str = "t2:";
/// The bytes available for the list of unfinished keys in a commit's metadata, before base64 encoding. This is what
/// remains of [`MAX_METADATA_BYTES`] after all other fields.
const KEY_BYTES: usize = (MAX_METADATA_BYTES - FORMAT_PREFIX.len() - TopicTag::LENGTH) / 4 * 3 - 4 - 10;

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

/// The progress beyond a committed offset. All records below `end` are finished, except for the ordering keys in
/// `heads`. For each such key, `heads` gives its first unfinished record, and the key's later records are unfinished
/// too.
pub(super) struct Progress {
    pub end: i64,
    pub heads: BTreeSet<Head>,
}

/// The oldest record with a given key whose delivery is not finished yet.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Head {
    pub offset: i64,
    pub key: OrderingKey,
    pub attempts: u32,
}

/// Encodes `progress` as metadata for the committed offset `frontier`. The metadata lists the keys that have unfinished
/// records. If the list is too long, the metadata covers only the offsets before the first unfinished record that does
/// not fit. That record and all later ones are delivered again after a restart.
pub(super) fn encode(frontier: i64, order: Order, progress: &Progress) -> String {
    let mut heads = Vec::new();
    let mut from = frontier;
    let mut end = progress.end;
    for head in &progress.heads {
        let before = heads.len();
        let hash = match head.key {
            OrderingKey::Key(hash) => Some(hash),
            OrderingKey::Single(_) | OrderingKey::Partition => None,
        };
        put(&mut heads, (head.offset - from) as u64);
        put(&mut heads, u64::from(head.attempts) * 2 + u64::from(hash.is_some()));
        heads.extend(hash.into_iter().flat_map(u32::to_be_bytes));
        if heads.len() > KEY_BYTES {
            heads.truncate(before);
            end = head.offset;
            break;
        }
        from = head.offset;
    }
    if end == frontier {
        return String::new();
    }
    let mut body = Vec::new();
    put(&mut body, (end - frontier) as u64);
    body.extend(heads);
    let content = [&checksum(frontier, order, &body).to_be_bytes(), &body[..]].concat();
    format!("{FORMAT_PREFIX}{}", URL_SAFE_NO_PAD.encode(content))
}

pub(super) fn decode(frontier: i64, order: Order, text: &str) -> Result<Progress, MetadataError> {
    if text.is_empty() {
        return Ok(Progress {
            end: frontier,
            heads: BTreeSet::new(),
        });
    }
    let content = text.strip_prefix(FORMAT_PREFIX).ok_or(MetadataError::Foreign)?;
    let content = URL_SAFE_NO_PAD.decode(content).map_err(|_| MetadataError::Damaged)?;
    let (sum, body) = content.split_first_chunk::<4>().ok_or(MetadataError::Damaged)?;
    if u32::from_be_bytes(*sum) != checksum(frontier, order, body) {
        return Err(MetadataError::Damaged);
    }
    parse(frontier, order, body).ok_or(MetadataError::Damaged)
}

fn parse(frontier: i64, order: Order, mut body: &[u8]) -> Option<Progress> {
    let end = frontier.checked_add_unsigned(get(&mut body)?)?;
    let mut heads = BTreeSet::new();
    let mut offset = frontier;
    while !body.is_empty() {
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
    Some(Progress { end, heads })
}

fn checksum(frontier: i64, order: Order, body: &[u8]) -> u32 {
    let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    digest.update(&frontier.to_be_bytes());
    digest.update(match order {
        Order::Key => b"k",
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
