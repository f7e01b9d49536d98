//! Recovery: truncates every log to its checkpoint. Costs one directory listing and a few system calls per partition.
//!
//! A trim (the deletion of a log's oldest records) or the installation of a snapshot deletes files without waiting for
//! the next checkpoint. After a crash, the checkpoint may therefore refer to segments that no longer exist: the first
//! segments of a log, or all of them. Reads of their records fail until the replay of the Raft log has repeated the
//! deletion. If the replay does not repeat it, the files were lost.
//!
//! Recovery does not repair damage: reads report it, and repairs fix it. If the active segment is damaged or missing,
//! appends go to a new segment.
//!
//! Compaction replaces only segments that a checkpoint covers. If a crash leaves both the old segments and their
//! replacement, recovery keeps the replacement.

use super::epochs::Epochs;
use super::files::FileCache;
use super::format::{CompactionMarks, ENTRY_LEN, FILE_HEADER, FileId, FileKind, IndexEntry, SegmentId};
use super::partition::PartitionLogState;
use super::scan::{BatchScanner, ScanError};
use super::segment::{Segment, SegmentTimes};
use super::transfer::malformed;
use super::{LogCheckpoint, Offset, index};
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use storage::ids::PartitionId;

/// The lengths in bytes of a segment file and of its index file. A length is `None` if that file is missing.
#[derive(Clone, Copy, Default)]
struct SegmentFiles {
    segment: Option<u64>,
    index: Option<u64>,
}

impl SegmentFiles {
    fn entries(self) -> u64 {
        self.index.unwrap_or(0).saturating_sub(FILE_HEADER) / ENTRY_LEN as u64
    }
}

/// The segment and index files that the log directory contains at startup, by partition.
pub(super) struct Listing {
    partitions: HashMap<PartitionId, BTreeMap<SegmentId, SegmentFiles>>,
}

impl Listing {
    /// Lists the log directory, and deletes the temporary segment files of compactions and repairs that did not finish.
    pub fn read(files: &FileCache) -> io::Result<Self> {
        let mut partitions: HashMap<PartitionId, BTreeMap<SegmentId, SegmentFiles>> = HashMap::new();
        for entry in files.list()? {
            let Some(id) = FileId::parse(&entry.name).filter(|_| !entry.is_dir) else {
                tracing::warn!(name = entry.name, "unknown file in the log directory, ignored");
                continue;
            };
            let found = partitions
                .entry(id.partition)
                .or_default()
                .entry(id.segment)
                .or_default();
            match id.kind {
                FileKind::Segment => found.segment = Some(entry.len),
                FileKind::Index => found.index = Some(entry.len),
                FileKind::Draft => files.remove(id)?,
            }
        }
        if partitions
            .values()
            .flat_map(BTreeMap::keys)
            .any(|id| id.rewrite.is_some())
        {
            // A killed compaction may have renamed a segment without syncing the directory. The rename must be durable
            // before the replaced segments are deleted.
            files.sync_dir()?;
        }
        Ok(Self { partitions })
    }

    /// Opens a partition's log: truncates its files to `checkpoint`, and returns the log's state.
    pub fn open(
        &mut self,
        files: &FileCache,
        partition: PartitionId,
        checkpoint: LogCheckpoint,
        index_interval: u32,
    ) -> io::Result<PartitionLogState> {
        let log_start = checkpoint.log_start;
        let log_end = checkpoint.log_end;
        if log_start > log_end || checkpoint.segment.is_some_and(|s| s >= log_end) {
            return Err(malformed(format!("invalid checkpoint of partition {partition}")));
        }
        let mut state = PartitionLogState {
            log_start,
            log_end,
            checkpoint_end: log_end,
            inherited_end: log_end,
            clock: checkpoint.clock,
            epochs: Epochs {
                list: checkpoint.epochs,
            },
            ..PartitionLogState::default()
        };
        let found = self.partitions.remove(&partition).unwrap_or_default();
        let extent_bytes: HashMap<Offset, u64> = checkpoint.extent_bytes.into_iter().collect();
        let mut found = remove_replaced(files, partition, found, log_end)?
            .into_iter()
            .peekable();
        while let Some((name, lens)) = found.next() {
            let SegmentId { base, rewrite } = name;
            let next = found.peek().map_or(Offset::MAX, |(next, _)| next.base);
            let is_active = rewrite.is_none() && Some(base) == checkpoint.segment;
            let is_needed = match rewrite {
                Some(rewrite) => rewrite.end > log_start,
                // The checkpoint names no active segment, yet this segment file exists. Perhaps the log's files were
                // missing at the checkpoint, and an operator has put them back since. So keep the segment if it has
                // offsets between the log start and the log end.
                None if checkpoint.segment.is_none() => log_start < log_end && base < log_end && next > log_start,
                None => is_active || Some(base) < checkpoint.segment && next > log_start,
            };
            if !is_needed {
                remove(files, partition, name, lens)?;
                continue;
            }
            // Keep an index file whose segment file is missing, because an operator may bring the segment back.
            let Some(len) = lens.segment else { continue };
            let id = name.file(partition, FileKind::Segment);
            let indexed = lens.entries();
            let mut segment = if is_active {
                if len > checkpoint.segment_len {
                    files.cut(id, checkpoint.segment_len)?;
                }
                let end = (checkpoint.segment_len, log_end);
                let opened = if len < checkpoint.segment_len {
                    let why = format!("{len} bytes, but its checkpoint has {}", checkpoint.segment_len);
                    Err(damaged(files, id, &why))
                } else {
                    open_active(files, id, end, checkpoint.last_append_ms, indexed, index_interval)
                };
                match opened {
                    Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                        tracing::error!(%partition, %error, "the newest segment is damaged: appends go to a new one");
                        Segment::found(base, checkpoint.segment_len, 0)
                    }
                    opened => opened?,
                }
            } else {
                // Count the segment as at least as long as a file header. If the file is really shorter, a later read
                // reports the damage.
                Segment::found(base, len.max(FILE_HEADER), indexed)
            };
            segment.rewrite = rewrite;
            match rewrite {
                // If the compaction state in the file header can't be read, the segment counts as not compacted, and is
                // compacted again.
                Some(_) => segment.marks = read_marks(files, id).unwrap_or_default(),
                None => segment.extent_bytes = extent_bytes.get(&base).copied().unwrap_or(0),
            }
            state.size += segment.data_len();
            state.segments.push_back(segment);
        }
        if let (Some(newest), Some(base)) = (state.segments.back(), checkpoint.segment)
            && newest
                .rewrite
                .map_or(newest.base != base, |rewrite| rewrite.end != log_end)
        {
            let file = SegmentId::appended(base).file(partition, FileKind::Segment);
            let error = damaged(files, file, "missing");
            tracing::error!(%partition, %error, "the newest segment is lost: appends go to a new one");
            // Find the base offset of the lost segment. If the newest surviving segment was written by compaction or a
            // repair, the lost segment begins where that one ends.
            let base = newest.rewrite.map_or(base, |rewrite| rewrite.end);
            let lost = Segment::found(base, checkpoint.segment_len.max(FILE_HEADER), 0);
            state.size += lost.data_len();
            state.segments.push_back(lost);
        }
        if log_start < log_end && state.segment_of(log_start).is_none() {
            let first = state.segments.front().map_or(log_end, |segment| segment.base);
            tracing::info!(%partition, from = %log_start, to = %first, "segment files are missing: \
                their records were deleted after the last checkpoint, or are lost");
        }
        Ok(state)
    }

    /// Removes the files of partitions without a checkpoint.
    pub fn remove_orphans(self, files: &FileCache) -> io::Result<()> {
        for (partition, found) in self.partitions {
            for (segment, lens) in found {
                remove(files, partition, segment, lens)?;
            }
        }
        Ok(())
    }
}

/// Removes the segments that compaction has replaced, and the files of unfinished rewrites. Returns the remaining
/// segments in offset order.
fn remove_replaced(
    files: &FileCache,
    partition: PartitionId,
    found: BTreeMap<SegmentId, SegmentFiles>,
    log_end: Offset,
) -> io::Result<Vec<(SegmentId, SegmentFiles)>> {
    let present = found.iter().filter(|(_, lens)| lens.segment.is_some());
    let bases: HashSet<Offset> = present.map(|(id, _)| id.base).collect();
    let mut found = Vec::from_iter(found);
    // Sort so that a rewritten segment comes before all the segments that it replaces.
    found.sort_by_key(|(id, _)| (id.base, Reverse(id.rewrite)));
    let mut kept = Vec::new();
    let mut replaced_to = Offset::MIN;
    let mut found = found.into_iter().peekable();
    while let Some((id, lens)) = found.next() {
        if let Some(rewrite) = id.rewrite.filter(|_| lens.segment.is_some() && id.base >= replaced_to) {
            let file = id.file(partition, FileKind::Segment);
            let replaces = found.peek().is_some_and(|(next, _)| next.base < rewrite.end);
            if replaces && !is_complete(files, file, lens)? {
                tracing::warn!(
                    name = file.name(),
                    "a damaged file is ignored in favour of the segments that it replaces"
                );
                continue;
            }
            if !replaces && (id.base + 1..rewrite.end).contains(&log_end) {
                return Err(damaged(files, file, "it is newer than the checkpoint in meta.redb"));
            }
        }
        // Detect the leftovers of a rewrite that crashed before it renamed its segment file into place: the new index
        // exists without its segment file, and the original segment is still there. If the original is gone too, the
        // rewrite had finished, and its segment file was lost later.
        let is_unfinished = id
            .rewrite
            .is_some_and(|rewrite| lens.segment.is_none() && bases.contains(&id.base) || rewrite.end > log_end);
        if is_unfinished || id.base < replaced_to {
            remove(files, partition, id, lens)?;
            continue;
        }
        if let (Some(rewrite), Some(_)) = (id.rewrite, lens.segment) {
            replaced_to = rewrite.end;
        }
        kept.push((id, lens));
    }
    Ok(kept)
}

/// Whether a closed segment's file is complete: it has a file header, and its length matches the last entry of its
/// index.
fn is_complete(files: &FileCache, id: FileId, lens: SegmentFiles) -> io::Result<bool> {
    let index_id = id.segment.file(id.partition, FileKind::Index);
    let last = index::entry(files, index_id, lens.entries().saturating_sub(1));
    match files.open(id).and(last) {
        Err(error) if storage::fs::is_shortage(&error) => Err(error),
        last => Ok(last.is_ok_and(|last| Some(last.position) == lens.segment)),
    }
}

fn read_marks(files: &FileCache, id: FileId) -> io::Result<CompactionMarks> {
    let mut head = [0; FILE_HEADER as usize];
    files.open(id)?.read_exact_at(&mut head, 0)?;
    Ok(CompactionMarks::decode(&head))
}

fn remove(files: &FileCache, partition: PartitionId, segment: SegmentId, lens: SegmentFiles) -> io::Result<()> {
    for (kind, len) in [(FileKind::Segment, lens.segment), (FileKind::Index, lens.index)] {
        if len.is_some() {
            files.remove(segment.file(partition, kind))?;
        }
    }
    Ok(())
}

fn damaged(files: &FileCache, id: FileId, why: &str) -> io::Error {
    malformed(format!("{}: {why}", files.path(id).display()))
}

/// Opens the active segment. `end` is where the segment ended at the checkpoint, as a byte position and an offset.
/// Truncates the index to that point, and scans the batches after the last index entry. Returns `InvalidData` if the
/// segment file or the index is damaged.
fn open_active(
    files: &FileCache,
    id: FileId,
    end: (u64, Offset),
    last_append_ms: i64,
    indexed: u64,
    index_interval: u32,
) -> io::Result<Segment> {
    let mut segment = Segment::found(id.segment.base, end.0, indexed);
    segment.closed = false;
    let index_id = id.segment.file(id.partition, FileKind::Index);
    let last = truncate_index(files, index_id, &mut segment)?.filter(|last| last.append_ms == last_append_ms);
    let last = last.ok_or_else(|| damaged(files, index_id, "missing, damaged or too short"))?;
    segment.first_append_ms = index::entry(files, index_id, 0).ok().map(|first| first.append_ms);
    segment.last_entry = last.position;
    let file = files.open(id)?;
    let mut max_timestamp = last.max_before;
    let mut scanner = BatchScanner::new(&*file, (last.position, last.offset), end);
    let broken = |error: ScanError| {
        if error.is_shortage {
            io::Error::other(error.in_file(id.name()))
        } else {
            damaged(files, id, &format!("byte {}: {}", error.position, error.why))
        }
    };
    while let Some(found) = scanner.next().map_err(broken)? {
        if found.position - segment.last_entry >= u64::from(index_interval) {
            segment.pending.push(IndexEntry {
                offset: found.base,
                position: found.position,
                append_ms: last.append_ms,
                max_before: max_timestamp,
            });
            segment.last_entry = found.position;
        }
        max_timestamp = max_timestamp.max(found.max_timestamp);
    }
    segment.times = Some(SegmentTimes {
        last_append_ms: last.append_ms,
        max_timestamp,
    });
    Ok(segment)
}

/// Finds the last intact index entry that points into `segment`. Truncates the index after that entry, and returns the
/// entry.
fn truncate_index(files: &FileCache, id: FileId, segment: &mut Segment) -> io::Result<Option<IndexEntry>> {
    let found = std::mem::take(&mut segment.indexed);
    let is_damage = |e: &io::Error| matches!(e.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof);
    if found == 0 {
        return Ok(None);
    }
    let file = match files.open(id) {
        Err(error) if is_damage(&error) => return Ok(None),
        file => file?,
    };
    for n in (0..found).rev() {
        match index::entry(files, id, n) {
            Ok(entry) if entry.position < segment.len => {
                segment.indexed = n + 1;
                file.set_len(FILE_HEADER + segment.indexed * ENTRY_LEN as u64)?;
                return Ok(Some(entry));
            }
            Err(error) if !is_damage(&error) => return Err(error),
            // Skip the entry: it was written after the checkpoint, or is damaged.
            _ => {}
        }
    }
    Ok(None)
}
