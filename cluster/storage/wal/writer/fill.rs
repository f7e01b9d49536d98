//! Fills the rest of the current segment with zeros, so that a sync needs no commit of the file system's journal.
//!
//! Usually another thread has done that in advance. The exceptions are the segment in which the log starts, and the one
//! in which bulk load ends.

use super::Writer;
use crate::fs::{self, Pages};
use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

/// If one write of zeros takes longer than this, the rest of the segment stays unfilled, because jobs would wait too.
const MAX_STEP_TIME: Duration = Duration::from_millis(250);

impl Writer {
    /// Writes zeros until the segment is filled, or a job arrives.
    pub(super) fn fill_while_idle(&self) -> io::Result<()> {
        let config = &self.shared.config;
        let segment = &self.tail.segment;
        if self.bulk.is_on() || config.spare_segments == 0 {
            return Ok(());
        }
        segment.note_filled(self.pages_at);
        while let Some(step) = segment.next_unfilled(config.segment_bytes)
            && self.shared.queue.lock().jobs.is_empty()
        {
            let begun = Instant::now();
            self.shared.timer.begin();
            let written = self.write_zeros(&step);
            self.shared.timer.cancel();
            match written {
                Ok(()) if begun.elapsed() < MAX_STEP_TIME => segment.note_filled(step.end),
                Err(error) if !fs::is_full(&error) && !fs::is_shortage(&error) => return Err(error),
                _ => segment.note_filled(config.segment_bytes),
            }
        }
        Ok(())
    }

    fn write_zeros(&self, bytes: &Range<u64>) -> io::Result<()> {
        let file = &self.tail.segment.file;
        let len = bytes.end - bytes.start;
        let zeros = Pages::zeros(len as usize)?;
        if !self.tail.segment.takes_extents() {
            return file.write_pages_at(&zeros, bytes.start);
        }
        file.write_all_at(&zeros, bytes.start)?;
        file.write_back(bytes.start, len);
        // All records are synced, so an error can concern only the zeros.
        file.wait_for_write_back(bytes.start, len)
    }
}
