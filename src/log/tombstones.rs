//! Finds the offset up to which the tombstones of a replica have expired.
//!
//! A consumer may read a value from one replica just before compaction removes the value, and then continue on another
//! replica. The consumer must still find the tombstone there. So no replica removes a tombstone before its expiry time
//! (Kafka's delete horizon) has passed on all replicas.

use super::Offset;
use super::partition::{PartitionLog, PartitionLogState};
use super::rewrite::{OnRead, RewriteError, RewriteResult};
use record::split_batches;
use std::io;

/// How many bytes the search for expired tombstones reads at a time.
const READ_BYTES: usize = 256 << 10;

/// The progress of the search for expired tombstones. It is not stored: after a restart, the search reads the delete
/// horizons from the batches again.
#[derive(Clone, Copy, Default)]
pub(super) struct TombstoneExpiry {
    /// All tombstones below this offset have expired.
    end: Offset,
    /// The time, in milliseconds since the epoch, at which the next tombstone expires (its delete horizon). The search
    /// for expired tombstones pauses until then.
    due_ms: i64,
}

impl PartitionLogState {
    /// The offset below which the log is compacted and all tombstones are known to have expired.
    fn expired_end(&self) -> Offset {
        let from = self.expiry.end.max(self.log_start);
        let compacted_end = self.compacted_end();
        let mut later = self.segments.iter().skip(self.segment_of(from).unwrap_or(0));
        let marked = later.find(|segment| segment.marks.tombstone.is_some());
        marked.map_or(compacted_end, |segment| segment.base.max(from).min(compacted_end))
    }
}

impl PartitionLog {
    /// The offset below which the log is compacted and all tombstones have expired, as far as [`Self::find_expired`]
    /// has checked.
    pub fn expired_end(&self) -> Offset {
        self.state.lock().expired_end()
    }

    /// Whether more tombstones may have expired by `now_ms`, so that [`Self::find_expired`] needs to search. Reads no
    /// file.
    pub fn may_have_expired(&self, now_ms: i64) -> bool {
        let state = &mut *self.state.lock();
        let compacted_end = state.compacted_end();
        // The search for expired tombstones must not continue beyond the compacted part of the log. That part shrinks
        // when a repair brings back records that compaction had removed.
        state.expiry.end = state.expiry.end.min(compacted_end);
        state.expiry.due_ms <= now_ms && state.expired_end() < compacted_end
    }

    /// Searches for expired tombstones, and raises [`Self::expired_end`] to the first batch whose delete horizon is
    /// after `now_ms`. Reads only segments with tombstones, and continues where the last call ended. Blocks, and must
    /// not overlap with a compaction.
    ///
    /// # Errors
    /// `throttle` returned an error, or the log can't be read.
    pub fn find_expired(&self, now_ms: i64, throttle: OnRead<'_>) -> RewriteResult<()> {
        while self.may_have_expired(now_ms) {
            let from = self.expired_end();
            let slice = self.read(from, READ_BYTES).map_err(io::Error::other)?;
            if slice.next <= from {
                return Err(RewriteError::Interrupted);
            }
            throttle(slice.bytes)?;
            let mut end = slice.next;
            let mut due_ms = 0;
            for batch in split_batches(slice.load()?) {
                let (header, _) = batch.map_err(io::Error::other)?;
                if let Some(horizon_ms) = header.delete_horizon().filter(|horizon_ms| *horizon_ms > now_ms) {
                    end = header.base_offset;
                    due_ms = horizon_ms;
                    break;
                }
            }
            self.state.lock().expiry = TombstoneExpiry { end, due_ms };
        }
        Ok(())
    }
}
