//! The text form of what is finished beyond a committed offset.
//!
//! `t1:` + base64url of: CRC-32 over the committed offset and the rest; the number of finished ranges, and for each the
//! offsets since the last one ended and its length; the number of failed records, and for each the offsets since the
//! last one and its attempts. All numbers but the checksum are LEB128. The checksum binds the text to its offset: where
//! an operator moves the group to another offset, the text is void.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use std::collections::BTreeMap;

/// Longest metadata that Kafka stores by default (`offset.metadata.max.bytes`).
pub const LIMIT: usize = 4096;

const TAG: &str = "t1:";
/// Failed records whose attempts are kept.
const MAX_ATTEMPTS: usize = 32;
/// Bytes that [`LIMIT`] leaves for the content, less what the attempts take at most.
const RANGE_BYTES: usize = (LIMIT - TAG.len()) / 4 * 3 - 4 - 8 - MAX_ATTEMPTS * 15;

/// Why the metadata of a commit is not used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MetadataError {
    /// Another program wrote it.
    #[error("another program wrote it")]
    Foreign,
    /// It is damaged, or belongs to another offset.
    #[error("it is damaged or belongs to another offset")]
    Damaged,
}

/// Finished ranges (first -> last) and failed attempts (offset -> count).
type Progress = (BTreeMap<i64, i64>, BTreeMap<i64, u32>);

/// Ranges that do not fit are left out, the last ones first: their records would be delivered again.
pub(super) fn encode(frontier: i64, done: &BTreeMap<i64, i64>, attempts: &BTreeMap<i64, u32>) -> String {
    if done.is_empty() && attempts.is_empty() {
        return String::new();
    }
    let mut ranges = Vec::new();
    let mut count = 0;
    let mut from = frontier;
    for (&first, &last) in done {
        let mut one = Vec::with_capacity(20);
        // The frontier may lie within a range that a former owner finished.
        let first = first.max(from);
        put(&mut one, (first - from) as u64);
        put(&mut one, (last - first) as u64);
        if ranges.len() + one.len() > RANGE_BYTES {
            break;
        }
        ranges.extend(one);
        count += 1;
        from = last;
    }
    let mut body = Vec::with_capacity(ranges.len() + 16);
    put(&mut body, count);
    body.extend(ranges);
    put(&mut body, attempts.len().min(MAX_ATTEMPTS) as u64);
    let mut from = frontier;
    for (&offset, &count) in attempts.iter().take(MAX_ATTEMPTS) {
        put(&mut body, (offset - from) as u64);
        put(&mut body, u64::from(count));
        from = offset;
    }
    let mut content = checksum(frontier, &body).to_be_bytes().to_vec();
    content.extend(body);
    format!("{TAG}{}", URL_SAFE_NO_PAD.encode(content))
}

pub(super) fn decode(frontier: i64, text: &str) -> Result<Progress, MetadataError> {
    if text.is_empty() {
        return Ok(Progress::default());
    }
    let content = text.strip_prefix(TAG).ok_or(MetadataError::Foreign)?;
    let content = URL_SAFE_NO_PAD.decode(content).map_err(|_| MetadataError::Damaged)?;
    let (sum, body) = content.split_first_chunk::<4>().ok_or(MetadataError::Damaged)?;
    if u32::from_be_bytes(*sum) != checksum(frontier, body) {
        return Err(MetadataError::Damaged);
    }
    parse(frontier, body).ok_or(MetadataError::Damaged)
}

fn parse(frontier: i64, mut body: &[u8]) -> Option<Progress> {
    let (mut done, mut attempts) = Progress::default();
    let mut from = frontier;
    for _ in 0..get(&mut body)? {
        let first = from.checked_add_unsigned(get(&mut body)?)?;
        let last = first.checked_add_unsigned(get(&mut body)?)?;
        // A ledger never writes ranges that overlap.
        if first == from && !done.is_empty() {
            return None;
        }
        done.insert(first, last);
        from = last;
    }
    let mut from = frontier;
    for _ in 0..get(&mut body)? {
        from = from.checked_add_unsigned(get(&mut body)?)?;
        attempts.insert(from, u32::try_from(get(&mut body)?).ok()?);
    }
    body.is_empty().then_some((done, attempts))
}

fn checksum(frontier: i64, body: &[u8]) -> u32 {
    let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    digest.update(&frontier.to_be_bytes());
    digest.update(body);
    digest.finalize() as u32
}

fn put(into: &mut Vec<u8>, number: u64) {
    prost::encoding::encode_varint(number, into);
}

fn get(from: &mut &[u8]) -> Option<u64> {
    prost::encoding::decode_varint(from).ok()
}

#[cfg(test)]
mod tests {
    #[test]
    fn ranges_that_overlap_are_refused() {
        assert!(super::parse(0, &[2, 0, 3, 1, 1, 0]).is_some());
        assert!(super::parse(0, &[2, 0, 3, 0, 1, 0]).is_none());
    }
}
