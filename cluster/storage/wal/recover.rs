//! Recovery: reads the write-ahead log when it is opened.
//!
//! Segments are read in the order of their sequence numbers, and records in the order in which they were written. The
//! log ends at the first invalid record, which is normally a torn write. But if that record was once durable, the log
//! is damaged, and recovery fails. Two things can prove that it was durable: a later record, whose header says how far
//! the log was synced, or the [`Anchor`] file, which says how far it was written.

use super::disk_group::DiskGroup;
use super::format::{self, PAGE, RECORD_HEADER_LEN, RecordHeader, RecordKind, Salt, SegmentHeader};
use super::memory_log::{EntryRecord, MemoryLog};
use super::segment::{self, Segments, WalSegment};
use super::writer::WalTail;
use super::{Extents, GroupLogState, LogId, OpenError, WalConfig};
use crate::anchor::{Anchor, AnchorPoint};
use crate::fs::FileSystem;
use crate::ids::RangeId;
use crate::planted::{self, Bug};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// How many bytes after the apparent end of the log are searched for valid records. If such a record says that the log
/// was synced beyond that end, the log is damaged in the middle. The distance is enough to get past one damaged write,
/// unless that write was a single huge record.
const LOOK_AHEAD: usize = 24 << 20;

pub(super) struct Recovered {
    pub segments: Segments,
    pub tail: WalTail,
    pub anchor: Anchor,
    pub groups: BTreeMap<RangeId, DiskGroup>,
}

/// The log of one Raft group, as far as recovery has replayed it.
#[derive(Default)]
struct Replay {
    state: GroupLogState,
    /// The entries that were replayed so far, by index. The Raft log's first entries may be absent for now, because
    /// their WAL segment was released. A later WAL record then either purges them or supplies copies of them.
    entries: BTreeMap<u64, EntryRecord>,
}

/// The segments with a valid header, by sequence number.
type UsedSegments = BTreeMap<u64, (SegmentHeader, Arc<WalSegment>)>;

pub(super) fn recover(files: Arc<dyn FileSystem>, dir: &Path, config: &WalConfig) -> Result<Recovered, OpenError> {
    if planted::has(Bug::ForgetsQuietly) {
        let _ = reset_anchor(&*files, dir);
    }
    let (used, spare) = find_segments(&*files, dir)?;
    let anchor = open_anchor(&*files, dir, &used)?;
    let anchored = anchor.point();
    // A segment that is no longer in use may still have a valid header. The segments in use are numbered consecutively,
    // so replay skips all segments before the last gap in the sequence numbers.
    let newest = used.keys().next_back().copied().unwrap_or(1);
    let mut begin = newest;
    while used.contains_key(&begin.wrapping_sub(1)) {
        begin -= 1;
    }
    let mut replays: BTreeMap<RangeId, Replay> = BTreeMap::new();
    let mut tail: Option<WalTail> = None;
    // If replay finds an invalid record in a segment other than the newest, this holds the error message. It is
    // reported only if needed data turns out to be missing, because such a record can be harmless: the power may have
    // failed while a released segment was being overwritten for reuse.
    let mut bad: Option<String> = None;
    for (seq, (header, segment)) in used.range(begin..) {
        if let Some(before) = &tail
            && before.chain != header.chain
        {
            bad = Some(format!("{} at {}: a bad record", before.segment.name, before.synced));
            replays.clear();
            begin = *seq;
        }
        let durable = if *seq == anchored.sequence { anchored.offset } else { 0 };
        tail = Some(read_segment(*header, segment, *seq == newest, durable, &mut replays)?);
    }
    // Fail if replay began after the last segment that the anchor file records as durable. Replay learns which ranges
    // exist from the states at the start of its first segment. In a segment that is not known to be durable, these
    // states may be only partly written, so whole ranges could be missing.
    if begin > anchored.sequence.max(1) {
        let why = bad.unwrap_or_else(|| format!("it is missing, or {} is outdated", Anchor::path(dir).display()));
        return Err(OpenError::Corrupt(format!("segment {}: {why}", anchored.sequence)));
    }
    let mut groups = BTreeMap::new();
    for (id, replay) in replays {
        let group = replay.finish().map_err(|missing| {
            let why = bad.as_deref().unwrap_or("no bad record was found");
            OpenError::Corrupt(format!("entry {missing} of range {id} is missing; {why}"))
        })?;
        groups.insert(id, group);
    }
    // Call `Segments::new` only after checking that no log entry is missing, because on a full disk it deletes unneeded
    // segments at once.
    let used = used.into_iter().map(|(seq, (_, segment))| (seq, segment)).collect();
    let segments = Segments::new(files.clone(), dir, config, used, begin, spare)?;
    // Sync what recovery has read, because the node's previous process may have been killed before it synced. The
    // directory is synced even if the log is empty: the first segment may reuse a file whose name is not durable yet.
    files.sync_dir(dir)?;
    if let Some(tail) = &tail {
        tail.segment.file.sync_data()?;
    }
    let tail = match tail {
        Some(tail) => tail,
        None => WalTail::in_new_segment(&segments, 1, 0, Salt::of(anchored.owner))?,
    };
    Ok(Recovered {
        segments,
        tail,
        anchor,
        groups,
    })
}

/// Opens the anchor, the file that records how far the log was written. Checks that the segments belong to the same
/// log, and that the newest segment is not older than the one that the anchor names. Creates the anchor if neither it
/// nor any segment exists.
fn open_anchor(files: &dyn FileSystem, dir: &Path, used: &UsedSegments) -> Result<Anchor, OpenError> {
    let name = Anchor::path(dir);
    let anchor = match Anchor::open(files, dir)? {
        Some(anchor) => anchor,
        None if used.is_empty() => Anchor::create(files, dir, AnchorPoint::first())?,
        None => return Err(OpenError::Corrupt(format!("{} is missing", name.display()))),
    };
    let AnchorPoint { owner, sequence, .. } = anchor.point();
    if let Some((_, foreign)) = used.values().find(|(header, _)| header.salt != Salt::of(owner)) {
        let why = format!("{} and {} belong to different logs", foreign.name, name.display());
        return Err(OpenError::Corrupt(why));
    }
    if used.keys().next_back().copied().unwrap_or(0) < sequence {
        let why = format!("{} has no file with segment {sequence}, the newest one", dir.display());
        return Err(OpenError::Corrupt(why));
    }
    Ok(anchor)
}

/// Rewrites the anchor, the file that records how far the log was written, so that recovery accepts the log in `dir`
/// although its end is missing. **The acknowledged writes in the missing part are given up.**
///
/// # Errors
/// The newest segment is lost as a whole, or the anchor can't be written.
pub fn reset_anchor(files: &dyn FileSystem, dir: &Path) -> Result<(), OpenError> {
    let (used, _) = find_segments(files, dir)?;
    let none = || OpenError::Corrupt(format!("{} has no segment", dir.display()));
    let (header, _) = used.values().next_back().ok_or_else(none)?;
    if let Ok(Some(anchor)) = Anchor::open(files, dir)
        && anchor.point().sequence > header.seq
    {
        // Refuse if the newest segment is lost entirely: its sequence number would be used again, although partition
        // logs may still refer to extents in it.
        let lost = anchor.point().sequence;
        return Err(OpenError::Corrupt(format!("segment {lost} is lost completely")));
    }
    let point = AnchorPoint {
        owner: header.salt.owner(),
        sequence: header.seq,
        offset: 0,
    };
    Anchor::create(files, dir, point)?;
    Ok(())
}

/// Opens the extents of a damaged log in `dir`, from all files whose header is intact. Nothing is verified. The call
/// may write, so pass an [`Overlay`](crate::fs::Overlay) as `files`.
///
/// # Errors
/// The directories can't be read.
pub fn salvage_extents(files: Arc<dyn FileSystem>, dir: &Path) -> io::Result<Extents> {
    let open = |name: String| {
        let file = files.open(&dir.join(&name)).ok()?;
        let mut page = [0; PAGE as usize];
        file.read_exact_at(&mut page, 0).ok()?;
        Some((SegmentHeader::decode(&page)?.seq, WalSegment::new(file, name)))
    };
    let names = files.list(dir)?.into_iter().map(|entry| entry.name);
    let segments: Vec<_> = names.filter_map(open).collect();
    let segments = segments.iter().map(|(seq, segment)| (*seq, &**segment));
    Extents::recover(files, dir, usize::MAX, segments)
}

/// Opens all segment files. Returns the segments that have a valid header, and the spare segments.
fn find_segments(files: &dyn FileSystem, dir: &Path) -> Result<(UsedSegments, Vec<Arc<WalSegment>>), OpenError> {
    let mut used = UsedSegments::new();
    let mut spare = Vec::new();
    let mut headless = Vec::new();
    for entry in files.list(dir)? {
        if entry.is_dir || segment::name_number(&entry.name).is_none() {
            continue;
        }
        let file = files.open(&dir.join(&entry.name))?;
        let name = entry.name;
        let mut page = [0; PAGE as usize];
        let header = match file.read_exact_at(&mut page, 0) {
            Ok(()) => SegmentHeader::decode(&page),
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => None,
            Err(e) => return Err(e.into()),
        };
        let segment = WalSegment::new(file, name);
        let Some(header) = header else {
            if page[..RECORD_HEADER_LEN].iter().any(|byte| *byte != 0) {
                headless.push(segment.clone());
            }
            spare.push(segment);
            continue;
        };
        if let Some((_, other)) = used.insert(header.seq, (header, segment)) {
            let name = &other.name;
            let seq = header.seq;
            return Err(OpenError::Corrupt(format!(
                "{name} and another file both claim to be segment {seq}"
            )));
        }
    }
    // A file without a valid header normally counts as unused: its first write is assumed to be torn. But if its
    // records show that it is the newest segment and has been synced, its header was once durable. The file is then
    // reported as damaged.
    let newest = used.values().next_back().map(|(header, _)| header);
    // The salt is the random value that marks this log's records. If no segment has a valid header, the salt is
    // unknown, and records with any salt are accepted.
    let salt = newest.map(|header| header.salt);
    let newest = newest.map_or(0, |header| header.seq);
    for segment in headless {
        let is_durable = |head: &RecordHeader| head.seq > newest && head.synced > 0;
        if has_record(&segment.read_all()?, PAGE as usize..usize::MAX, salt, is_durable) {
            return Err(OpenError::Corrupt(format!(
                "{} at 0: a bad segment header",
                segment.name
            )));
        }
    }
    Ok((used, spare))
}

/// Replays the records of a segment. `durable` is the byte position up to which the segment is known to have been
/// synced. Returns the end of the log so far.
fn read_segment(
    header: SegmentHeader,
    segment: &Arc<WalSegment>,
    is_newest: bool,
    durable: u32,
    replays: &mut BTreeMap<RangeId, Replay>,
) -> Result<WalTail, OpenError> {
    let bytes = segment.read_all()?;
    let SegmentHeader { seq, mut chain, salt } = header;
    let mut synced = 0;
    let mut end = PAGE as usize;
    while let Some((at, head, body)) = next_record(&bytes, end, SegmentHeader { seq, chain, salt }) {
        let id = RangeId(head.group);
        if head.kind == RecordKind::GroupDeleted {
            replays.remove(&id);
        } else if replays.entry(id).or_default().apply(&head, at, body).is_none() {
            return Err(OpenError::Corrupt(format!(
                "{} at {at}: a record with a valid checksum cannot be decoded",
                segment.name
            )));
        }
        chain = head.crc;
        synced = head.synced as usize;
        end = at + RECORD_HEADER_LEN + head.len as usize;
    }
    let at = format::align(end as u64) as usize;
    // The valid records stop at `end`, because of either a torn write or damage. Each record's header says how far the
    // segment was synced when the record was written. If a later record says that it was synced beyond `end`, the
    // invalid bytes were once durable, which proves damage.
    let is_proof = |head: &RecordHeader| head.seq == seq && head.synced as usize > end;
    if end < durable as usize || is_newest && has_record(&bytes, at..at + LOOK_AHEAD, Some(salt), is_proof) {
        return Err(OpenError::Corrupt(format!("{} at {at}: a bad record", segment.name)));
    }
    if is_newest {
        // If the last fdatasync before the restart failed, its pages may be readable from the page cache without being
        // on disk, and no later sync would write them. So the last WAL write batch is written again.
        let batch = synced.next_multiple_of(PAGE as usize);
        segment.file.write_all_at(&bytes[batch..end], batch as u64)?;
    }
    segment.set_durable(end as u32, chain);
    Ok(WalTail {
        seq,
        segment: segment.clone(),
        synced: end as u32,
        chain,
        salt,
    })
}

/// Finds the WAL record that follows the byte position `end`, and returns its position, header and body. The record
/// must have the same segment number, `chain` (the previous record's checksum) and salt as `expected`.
pub(super) fn next_record(bytes: &[u8], end: usize, expected: SegmentHeader) -> Option<(usize, RecordHeader, &[u8])> {
    // The next record follows directly, unless it begins a new WAL write batch. Then it is at the next page boundary.
    let offsets = [format::align(end as u64) as usize, end.next_multiple_of(PAGE as usize)];
    offsets.into_iter().find_map(|at| {
        let head = RecordHeader::decode(bytes.get(at..)?, expected.salt)
            .filter(|head| head.seq == expected.seq && head.chain == expected.chain)?;
        Some((at, head, body(bytes, at, head)?))
    })
}

/// The body of the record at `at`, if its checksum is right.
fn body(bytes: &[u8], at: usize, head: RecordHeader) -> Option<&[u8]> {
    let body = bytes.get(at + RECORD_HEADER_LEN..)?.get(..head.len as usize)?;
    (format::crc([body]) == head.body_crc).then_some(body)
}

/// Whether the byte `range` contains a valid WAL record that meets `condition`. If `salt` is `None`, headers are not
/// verified, and a record counts as valid if its body has the right checksum.
fn has_record(
    bytes: &[u8],
    range: Range<usize>,
    salt: Option<Salt>,
    condition: impl Fn(&RecordHeader) -> bool,
) -> bool {
    // Most bytes in `range` were never written. Skip pages of zeros, which is much faster than searching them for
    // records.
    const EMPTY: [u8; PAGE as usize] = [0; _];
    let end = range.end.min(bytes.len());
    let pages = (range.start..end).step_by(EMPTY.len());
    let written = pages.filter(|at| !bytes[*at..].starts_with(&EMPTY));
    let mut offsets = written.flat_map(|at| (at..end.min(at + EMPTY.len())).step_by(8));
    offsets.any(|at| {
        let head = match salt {
            Some(salt) => RecordHeader::decode(&bytes[at..], salt),
            None => RecordHeader::read(&bytes[at..]),
        };
        head.is_some_and(|head| condition(&head) && body(bytes, at, head).is_some())
    })
}

impl Replay {
    /// Applies the WAL record at the byte position `at` to the replayed log. `None` if the record's body is invalid.
    fn apply(&mut self, head: &RecordHeader, at: usize, body: &[u8]) -> Option<()> {
        match head.kind {
            RecordKind::Entry | RecordKind::Moved => {
                let id = format::entry_id(body)?;
                if head.kind == RecordKind::Entry {
                    self.entries.split_off(&id.index);
                    self.state.append(id);
                }
                let record = EntryRecord {
                    id,
                    seq: head.seq,
                    offset: at as u32,
                    len: head.len,
                };
                self.entries.insert(id.index, record);
            }
            RecordKind::State => {
                self.state = GroupLogState::decode(body)?;
                self.entries = self.entries.split_off(&self.state.first);
            }
            RecordKind::Truncate => {
                let from = u64::from_le_bytes(body.try_into().ok()?);
                self.entries.split_off(&from);
                // Move the log's last index back to before the truncation. The term stays unchanged, and may be wrong
                // for now. When replay ends, `finish` takes the correct term from the last entry.
                self.state.last = match self.state.last {
                    Some(last) if from > self.state.first => Some(LogId {
                        index: last.index.min(from - 1),
                        ..last
                    }),
                    _ => self.state.purged,
                };
            }
            RecordKind::GroupDeleted => {}
        }
        Some(())
    }

    /// Completes the recovery of a Raft group's log. If an entry is missing, fails with the index of the first missing
    /// one.
    fn finish(self) -> Result<DiskGroup, u64> {
        let Self { mut state, entries } = self;
        let records: VecDeque<EntryRecord> = entries.into_values().collect();
        let mut segments = BTreeMap::new();
        for (expected, record) in (state.first..).zip(&records) {
            if record.id.index != expected {
                return Err(expected);
            }
            segments.insert(record.seq, expected + 1);
        }
        let end = state.first + records.len() as u64;
        if end < state.next() {
            return Err(end);
        }
        state.last = records.back().map(|record| record.id).or(state.purged);
        Ok(DiskGroup {
            log: Arc::new(Mutex::new(MemoryLog::recovered(state, records))),
            state,
            segments,
            last_append: 0,
        })
    }
}
