//! Verifies the WAL's files while the node runs, so that damage is found before a restart has to replay them.
//!
//! A damaged segment is taken out of use: the writer begins the next segment, and the ranges purge their entries in the
//! damaged one.

use super::Wal;
use super::format::{PAGE, RECORD_HEADER_LEN, SegmentHeader};
use super::recover::next_record;
use super::segment::{Segments, WalSegment};
use std::collections::BTreeSet;
use std::io;
use tokio::sync::watch;

/// How many bytes of a write-ahead log segment are read at once to verify it. Allocating a buffer for a whole segment
/// would take longer than computing its checksums.
const READ_BYTES: usize = 256 << 10;

impl Wal {
    /// The sequence numbers of the segments that a restart would need, oldest first.
    pub fn segments(&self) -> Vec<u64> {
        self.shared.segments.live_seqs()
    }

    /// Verifies the durable records of a segment, if it is still in use. Returns the bytes read. Blocks.
    ///
    /// # Errors
    /// The file is damaged, missing or unreadable. The segment is then among [`Self::damaged_segments`], unless the
    /// error is a [shortage](crate::fs::is_shortage).
    pub fn verify_segment(&self, seq: u64) -> io::Result<usize> {
        let segments = &self.shared.segments;
        let Ok(segment) = segments.get(seq) else { return Ok(0) };
        match verify(segments, seq, &segment) {
            // Ignore the error if the segment was released meanwhile, because its file may have been moved or deleted.
            Err(_) if segments.get(seq).is_err() => Ok(0),
            Err(error) if crate::fs::is_shortage(&error) => Err(error),
            Err(error) => {
                let path = segments.dir.join(&segment.name);
                let error = io::Error::new(error.kind(), format!("{}: {error}", path.display()));
                segments.note_damage(seq, &error);
                Err(error)
            }
            verified => verified,
        }
    }

    /// Verifies the extent list of each write-ahead log segment in use. If a list is damaged, marks its segment as
    /// damaged. The segment is then taken out of use, so that the list can be rebuilt. Blocks on file I/O.
    pub fn verify_extent_lists(&self) {
        let segments = &self.shared.segments;
        for (seq, error) in segments.extents.verify_open_lists() {
            segments.note_damage(seq, &error);
        }
    }

    /// Watches the write-ahead log segments that are in use and known to be damaged. A segment stays in the set until
    /// no Raft group has entries in it or in an earlier segment.
    pub fn damaged_segments(&self) -> watch::Receiver<BTreeSet<u64>> {
        self.shared.segments.damaged.subscribe()
    }

    /// A number that grows with each durable write. If it is lower after a restart, the files were replaced by an older
    /// copy.
    pub fn durable_end(&self) -> u64 {
        self.shared.segments.durable_end()
    }

    /// Rewrites the anchor, the file that records how far the log was written, if it is damaged, missing or outdated.
    /// Does nothing while the writer thread is writing. Blocks.
    pub fn restore_anchor(&self) -> io::Result<()> {
        let segments = &self.shared.segments;
        match self.shared.writer.try_lock().as_deref_mut() {
            Some(Some(writer)) => writer.anchor.restore(&*segments.files, &segments.dir),
            _ => Ok(()),
        }
    }
}

fn verify(segments: &Segments, seq: u64, segment: &WalSegment) -> io::Result<usize> {
    let (durable, last_checksum) = segment.durable();
    if durable == 0 {
        return Ok(0);
    }
    // The file is opened by its name, as a restart would do. The file behind the open handle may have been removed or
    // replaced.
    let file = segments.files.open(&segments.dir.join(&segment.name))?;
    let durable = durable as usize;
    let mut bytes = vec![0; durable.min(READ_BYTES)];
    file.read_exact_at(&mut bytes, 0)?;
    let damaged = |at: usize| io::Error::new(io::ErrorKind::InvalidData, format!("a bad record at {at}"));
    let header = bytes
        .first_chunk::<{ PAGE as usize }>()
        .and_then(|page| SegmentHeader::decode(page));
    let mut header = header.filter(|header| header.seq == seq).ok_or_else(|| damaged(0))?;
    // `bytes` is a sliding buffer over the file. `start` is the file position of its first byte, always at a page
    // boundary. `end` is the index in `bytes` up to which records are verified.
    let mut start = 0;
    let mut end = PAGE as usize;
    loop {
        while let Some((at, record, _)) = next_record(&bytes, end, header) {
            header.chain = record.crc;
            end = at + RECORD_HEADER_LEN + record.len as usize;
        }
        let read = start + bytes.len();
        if read == durable {
            break;
        }
        let verified = end - end % PAGE as usize;
        bytes.drain(..verified);
        start += verified;
        end -= verified;
        let kept = bytes.len();
        bytes.resize(kept + (durable - read).min(READ_BYTES.max(kept)), 0);
        file.read_exact_at(&mut bytes[kept..], read as u64)?;
    }
    if (start + end, header.chain) != (durable, last_checksum) {
        return Err(damaged(start + end));
    }
    Ok(durable)
}
