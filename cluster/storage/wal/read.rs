//! Reads entries back from the segments.

use super::WalError;
use super::format::{self, RECORD_HEADER_LEN, RecordHeader, RecordKind};
use super::memory_log::EntryRecord;
use super::segment::{Segments, WalSegment};
use crate::ids::RangeId;
use bytes::{Bytes, BytesMut};
use std::io;
use std::sync::Arc;

/// Two records of the write-ahead log are fetched in one read if at most this many bytes lie between them. Reading a
/// gap of this size costs about as much as another request to the disk.
const MAX_GAP: u64 = 64 << 10;

/// An entry that must be read from disk. Its segment is not reused while this is held.
pub(super) struct StoredEntry {
    pub record: EntryRecord,
    segment: Arc<WalSegment>,
}

impl StoredEntry {
    pub fn new(record: &EntryRecord, segments: &Segments) -> Result<Self, WalError> {
        Ok(Self {
            record: *record,
            segment: segments.get(record.seq)?,
        })
    }

    pub fn damaged(&self) -> WalError {
        let EntryRecord { id, offset, .. } = self.record;
        WalError::Corrupt(format!("{} at {offset}: entry {}", self.segment.name, id.index))
    }

    /// The body of the record at the start of `bytes`, if that record is intact and belongs to this entry.
    fn body(&self, bytes: &Bytes, group: RangeId) -> Option<Bytes> {
        let EntryRecord { seq, len, .. } = self.record;
        let head = RecordHeader::read(bytes)?;
        let is_entry = matches!(head.kind, RecordKind::Entry | RecordKind::Moved);
        let is_expected = is_entry && (head.group, head.seq, head.len) == (group.0, seq, len);
        let body = bytes.slice(RECORD_HEADER_LEN..RECORD_HEADER_LEN + len as usize);
        (is_expected && head.body_crc == format::crc([&body[..]])).then_some(body)
    }
}

/// Reads and verifies the bodies of a Raft group's `entries` from the write-ahead log. If a read or a check fails,
/// marks the affected log segment as damaged.
pub(super) fn read_bodies(segments: &Segments, group: RangeId, entries: &[StoredEntry]) -> io::Result<Vec<Bytes>> {
    let begin = |entry: &StoredEntry| u64::from(entry.record.offset);
    let end = |entry: &StoredEntry| begin(entry) + RECORD_HEADER_LEN as u64 + u64::from(entry.record.len);
    let is_near = |a: &StoredEntry, b: &StoredEntry| {
        a.record.seq == b.record.seq && begin(a) < begin(b) && begin(b) <= end(a) + MAX_GAP
    };
    let mut bodies = Vec::with_capacity(entries.len());
    for run in entries.chunk_by(is_near) {
        let first = &run[0];
        let last = &run[run.len() - 1];
        let mut bytes = BytesMut::zeroed((end(last) - begin(first)) as usize);
        let note_damage = |error: &io::Error| segments.note_damage(first.record.seq, error);
        let read = first.segment.file.read_exact_at(&mut bytes, begin(first));
        read.inspect_err(note_damage)?;
        let bytes = bytes.freeze();
        // Each entry's body is normally a slice of the read buffer, which keeps the whole buffer in memory. If most of
        // the buffer belongs to other Raft groups, copy the bodies out instead.
        let needed: u64 = run.iter().map(|entry| u64::from(entry.record.len)).sum();
        let is_sparse = bytes.len() as u64 > 2 * needed;
        for entry in run {
            let record = bytes.slice((begin(entry) - begin(first)) as usize..);
            let body = entry.body(&record, group).ok_or_else(|| entry.damaged().into());
            let body = body.inspect_err(note_damage)?;
            bodies.push(if is_sparse { Bytes::copy_from_slice(&body) } else { body });
        }
    }
    Ok(bodies)
}
