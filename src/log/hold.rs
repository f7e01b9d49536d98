//! Keeps trimmed records on the disk while the backup reads them.
//!
//! ```text
//!   stored start <= log start <= log end
//! ```
//!
//! A trim raises the log start at once, so clients do not notice a hold. Only the deletion of the files waits. Holds
//! are not stored in checkpoints, and end with the process.

use super::Offset;
use super::partition::{PartitionLog, PartitionLogState};
use bytes::Bytes;
use std::io;
use std::sync::Arc;

/// Keeps the records of a log readable until the hold is dropped, even if they are trimmed meanwhile.
///
/// Trimmed records are deleted despite a hold if the disk is full, the partition is dropped, or their segment is
/// rewritten.
pub struct LogHold {
    log: Arc<PartitionLog>,
    start: Offset,
}

impl PartitionLogState {
    /// The first offset that is still readable on disk. It is below the log start while a hold keeps deleted records.
    pub fn stored_start(&self) -> Offset {
        self.held_start.unwrap_or(self.log_start)
    }

    /// The first offset that a reader may get. `hold` is the start of the reader's hold, if it has one.
    pub fn start_for(&self, hold: Option<Offset>) -> Offset {
        hold.map_or(self.log_start, |start| start.max(self.stored_start()))
    }

    /// The number of segments that lie entirely below the log start, and remain on disk only because of a hold.
    pub fn held_segments(&self) -> usize {
        (0..self.segments.len())
            .take_while(|at| self.segment_end(*at) <= self.log_start)
            .count()
    }
}

impl PartitionLog {
    /// Takes a hold: the records from the current log start on stay readable through it, even if they are deleted
    /// meanwhile.
    pub fn hold(self: &Arc<Self>) -> LogHold {
        let mut state = self.state.lock();
        let start = state.log_start;
        state.holds.push(start);
        LogHold {
            log: self.clone(),
            start,
        }
    }

    /// Deletes the records below the log start now, even though holds still claim them.
    pub fn delete_held(self: &Arc<Self>) {
        let state = self.state.lock();
        if state.held_start.is_some() {
            self.remove_below(state.log_start, state);
        }
    }
}

impl LogHold {
    /// The log start when the hold was taken.
    pub fn start(&self) -> Offset {
        self.start
    }

    /// Like [`PartitionLog::read_chunk`], but the read may begin at the first offset that is still held, below the log
    /// start.
    ///
    /// # Errors
    /// The same errors as [`PartitionLog::read_chunk`].
    pub fn read_chunk(&self, from: Offset, to: Offset, max_bytes: usize) -> io::Result<Bytes> {
        self.log.read_chunk_for(Some(self.start), from, to, max_bytes)
    }
}

impl Drop for LogHold {
    fn drop(&mut self) {
        let mut state = self.log.state.lock();
        if let Some(at) = state.holds.iter().position(|start| *start == self.start) {
            state.holds.remove(at);
        }
        if state.held_start.is_some() {
            self.log
                .remove_below(state.start_for(state.holds.first().copied()), state);
        }
    }
}
