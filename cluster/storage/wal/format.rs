//! The on-disk format of the write-ahead log. docs/internals/formats.md shows the layouts, and explains each field.
//!
//! Numbers are little-endian, and records begin at multiples of 8.

use super::{Body, Entry, GroupLogState, LogId, Vote};
use crate::fs;
use crate::ids::NodeId;
use crate::machine::Payload;
use crate::planted::{self, Bug};
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use std::sync::Arc;

/// Each WAL write batch (the records that are synced together) begins at a multiple of this many bytes. No two batches
/// share a disk block, so a torn write can't damage durable data, and a write never has to read a block first.
/// With larger pages, a buffered write also rewrites the sectors before it in its page, with the bytes that they have.
pub(super) const PAGE: u64 = fs::PAGE as u64;
const SEGMENT_MAGIC: &[u8; 8] = b"TSDB-WAL";
pub(super) const RECORD_HEADER_LEN: usize = 40;
/// The size in bytes of the fixed fields that begin an encoded Raft entry. The lengths of the entry's record batches
/// follow them.
const ENTRY_FIXED: usize = 28;
pub(super) const STATE_LEN: usize = 96;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum RecordKind {
    /// An entry that is appended to its Raft group's log. It replaces any existing entries with the same or a higher
    /// index.
    Entry = 1,
    /// A copy of an older entry, made so that the segment with the original can be released. Unlike `Entry`, it does
    /// not replace the entries that follow it in the Raft log.
    Moved = 2,
    /// The whole state of a Raft group.
    State = 3,
    /// Removes the entries of a Raft log from a given index on.
    Truncate = 4,
    /// A Raft group was deleted.
    GroupDeleted = 5,
}

/// Random values that are specific to one write-ahead log, and go into each of its record headers. With them, recovery
/// can tell this log's records from other bytes that look like records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Salt {
    mark: u32,
    mask: u32,
}

impl Salt {
    /// Derives the salt from `owner`, the log's random id that is stored in its anchor file.
    pub fn of(owner: u64) -> Self {
        Self {
            mark: owner as u32,
            mask: (owner >> 32) as u32,
        }
    }

    /// The write-ahead log's random id, from which [`Self::of`] derived this salt.
    pub fn owner(self) -> u64 {
        u64::from(self.mask) << 32 | u64::from(self.mark)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub seq: u64,
    pub chain: u32,
    pub salt: Salt,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct RecordHeader {
    pub crc: u32,
    pub body_crc: u32,
    pub len: u32,
    pub seq: u64,
    pub chain: u32,
    pub synced: u32,
    pub group: u32,
    pub kind: RecordKind,
}

/// The checksum of the concatenation of several slices.
pub(super) fn crc<'a>(slices: impl IntoIterator<Item = &'a [u8]>) -> u32 {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    slices.into_iter().for_each(|slice| digest.update(slice));
    digest.finalize() as u32
}

fn u32_at(b: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(b[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(b: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(b[at..at + 8].try_into().expect("eight bytes"))
}

/// The byte position at which the next WAL record begins if the previous one ends at `end`.
pub(super) fn align(end: u64) -> u64 {
    end.next_multiple_of(8)
}

impl SegmentHeader {
    /// Encodes the header as the first page of the segment.
    pub fn encode(&self) -> [u8; PAGE as usize] {
        let mut page = [0; PAGE as usize];
        page[..8].copy_from_slice(SEGMENT_MAGIC);
        page[16..24].copy_from_slice(&self.seq.to_le_bytes());
        page[24..28].copy_from_slice(&self.chain.to_le_bytes());
        page[32..36].copy_from_slice(&self.salt.mark.to_le_bytes());
        page[36..40].copy_from_slice(&self.salt.mask.to_le_bytes());
        let crc = crc([&page[..12], &page[16..40]]);
        page[12..16].copy_from_slice(&crc.to_le_bytes());
        page
    }

    /// Decodes the header in a segment's first page. `None` if the segment is unused, or if the power failed during its
    /// first write.
    pub fn decode(page: &[u8]) -> Option<Self> {
        if page.len() < 40 || &page[..8] != SEGMENT_MAGIC || u32_at(page, 12) != crc([&page[..12], &page[16..40]]) {
            return None;
        }
        let salt = Salt {
            mark: u32_at(page, 32),
            mask: u32_at(page, 36),
        };
        Some(Self {
            seq: u64_at(page, 16),
            chain: u32_at(page, 24),
            salt,
        })
    }
}

impl RecordHeader {
    /// Encodes the header, and stores its checksum in `self.crc`. The next record's header repeats that checksum in its
    /// `chain` field, which links the records in order.
    pub fn encode(&mut self, salt: Salt) -> [u8; RECORD_HEADER_LEN] {
        let mut b = [0; RECORD_HEADER_LEN];
        b[..4].copy_from_slice(&salt.mark.to_le_bytes());
        b[8..12].copy_from_slice(&self.body_crc.to_le_bytes());
        b[12..16].copy_from_slice(&self.len.to_le_bytes());
        b[16..24].copy_from_slice(&self.seq.to_le_bytes());
        b[24..28].copy_from_slice(&self.chain.to_le_bytes());
        b[28..32].copy_from_slice(&self.synced.to_le_bytes());
        b[32..36].copy_from_slice(&self.group.to_le_bytes());
        b[36] = self.kind as u8;
        self.crc = crc([&b[8..]]) ^ salt.mask;
        b[4..8].copy_from_slice(&self.crc.to_le_bytes());
        b
    }

    /// Decodes the record header at the start of `b`, if its salt and checksum are right.
    pub fn decode(b: &[u8], salt: Salt) -> Option<Self> {
        let salted = b.len() >= RECORD_HEADER_LEN
            && u32_at(b, 0) == salt.mark
            && u32_at(b, 4) == crc([&b[8..RECORD_HEADER_LEN]]) ^ salt.mask;
        salted.then(|| Self::read(b)).flatten()
    }

    /// Decodes the record header at the start of `b` without checking its salt and checksum. The caller must know that
    /// a record begins there.
    pub fn read(b: &[u8]) -> Option<Self> {
        if b.len() < RECORD_HEADER_LEN || b[37..RECORD_HEADER_LEN] != [0; 3] {
            return None;
        }
        let kind = match b[36] {
            1 => RecordKind::Entry,
            2 => RecordKind::Moved,
            3 => RecordKind::State,
            4 => RecordKind::Truncate,
            5 => RecordKind::GroupDeleted,
            _ => return None,
        };
        Some(Self {
            crc: u32_at(b, 4),
            body_crc: u32_at(b, 8),
            len: u32_at(b, 12),
            seq: u64_at(b, 16),
            chain: u32_at(b, 24),
            synced: u32_at(b, 28),
            group: u32_at(b, 32),
            kind,
        })
    }
}

/// A Raft entry that is ready to be written to the WAL. Only its header fields are encoded. The payload is referenced
/// instead of copied.
pub(super) struct EncodedEntry {
    pub id: LogId,
    fixed: Vec<u8>,
    pub body: Body,
    /// The length of the whole record body, in bytes.
    pub len: u32,
    /// The checksum of the whole record body.
    pub crc: u32,
}

impl EncodedEntry {
    /// Prepares an entry for writing. `None` if the entry is longer than `MAX_RECORD`.
    pub fn new(Entry { id, body }: Entry) -> Option<Self> {
        let (kind, parts) = match &body {
            Body::Blank => (0, 0),
            Body::Normal(payload) => (1, payload.parts.len()),
            Body::Membership(_) => (2, 0),
        };
        let fixed_len = ENTRY_FIXED + 4 * parts;
        let len = fixed_len + body.size();
        if len as u64 > super::MAX_RECORD {
            return None;
        }
        let mut fixed: Vec<u8> = Vec::with_capacity(fixed_len);
        fixed.extend(id.index.to_le_bytes());
        fixed.extend(id.term.to_le_bytes());
        fixed.extend([kind, 0, 0, 0]);
        fixed.extend((parts as u32).to_le_bytes());
        for slice in body.slices() {
            fixed.extend((slice.len() as u32).to_le_bytes());
        }
        let crc = crc(std::iter::once(&fixed[..]).chain(body.slices()));
        Some(Self {
            id,
            fixed,
            body,
            len: len as u32,
            crc,
        })
    }

    /// The slices that make up the record body, in order.
    pub fn slices(&self) -> impl Iterator<Item = &[u8]> {
        std::iter::once(&self.fixed[..]).chain(self.body.slices())
    }
}

/// The log id in an entry's body. The body's checksum must have been verified.
pub(super) fn entry_id(body: &[u8]) -> Option<LogId> {
    (body.len() >= ENTRY_FIXED).then(|| LogId {
        index: u64_at(body, 0),
        term: u64_at(body, 8),
    })
}

/// Decodes an entry from its record body. The payload refers to the bytes of `body` without a copy. `None` if the body
/// is invalid.
pub(super) fn decode_entry(body: &Bytes) -> Option<Entry> {
    let id = entry_id(body)?;
    let parts = u32_at(body, 20) as usize;
    let head_len = u32_at(body, 24) as usize;
    let mut at = ENTRY_FIXED.checked_add(parts.checked_mul(4)?)?;
    if at > body.len() {
        return None;
    }
    let mut take = |len: usize| {
        let end = at.checked_add(len).filter(|end| *end <= body.len())?;
        let slice = body.slice(at..end);
        at = end;
        Some(slice)
    };
    let head = take(head_len)?;
    let parts: Option<Arc<[Bytes]>> = (0..parts)
        .map(|n| take(u32_at(body, ENTRY_FIXED + 4 * n) as usize))
        .collect();
    let parts = parts?;
    if at != body.len() {
        return None;
    }
    let body = match body[16] {
        0 if head.is_empty() && parts.is_empty() => Body::Blank,
        1 => Body::Normal(Payload::new(head, parts)),
        2 if parts.is_empty() => Body::Membership(head),
        _ => return None,
    };
    Some(Entry { id, body })
}

impl GroupLogState {
    pub(super) fn encode(&self) -> [u8; STATE_LEN] {
        let mut b = [0; STATE_LEN];
        if let Some(vote) = self.vote.filter(|_| !planted::has(Bug::ForgottenVote)) {
            b[0] |= 1;
            b[8..16].copy_from_slice(&vote.term.to_le_bytes());
            b[16..32].copy_from_slice(&vote.node.0.to_le_bytes());
            b[32] = vote.committed.into();
        }
        for (n, id) in [self.purged, self.committed, self.last].into_iter().enumerate() {
            if let Some(id) = id {
                b[0] |= 2 << n;
                let at = 40 + 16 * n;
                b[at..at + 8].copy_from_slice(&id.index.to_le_bytes());
                b[at + 8..at + 16].copy_from_slice(&id.term.to_le_bytes());
            }
        }
        b[88..96].copy_from_slice(&self.first.to_le_bytes());
        b
    }

    pub(super) fn decode(b: &[u8]) -> Option<Self> {
        if b.len() != STATE_LEN {
            return None;
        }
        let id = |n: usize| {
            (b[0] & (2 << n) != 0).then(|| LogId {
                index: u64_at(b, 40 + 16 * n),
                term: u64_at(b, 48 + 16 * n),
            })
        };
        Some(Self {
            vote: (b[0] & 1 != 0).then(|| Vote {
                term: u64_at(b, 8),
                node: NodeId(u128::from_le_bytes(b[16..32].try_into().expect("sixteen bytes"))),
                committed: b[32] != 0,
            }),
            purged: id(0),
            committed: id(1),
            last: id(2),
            first: u64_at(b, 88),
        })
    }
}
