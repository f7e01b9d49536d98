//! Maintenance of the write-ahead log's extent files. It is in this crate because it needs the partitions' segments.
//!
//! * Relocation copies extents into segments, so that a few old batches don't keep many large files alive.
//! * Each extent file has a list of the extents in it that partitions use. A damaged list is rebuilt from the extent
//!   locations that the segments store.

use super::format::{CompactionMarks, FILE_HEADER};
use super::logs::{Logs, first_needed_extent, sync_extents};
use super::partition::PartitionLog;
use super::scan::BatchScanner;
use super::{Compaction, Offset, OnRead, RewriteResult};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use storage::wal::Claim;

/// Extents are copied into segments (relocated) only if that frees at least this many bytes of extent files for each
/// byte copied.
const MIN_GAIN_RATIO: u64 = 4;

/// A relocation (the copying of extents into a new segment) also merges the preceding segment into the new one, if that
/// segment has fewer bytes than this. Repeated relocations would otherwise leave many small segments.
const SMALL_SEGMENT: u64 = 4 << 20;

impl Logs {
    /// Returns, for each partition, the offsets whose extents are worth copying into segment files now. Closes the
    /// segments that contain these offsets. May block on the disk.
    pub fn plan_relocations(&self) -> Vec<(Arc<PartitionLog>, Range<Offset>)> {
        let Some(extents) = &self.shared.config.extents else {
            return Vec::new();
        };
        let pinned = extents
            .pinned(&|id| first_needed_extent(&self.partitions, id).0)
            .into_iter();
        let plan = pinned.filter_map(|(id, pinned)| {
            let log = self.get(id)?;
            let offsets = log.plan_relocation(Offset(pinned.last_offset), pinned.bytes / MIN_GAIN_RATIO)?;
            Some((log, offsets))
        });
        plan.collect()
    }

    /// Rebuilds the damaged extent lists, and returns their number. An extent list says which extents of one extent
    /// file are in use by partitions. The lists are rebuilt from the batch headers of all segments. Blocks.
    ///
    /// # Errors
    /// Fails if it can't read a segment, or an extent that belongs in a damaged list. The new lists would be
    /// incomplete, so no list is changed.
    pub fn rebuild_extent_lists(&self) -> RewriteResult<usize> {
        let Some(extents) = &self.shared.config.extents else {
            return Ok(0);
        };
        let mut lists: BTreeMap<u64, Vec<Claim>> = extents
            .lists_to_rebuild()
            .into_iter()
            .map(|seq| (seq, Vec::new()))
            .collect();
        let count = lists.len();
        if count == 0 {
            return Ok(0);
        }
        for log in self.all() {
            log.collect_claims(&mut lists)?;
        }
        self.shared.while_open(|| {
            let syncing = self.shared.syncing.lock();
            lists
                .into_iter()
                .for_each(|(seq, claims)| extents.rebuild_list(seq, claims));
            drop(syncing);
            sync_extents(&self.shared, extents).map(|()| count)
        })
    }

    /// Closes the extent files that no reader is using. The scrubber then has to open them by name, and so notices a
    /// file that was deleted or replaced.
    pub fn close_extent_files(&self) {
        if let Some(extents) = &self.shared.config.extents {
            extents.close_files();
        }
    }
}

impl PartitionLog {
    /// Selects the segments that must be rewritten to free all extents up to the offset `last`. Closes them for
    /// appends, and returns the offsets that they cover. `None` if they have more than `max_bytes` in total, or if one
    /// of them is compacted.
    fn plan_relocation(&self, last: Offset, max_bytes: u64) -> Option<Range<Offset>> {
        let needed = self.first_needed_extent();
        let state = &mut *self.state.lock();
        let mut first = state.segment_of(needed)?;
        let last = state.segment_of(last)?;
        if first > last || needed >= state.log_end {
            return None;
        }
        let before = first.checked_sub(1).map(|before| &state.segments[before]);
        if before.is_some_and(|before| before.data_len() < SMALL_SEGMENT && before.marks == CompactionMarks::default())
        {
            first -= 1;
        }
        let segments = state.segments.range(first..=last);
        let has_marks = segments
            .clone()
            .any(|segment| segment.marks != CompactionMarks::default());
        if has_marks || segments.map(|segment| segment.data_len()).sum::<u64>() > max_bytes {
            return None;
        }
        let end = state.segment_end(last);
        state.segments[last].close(end);
        Some(state.segments[first].base..end)
    }

    /// Rewrites the segments that hold `offsets`, copying the records from their extents into the segment files. Only
    /// segments that a checkpoint covers are rewritten. Of `rules`, only the settings for merging segments apply.
    /// Blocks, and must not overlap with a compaction or a repair.
    ///
    /// # Errors
    /// As for [`Self::compact`].
    pub fn relocate(
        self: &Arc<Self>,
        offsets: Range<Offset>,
        rules: Compaction,
        throttle: OnRead<'_>,
    ) -> RewriteResult<()> {
        let rules = Compaction {
            up_to: offsets.end,
            ..rules
        };
        self.copy_segments(offsets.start, &rules, throttle)
    }

    /// Finds the extents that this partition's segments refer to, and adds each to the list of its write-ahead log
    /// file. The keys of `lists` are file numbers. Extents in files without a list are ignored.
    fn collect_claims(&self, lists: &mut BTreeMap<u64, Vec<Claim>>) -> RewriteResult<()> {
        let mut at = self.first_needed_extent();
        loop {
            let view = {
                let state = self.state.lock();
                // Stop at the first batch that is not yet in a segment file. Such batches are newer than the
                // write-ahead log files in `lists`, and so have no extents there.
                if at >= state.tail.first().unwrap_or(state.log_end) {
                    return Ok(());
                }
                state.view(at).ok_or_else(|| io::Error::other(self.missing(at)))?
            };
            if view.id.rewrite.is_none() {
                let file = self
                    .shared
                    .while_open(|| self.open_segment(view.id).map_err(io::Error::other))?;
                let mut scanner = BatchScanner::new(&*file, (FILE_HEADER, view.id.base), view.end);
                while let Some(batch) = scanner
                    .next()
                    .map_err(|damage| io::Error::other(self.damaged(view.id, damage)))?
                {
                    let Some(extent) = batch.reference.map(|reference| reference.extent) else {
                        continue;
                    };
                    // The partition's segment stores where the extent is, but no checksum protects that location. Only
                    // a successful read of the batch proves that the location is correct.
                    if lists.contains_key(&extent.segment) && !self.is_readable(batch.last) {
                        let why = format!("offset {} of partition {} must be repaired first", batch.base, self.id);
                        return Err(io::Error::other(why).into());
                    }
                    lists.entry(extent.segment).and_modify(|claims| {
                        claims.push(Claim {
                            partition: self.id,
                            last_offset: batch.last.0,
                            position: extent.position,
                            len: extent.len,
                        })
                    });
                }
            } else if view.id.rewrite.is_some_and(|rewrite| rewrite.end < view.end.1) {
                return Err(io::Error::other(self.missing(at)).into());
            }
            at = view.end.1;
        }
    }
}
