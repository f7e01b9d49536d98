//! Transfer of batches to another member of the range, whose log is the same up to some offset.
//!
//! The format is in `proto/tessaridb/log/v1/transfer.proto`. The receiver verifies the checksum of each batch.

use super::epochs::Epochs;
use super::partition::PartitionLog;
use super::scan::check_crc;
use super::times::AppendTimes;
use super::{DiskAccess, Offset, ReadError, ReadLimit, Slice, StampedBatch};
use bytes::Bytes;
use prost::Message;
use proto::log::{Chunk, ChunkBatch};
use record::{BatchHeader, split_batches};
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// How far a log was compacted when the transfer of its batches to another member began.
#[derive(Clone, Copy, Debug)]
pub struct TransferMark {
    rewrites: u32,
    compacted_end: Offset,
}

impl PartitionLog {
    /// Returns a mark that says how far the log is compacted now. Take the mark before a transfer to another member
    /// reads any records, and later pass it to `has_overtaken`.
    pub fn transfer_mark(&self) -> TransferMark {
        let state = self.state.lock();
        TransferMark {
            rewrites: state.rewrites,
            compacted_end: state.compacted_end(),
        }
    }

    /// Whether a transfer of this log to another member may have sent a record, but missed the tombstone that deletes
    /// it. `mark` was taken when the transfer began. Returns true if compaction has since removed tombstones from the
    /// part of the log that was still uncompacted at `mark`.
    pub fn has_overtaken(&self, mark: TransferMark) -> bool {
        let state = self.state.lock();
        state.rewrites != mark.rewrites && state.purged_end > mark.compacted_end
    }

    /// The offset below which compaction may have removed expired tombstones. From this offset on, the log still has
    /// every tombstone that is the newest record of its key.
    pub fn purged_end(&self) -> Offset {
        let state = self.state.lock();
        state.purged_end.max(state.inherited_end)
    }

    /// Records that compaction or a repair is about to remove tombstones below the offset `end`.
    pub(super) fn note_purge(&self, end: Offset) {
        let mut state = self.state.lock();
        state.purged_end = state.purged_end.max(end);
    }

    /// Encodes the batches from `from` up to `to` as a chunk, which another member passes to [`Self::append_chunk`].
    /// The chunk has about `max_bytes`, but at least one batch. Both offsets must be batch boundaries. If the log start
    /// is after `from`, the chunk begins at the log start.
    ///
    /// # Errors
    ///
    /// `NotFound` if the log does not reach `to` yet; otherwise I/O errors.
    pub fn read_chunk(&self, from: Offset, to: Offset, max_bytes: usize) -> io::Result<Bytes> {
        self.read_chunk_for(None, from, to, max_bytes)
    }

    /// Like [`Self::read_chunk`], but can also read deleted records that a [hold](super::LogHold) keeps readable.
    /// `hold` is the first offset that the caller's hold keeps, and may be below the log start.
    pub(super) fn read_chunk_for(
        &self,
        hold: Option<Offset>,
        from: Offset,
        to: Offset,
        max_bytes: usize,
    ) -> io::Result<Bytes> {
        let mut log_start = self.state.lock().start_for(hold);
        let log_end = self.log_end();
        let limit = ReadLimit::at_least_one(max_bytes);
        if log_end < to {
            let why = format!(
                "partition {} ends at offset {log_end}, before the requested end {to}",
                self.id
            );
            return Err(io::Error::new(io::ErrorKind::NotFound, why));
        }
        let slice = loop {
            if from.max(log_start) >= to {
                break Slice::default();
            }
            match self.read_for(hold, from.max(log_start), limit, DiskAccess::Wait) {
                // The first batches were deleted meanwhile, so retry from the new log start.
                Err(ReadError::OutOfRange { log_start: now, .. }) => log_start = now,
                read => break read.map_err(io::Error::other)?.unwrap_or_default(),
            }
        };
        let mut batches = Vec::new();
        let mut times = AppendTimes::new(self);
        let mut at = from.max(log_start);
        for batch in split_batches(slice.load()?) {
            let (header, batch) = batch.map_err(malformed)?;
            // Do not send stored fillers, because their boundaries may not match any batch boundary of the receiver.
            // New fillers are created for the gaps instead.
            if header.base_offset < to && header.record_count > 0 {
                let append_ms = times.at(header.base_offset)?;
                batches.extend(fillers(at..header.base_offset, append_ms));
                batches.push(ChunkBatch { append_ms, batch });
                at = header.base_offset + header.offset_count();
            }
        }
        batches.extend(fillers(at..slice.next.min(to), times.at(at)?));
        Ok(encode(log_start, batches))
    }

    /// Builds the response to a member that requests the batches up to `to` of a topic that this member has dropped.
    /// The response has no batches, and says that the log starts at `to`.
    pub fn empty_chunk(to: Offset) -> Bytes {
        encode(to, Vec::new())
    }

    /// Appends the batches in `chunk`, which another member has read with [`Self::read_chunk`]. If the sender's log
    /// starts after this log's end, clears this log first. Returns the new log end, which is at most `to`. Use this
    /// only to install a snapshot.
    ///
    /// # Errors
    ///
    /// `InvalidData` if the chunk does not continue the log. Valid batches before the damage are appended.
    pub fn append_chunk(self: &Arc<Self>, chunk: Bytes, to: Offset) -> io::Result<Offset> {
        let (log_start, batches) = decode_chunk(chunk)?;
        {
            let mut state = self.state.lock();
            state.inherited_end = state.inherited_end.max(to);
        }
        let mut batches = batches.peekable();
        let first = match batches.peek() {
            Some(Ok(batch)) => batch.base_offset,
            Some(Err(_)) => self.log_end(),
            None => log_start.min(to),
        };
        if log_start > self.log_end() {
            self.skip_to(first);
        }
        for batch in batches {
            let batch = batch?;
            let log_end = self.log_end();
            let base = batch.base_offset;
            let next = batch.last_offset + 1;
            if base != log_end || next > to {
                return Err(malformed(format!(
                    "offsets {base}..{next}, expected {log_end} to {to} at most"
                )));
            }
            self.append(batch);
        }
        Ok(self.log_end())
    }

    /// Records the leader epoch of the batch at `offset`, which was already copied from another member. If compaction
    /// had removed the batch there, it has arrived as a filler without an epoch.
    pub fn note_epoch(&self, epoch: i32, offset: Offset) {
        let state = &mut *self.state.lock();
        state.epochs.insert(epoch, offset.max(state.log_start));
        state.epochs.trim(state.log_start);
    }

    /// Completes the copying of batches for a snapshot: sets the log start and the leader epochs to the snapshot's
    /// values.
    pub fn finish_transfer(self: &Arc<Self>, log_start: Offset, epochs: Vec<(i32, Offset)>) {
        self.trim(log_start);
        let state = &mut *self.state.lock();
        state.epochs = Epochs { list: epochs };
        state.epochs.trim(state.log_start);
    }
}

/// Decodes a chunk, which is a piece of a partition's log that another replica has sent. Returns the sender's log start
/// and the batches. Each batch is verified, and has at least one offset.
///
/// The concatenation of consecutive chunks decodes as one chunk.
///
/// # Errors
/// `InvalidData` if the chunk or a batch is damaged.
pub fn decode_chunk(chunk: Bytes) -> io::Result<(Offset, impl Iterator<Item = io::Result<StampedBatch>>)> {
    let Chunk { log_start, batches } = Chunk::decode(chunk)?;
    let batches = batches.into_iter().map(|ChunkBatch { append_ms, batch }| {
        let header = BatchHeader::parse(&batch).map_err(malformed)?;
        let base = header.base_offset;
        let has_offsets = base.checked_add(header.offset_count()).is_some_and(|next| next > base);
        if !has_offsets || header.batch_len() != batch.len() as i64 {
            return Err(malformed(format!("the batch at offset {base} has an invalid header")));
        }
        check_crc(&batch).map_err(|why| malformed(format!("the batch at offset {base} has {why}")))?;
        Ok(StampedBatch::stored(&header, &batch, append_ms))
    });
    Ok((Offset(log_start), batches))
}

/// Whether `chunk` has batches whose append times the sending member has lost. Another replica may still have those
/// times.
pub fn has_lost_times(chunk: &Bytes) -> bool {
    let is_lost = |sent: &ChunkBatch| sent.append_ms == super::UNKNOWN_TIME && sent.batch.len() > record::HEADER_LEN;
    Chunk::decode(chunk.clone()).is_ok_and(|chunk| chunk.batches.iter().any(is_lost))
}

fn encode(log_start: Offset, batches: Vec<ChunkBatch>) -> Bytes {
    Chunk {
        log_start: log_start.0,
        batches,
    }
    .encode_to_vec()
    .into()
}

fn fillers(gap: Range<Offset>, append_ms: i64) -> impl Iterator<Item = ChunkBatch> {
    let batches = StampedBatch::fillers(gap, append_ms).map(|filler| filler.head);
    batches.map(move |batch| ChunkBatch { append_ms, batch })
}

pub(super) fn malformed(why: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}
