//! Which dead letters of one partition of the dead-letter topic are finished.
//!
//! The committed offset is the first dead letter that is left. The commit's metadata lists the finished offsets beyond
//! it: `r1:` and an [`OffsetSet`] in base64url. A tessaridb store never expires offsets with that prefix.

use crate::ledger::{MAX_METADATA_BYTES, OffsetSet};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use std::ops::Range;

pub(super) const PREFIX: &str = "r1:";
const MAX_SET_BYTES: usize = (MAX_METADATA_BYTES - PREFIX.len()) / 4 * 3;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Progress {
    finished: OffsetSet,
    /// The partition's end offset when the redrive began.
    pub end: i64,
}

impl Progress {
    /// Restores the progress in a partition that has the offsets `log`. Metadata of another form is ignored.
    pub fn restore(log: Range<i64>, committed: i64, metadata: &str) -> Self {
        let listed = || OffsetSet::decode(committed, &URL_SAFE_NO_PAD.decode(metadata.strip_prefix(PREFIX)?).ok()?);
        let mut finished = listed().unwrap_or_default();
        finished.insert(0..committed.max(log.start));
        Self { finished, end: log.end }
    }

    /// The offset of the first dead letter that is left.
    pub fn frontier(&self) -> i64 {
        self.finished.next_missing(0)
    }

    pub fn is_finished(&self, offset: i64) -> bool {
        self.finished.contains(offset)
    }

    pub fn finish(&mut self, offsets: Range<i64>) {
        self.finished.insert(offsets);
    }

    /// How many more ranges the metadata can list, wherever they are.
    pub fn capacity(&self) -> usize {
        let frontier = self.frontier();
        let used = self.finished.encode(frontier, MAX_SET_BYTES).0.len();
        (MAX_SET_BYTES - used) * 8 / (2 * OffsetSet::bits(self.end.abs_diff(frontier) + 1)) as usize
    }

    /// Whether the metadata can list `offsets` too.
    pub fn has_capacity_for(&self, offsets: Range<i64>) -> bool {
        let mut finished = self.finished.clone();
        finished.insert(offsets);
        finished.encode(finished.next_missing(0), MAX_SET_BYTES).1.is_none()
    }

    /// The metadata to commit with [`Progress::frontier`].
    pub fn metadata(&self) -> String {
        let (bytes, _) = self.finished.encode(self.frontier(), MAX_SET_BYTES);
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restored(progress: &Progress) -> Progress {
        assert!(progress.metadata().len() <= MAX_METADATA_BYTES);
        Progress::restore(0..progress.end, progress.frontier(), &progress.metadata())
    }

    #[test]
    fn the_progress_of_a_redrive_has_its_released_form() {
        let mut progress = Progress::restore(2..20, 0, "");
        progress.finish(3..5);
        progress.finish(9..10);
        assert_eq!((progress.frontier(), progress.metadata().as_str()), (2, "r1:SJA"));
        assert_eq!(restored(&progress), progress);
    }

    #[test]
    fn nothing_is_finished_that_a_commit_cannot_list() {
        let mut progress = Progress::restore(0..1_000_000, 0, "");
        let mut every_other = (1..).step_by(2).map(|offset| offset..offset + 1);
        while let capacity @ 1.. = progress.capacity() {
            (every_other.by_ref().take(capacity)).for_each(|offsets| progress.finish(offsets));
        }
        while let Some(offsets) = every_other
            .next()
            .filter(|next| progress.has_capacity_for(next.clone()))
        {
            progress.finish(offsets);
        }
        assert!(progress.is_finished(24_001));
        assert_eq!(restored(&progress), progress);
        assert!(progress.has_capacity_for(0..1), "the oldest dead letter frees space");
    }
}
