//! Adds WAL records to the current write batch, and begins a new segment when one is full.

use super::{WalTail, Writer};
use crate::fs;
use crate::ids::RangeId;
use crate::wal::format::{self, EncodedEntry, PAGE, RECORD_HEADER_LEN, RecordHeader, RecordKind, SegmentHeader};
use crate::wal::memory_log::EntryRecord;
use crate::wal::segment::Blocks;
use std::io;

/// A large payload is written in several calls, each of which ends at a multiple of this many bytes in the file. Linux
/// allocates page cache in units as large as the write, and units of 2 MiB are expensive in virtual machines.
const LARGE_STEP: u64 = 256 << 10;

static ZEROS: [u8; PAGE as usize] = [0; PAGE as usize];

impl Writer {
    pub(super) fn add_entry(&mut self, group: RangeId, entry: &EncodedEntry) -> io::Result<EntryRecord> {
        self.roll_if_full(entry.len as usize)?;
        let offset = self.put_header(group, RecordKind::Entry, entry.len, entry.crc)?;
        let extent_bytes = self.shared.config.extent_bytes;
        let large_bytes: usize = entry.slices().map(<[u8]>::len).filter(|len| *len >= extent_bytes).sum();
        self.extent_share.note_entry(large_bytes as u64, entry.len.into());
        if large_bytes > 0 && self.extent_share.is_on() {
            self.tail.segment.allow_extents();
        }
        for slice in entry.slices() {
            if slice.len() >= extent_bytes && self.tail.segment.takes_extents() {
                self.put_large(slice)?
            } else {
                self.put(slice)?
            }
        }
        Ok(EntryRecord {
            id: entry.id,
            seq: self.tail.seq,
            offset,
            len: entry.len,
        })
    }

    /// Adds a WAL record to the current write batch, in the next segment if the current one is full. Returns the
    /// record's byte position in its segment.
    pub(super) fn add_record(&mut self, group: RangeId, kind: RecordKind, body: &[u8]) -> io::Result<u32> {
        self.roll_if_full(body.len())?;
        self.put_record(group, kind, body)
    }

    /// Begins the next segment if the current segment has no space for a body of `len` bytes. A record that is longer
    /// than a segment gets a segment of its own.
    pub(super) fn roll_if_full(&mut self, len: usize) -> io::Result<()> {
        let end = format::align(self.end()) + (RECORD_HEADER_LEN + len) as u64;
        if end <= self.shared.config.segment_bytes {
            return Ok(());
        }
        // A segment is made durable before the next one is written. Recovery can thus rely on a segment being complete
        // if it has a successor.
        self.flush()?;
        self.shared.timer.begin();
        // Unlike the wait for space, this wait counts as a hung disk, so that other members take over the leaderships.
        let next = self.retry_while_full(|writer| {
            let is_closed = || writer.shared.queue.lock().closed;
            fs::wait_for_descriptor("the write-ahead log", is_closed, || writer.next_segment())
        })?;
        self.continue_in(next)
    }

    /// If the current segment of the write-ahead log is damaged, continues in a new segment. Stays in the damaged one
    /// if the disk has no space for another, or no file descriptor is free.
    pub(super) fn leave_damaged_segment(&mut self) -> io::Result<()> {
        if !self.shared.segments.damaged.borrow().contains(&self.tail.seq) {
            return Ok(());
        }
        self.flush()?;
        match self.next_segment() {
            Ok(next) => self.continue_in(next),
            Err(error) if fs::is_full(&error) || error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) if fs::is_out_of_descriptors(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn next_segment(&self) -> io::Result<WalTail> {
        let WalTail { seq, chain, salt, .. } = self.tail;
        WalTail::in_new_segment(&self.shared.segments, seq + 1, chain, salt)
    }

    fn continue_in(&mut self, next: WalTail) -> io::Result<()> {
        self.tail = next;
        self.pages_at = 0;
        self.put_beginning()?;
        let blocks = if self.bulk.is_on() {
            Blocks::Reserved
        } else {
            Blocks::Zeroed
        };
        self.shared.segments.prepare(blocks);
        Ok(())
    }

    /// Writes the header of a new segment, and the state of every Raft group. Recovery then needs no older segment to
    /// find these states.
    pub(super) fn put_beginning(&mut self) -> io::Result<()> {
        if self.tail.synced == 0 {
            let WalTail { seq, chain, salt, .. } = self.tail;
            self.put(&SegmentHeader { seq, chain, salt }.encode())?;
        }
        self.put_states()
    }

    pub(super) fn put_states(&mut self) -> io::Result<()> {
        let states: Vec<_> = self
            .groups
            .iter()
            .map(|(id, group)| (*id, group.state.encode()))
            .collect();
        for (id, state) in states {
            self.put_record(id, RecordKind::State, &state)?;
        }
        Ok(())
    }

    fn put_record(&mut self, group: RangeId, kind: RecordKind, body: &[u8]) -> io::Result<u32> {
        let offset = self.put_header(group, kind, body.len() as u32, format::crc([body]))?;
        self.put(body)?;
        Ok(offset)
    }

    fn put_header(&mut self, group: RangeId, kind: RecordKind, len: u32, body_crc: u32) -> io::Result<u32> {
        self.pad(format::align(self.end()))?;
        let offset = self.end() as u32;
        let mut header = RecordHeader {
            crc: 0,
            body_crc,
            len,
            seq: self.tail.seq,
            chain: self.tail.chain,
            synced: self.tail.synced,
            group: group.0,
            kind,
        };
        self.put(&header.encode(self.tail.salt))?;
        self.tail.chain = header.crc;
        Ok(offset)
    }

    /// Adds zeros up to the byte position `to` in the segment, which must be less than a page away.
    pub(super) fn pad(&mut self, to: u64) -> io::Result<()> {
        self.put(&ZEROS[..(to - self.end()) as usize])
    }

    /// Writes a record batch that is large enough to become an extent. The batch goes straight from `bytes` to the
    /// segment file, except for its last, incomplete page, which is copied into the write buffer.
    fn put_large(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        let end = (self.end() + bytes.len() as u64) / PAGE * PAGE;
        while self.end() < end {
            let to = (self.end() + 1).next_multiple_of(LARGE_STEP).min(end);
            let (step, rest) = bytes.split_at((to - self.end()) as usize);
            self.write_pages(step)?;
            if to.is_multiple_of(LARGE_STEP) {
                // Starts writing this chunk to the disk now, so that the disk works while the next chunk is copied into
                // the page cache.
                self.tail.segment.file.write_back(to - LARGE_STEP, LARGE_STEP);
            }
            bytes = rest;
        }
        self.put(bytes)
    }

    /// Copies bytes into the write buffer, and writes the buffer to the segment whenever it is full.
    fn put(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            bytes = &bytes[self.pages.fill(bytes)..];
            if self.pages.is_full() {
                self.write_pages(&[])?;
            }
        }
        Ok(())
    }
}
