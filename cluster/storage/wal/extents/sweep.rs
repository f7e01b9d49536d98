//! The sweeper frees unneeded space in the WAL segments that Raft has released. Two kinds of bytes are unneeded: small
//! batches, which have been copied to the partitions' own files, and extents that were deleted or compacted. The
//! sweeper copies nothing, so it works on a full disk.
//!
//! A sweep of a segment depends only on the segment's list of extents, and on the first offset that each partition
//! still needs. It can be repeated at any time. After the node starts, every file is swept once in the background.

use super::list::Claim;
use super::{ExtentError, ExtentState, Extents};
use crate::fs;
use crate::ids::PartitionId;
use crate::planted::{self, Bug};
use crate::wal::format::PAGE;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::ops::{Range, RangeInclusive};
use std::path::Path;
use std::time::{Duration, Instant};

/// The minimum pause between two rounds of freeing unneeded extents.
const INTERVAL: Duration = Duration::from_secs(1);

/// Holes are punched into a WAL file once its wasted disk space exceeds its needed bytes divided by this number.
const WASTE_DIVISOR: u64 = 16;

/// A WAL file counts as sparse if its length is more than this many times the size of its pages that are still needed.
/// The extents of sparse files should be copied out, so that the files can be deleted.
const SPARSE_RATIO: u64 = 4;

struct Sweeper<'a> {
    extents: &'a Extents,
    first_needed: &'a dyn Fn(PartitionId) -> i64,
    /// For each partition, the sequence numbers of the first and the last write-ahead log segment with extents that the
    /// partition still needs.
    spans: BTreeMap<PartitionId, RangeInclusive<u64>>,
    /// The sequence numbers of the WAL files that wait to be checked for space to free. The next round checks them even
    /// if no partition has deleted records in them.
    unswept: BTreeSet<u64>,
    can_punch: bool,
}

impl Extents {
    /// Runs the sweeper, which frees the disk space of unneeded extents. Blocks until [`Self::stop_sweeper`] is called.
    ///
    /// `first_needed` must return the lowest offset for which a partition still needs its extents. Call
    /// [`Self::trimmed`] whenever that offset changes.
    ///
    /// # Errors
    /// Fatal: a file could not be moved durably.
    pub fn run_sweeper(&self, first_needed: &dyn Fn(PartitionId) -> i64) -> io::Result<()> {
        let mut sweeper = Sweeper {
            extents: self,
            first_needed,
            spans: BTreeMap::new(),
            unswept: self.state.lock().moved(0).collect(),
            can_punch: true,
        };
        while let Some(trimmed) = sweeper.wait() {
            sweeper.round(trimmed)?;
        }
        Ok(())
    }

    /// Ends [`Self::run_sweeper`].
    pub fn stop_sweeper(&self) {
        self.state.lock().stopped = true;
        self.changed.notify_all();
    }
}

impl ExtentState {
    /// The sequence numbers, starting at `from`, of the segments that have moved from the WAL directory to the extents
    /// directory.
    pub(super) fn moved(&self, from: u64) -> impl Iterator<Item = u64> {
        let files = self.files.range(from..);
        files.map(|(seq, _)| *seq).filter(|seq| !self.is_in_wal_dir(*seq))
    }

    /// The WAL segments that can be moved to the extents directory, with their file names. A segment can be moved once
    /// Raft no longer needs it, and its list of extents is complete and durable.
    fn movable(&self) -> Vec<(u64, String)> {
        let listed = self.released.iter().filter(|(seq, _)| !self.unlisted.contains_key(seq));
        listed.map(|(seq, name)| (*seq, name.clone())).collect()
    }
}

impl Sweeper<'_> {
    /// Waits until there is work. Returns the partitions that have given up extents since the last call, or `None` once
    /// the sweeper is stopped.
    fn wait(&self) -> Option<BTreeSet<PartitionId>> {
        let Extents { state, changed, .. } = self.extents;
        let mut state = state.lock();
        let earliest = Instant::now() + INTERVAL;
        while !state.stopped && !changed.wait_until(&mut state, earliest) {}
        let has_work =
            |state: &ExtentState| !(state.trimmed.is_empty() && state.rebuilt.is_empty() && state.movable().is_empty());
        while !state.stopped && self.unswept.is_empty() && !has_work(&state) {
            changed.wait(&mut state);
        }
        (!state.stopped).then(|| std::mem::take(&mut state.trimmed))
    }

    /// Runs one round of freeing unneeded space in WAL files. `trimmed` are the partitions that no longer need some of
    /// their extents. The round visits each such partition's files, oldest first, up to the first file that the
    /// partition still needs. It also visits the files that already wait for a sweep.
    fn round(&mut self, trimmed: BTreeSet<PartitionId>) -> io::Result<()> {
        let mut due: BTreeMap<_, _> = trimmed.iter().filter_map(|id| self.spans.remove_entry(id)).collect();
        self.move_released()?;
        self.write_rebuilt_lists();
        let mut from = 0;
        loop {
            // Keep moving the segments that Raft has released out of the WAL directory, even in the middle of a long
            // round. A restart must read every segment in that directory, so a backlog would slow it down.
            self.move_released()?;
            let starts = due.values().filter(|span| *span.end() >= from).map(|span| span.start());
            let wanted = starts.chain(self.unswept.range(from..).next()).min();
            let next = wanted.and_then(|wanted| {
                let state = self.extents.state.lock();
                state.moved(from.max(*wanted)).next().filter(|_| !state.stopped)
            });
            let Some(seq) = next else { return Ok(()) };
            for Claim { partition, .. } in self.sweep(seq) {
                let last = due.remove(&partition).map_or(seq, |span| seq.max(*span.end()));
                let span = self.spans.entry(partition).or_insert(seq..=last);
                *span = seq.min(*span.start())..=last.max(*span.end());
            }
            from = seq + 1;
        }
    }

    /// Moves the segments that Raft has released from the WAL directory to the extents directory. The move must be
    /// durable before holes are punched. A hole may erase the segment's header, and recovery would treat such a file in
    /// the WAL directory as unused.
    fn move_released(&mut self) -> io::Result<()> {
        let extents = self.extents;
        let movable = extents.state.lock().movable();
        let is_stopped = || extents.state.lock().stopped;
        let exists =
            |path: &Path| fs::wait_for_descriptor("the sweeper", is_stopped, || fs::exists(&*extents.fs, path));
        let mut moved = false;
        for (seq, name) in movable {
            let path = extents.wal_dir.join(name);
            match extents.fs.rename(&path, &extents.moved_path(seq)) {
                Err(error) if fs::is_full(&error) => break,
                // The segment's file is missing, so there is nothing to move. Reads will notice the loss, and the
                // segment's extents are then repaired like any damaged records.
                Err(error) if error.kind() == ErrorKind::NotFound && !exists(&path)? => {}
                renamed => renamed?,
            }
            let mut state = extents.state.lock();
            state.released.remove(&seq);
            state.wal_names.remove(&seq);
            self.unswept.insert(seq);
            moved = true;
        }
        if moved {
            for dir in [&extents.dir, &extents.wal_dir] {
                fs::wait_for_descriptor("the sweeper", is_stopped, || extents.fs.sync_dir(dir))?;
            }
        }
        Ok(())
    }

    /// Writes the rebuilt extent lists that replace the damaged lists of WAL segments that Raft no longer needs. If a
    /// write fails, that list stays damaged, and is rebuilt again later.
    fn write_rebuilt_lists(&mut self) {
        let extents = self.extents;
        let rebuilt = std::mem::take(&mut extents.state.lock().rebuilt);
        for (seq, claims) in rebuilt {
            if extents.state.lock().moved(seq).next() != Some(seq) {
                continue;
            }
            let written = if claims.is_empty() {
                self.delete(seq)
            } else {
                self.unswept.insert(seq);
                extents.write_rebuilt(seq, &claims)
            };
            if let Err(error) = written {
                tracing::warn!(segment = seq, %error, "can't write the rebuilt list of a log file");
            }
        }
    }

    /// Frees the parts of the write-ahead log file `seq` that no partition needs. Returns the file's extents that are
    /// still needed.
    fn sweep(&mut self, seq: u64) -> Vec<Claim> {
        let extents = self.extents;
        let mut needed = Vec::new();
        self.unswept.remove(&seq);
        let freed = extents.claims(seq).and_then(|claims| {
            let is_needed = |claim: &&Claim| claim.last_offset >= (self.first_needed)(claim.partition);
            needed.extend(claims.iter().filter(is_needed));
            if planted::has(Bug::SweptExtent) {
                needed.pop();
            }
            needed.sort_by_key(|claim: &Claim| claim.position);
            if needed.is_empty() {
                Ok(self.delete(seq)?)
            } else {
                self.punch(seq, &needed)
            }
        });
        let file = extents.moved_path(seq);
        match freed {
            Ok(()) => {}
            Err(error @ ExtentError::Damaged(_)) => {
                tracing::error!(file = %file.display(), %error, "can't free the space of a file");
            }
            Err(error) => {
                tracing::debug!(file = %file.display(), %error, "can't free the space of a file yet");
                self.unswept.insert(seq);
            }
        }
        needed
    }

    fn delete(&self, seq: u64) -> io::Result<()> {
        let extents = self.extents;
        fs::remove_if_exists(&*extents.fs, &extents.moved_path(seq))?;
        // Drop the file handle only after releasing the lock. Closing the last handle of a deleted file frees its
        // blocks, which can be slow.
        let _handle = {
            let mut state = extents.state.lock();
            let handle = state.files.remove(&seq).and_then(|file| file.handle());
            state.open.retain(|(open, _)| *open != seq);
            state.sparse.remove(&seq);
            handle
        };
        // If this removal fails, the leftover extent list is deleted when the node next starts.
        let _ = extents.fs.remove(&extents.list_path(seq));
        Ok(())
    }

    /// Punches holes in the WAL file with the sequence number `seq`, to free the pages between the `needed` extents.
    fn punch(&mut self, seq: u64, needed: &[Claim]) -> Result<(), ExtentError> {
        let path = self.extents.moved_path(seq);
        let file = self.extents.fs.open(&path).map_err(|e| ExtentError::of(&path, e))?;
        let len = file.len()?.next_multiple_of(PAGE);
        let holes = holes(needed, len);
        let kept = len - holes.iter().map(|hole| hole.end - hole.start).sum::<u64>();
        if kept * SPARSE_RATIO < len {
            self.extents.state.lock().sparse.insert(seq, len);
        }
        if !self.can_punch || file.allocated()? <= kept + kept / WASTE_DIVISOR {
            return Ok(());
        }
        let has_readers = {
            let mut state = self.extents.state.lock();
            state.open.retain(|(open, _)| *open != seq);
            state.files.get(&seq).is_some_and(|file| file.handle().is_some())
        };
        // Postpone the holes while the file is being read, or while a response may have to read it again.
        if has_readers {
            self.unswept.insert(seq);
            return Ok(());
        }
        let punch = |hole: Range<u64>| file.punch_hole(hole.start, hole.end - hole.start);
        match holes.into_iter().try_for_each(punch) {
            Err(error) if error.kind() == ErrorKind::Unsupported => {
                tracing::warn!("the file system can't punch holes: a log file is freed only with its last record");
                self.can_punch = false;
                Ok(())
            }
            punched => Ok(punched?),
        }
    }
}

/// The ranges of whole pages in a file that no extent touches. `extents` must be sorted by position.
fn holes(extents: &[Claim], file_len: u64) -> Vec<Range<u64>> {
    let mut holes = Vec::new();
    let mut from = 0;
    for extent in extents {
        let position = u64::from(extent.position);
        holes.push(from..file_len.min(position / PAGE * PAGE));
        from = from.max((position + u64::from(extent.len)).next_multiple_of(PAGE));
    }
    holes.push(from..file_len);
    holes.retain(|hole| !hole.is_empty());
    holes
}
