//! The writer of the write-ahead log: takes all queued jobs, does one write and one fdatasync, then completes every
//! job.
//!
//! Log records are copied into the writer's own buffer and written with direct I/O. That copy costs less than adding
//! pages to the page cache. The log is rarely read back: only after a crash, or for a member that lags far behind.
//!
//! The records of large batches are different: they become extents, which consumers read. They go straight from the
//! request's buffer into the page cache. The rest of their log segment is also written through the page cache, because
//! direct I/O must not race with readers of the same file.

mod bulk;
mod extent_share;
mod fill;
mod gather;
mod idle;
mod records;

use super::disk_group::DiskGroup;
use super::format::{PAGE, RECORD_HEADER_LEN, RecordKind, STATE_LEN, Salt};
use super::memory_log::{EntryRecord, SharedLog};
use super::queue::{Job, LogOperation};
use super::segment::{Blocks, Segments, WalSegment};
use super::{OnDurable, WalError, WalShared};
use crate::anchor::Anchor;
use crate::fs::{self, Pages};
use crate::ids::RangeId;
use crate::planted::{self, Bug};
use crate::threads;
use bulk::BulkLoad;
use extent_share::ExtentShare;
use gather::Gathering;
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The writer syncs once it has collected this many bytes, even if more jobs are queued, so that the first jobs don't
/// wait for the whole queue.
const MAX_WRITE: u64 = 8 << 20;
/// The size of the buffer in which WAL records are collected. When it is full, it is written with one system call.
const GATHER_BYTES: usize = 4 << 20;
/// The pause before a write is tried again on a full disk.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The end of the durable part of the write-ahead log.
pub(super) struct WalTail {
    pub seq: u64,
    pub segment: Arc<WalSegment>,
    /// The byte position at which the last durable record in this segment ends. 0 if not even the segment's header is
    /// durable. The next write begins at the next page boundary.
    pub synced: u32,
    /// The checksum of the last WAL record's header. The next record includes this checksum, so that recovery can
    /// verify that the two records follow each other.
    pub chain: u32,
    pub salt: Salt,
}

impl WalTail {
    /// Continues the write-ahead log in an unused segment.
    pub fn in_new_segment(segments: &Segments, seq: u64, chain: u32, salt: Salt) -> io::Result<Self> {
        Ok(Self {
            seq,
            segment: segments.take(seq)?,
            synced: 0,
            chain,
            salt,
        })
    }
}

/// Collects the records of many jobs in a batch, and makes them durable together. After an error, the writer is
/// dropped, and all its jobs fail.
pub(super) struct Writer {
    shared: Arc<WalShared>,
    tail: WalTail,
    pub anchor: Anchor,
    groups: BTreeMap<RangeId, DiskGroup>,
    /// The buffer with the bytes that were added to the log, but not yet written to the file. It can be written several
    /// times before one fdatasync.
    pages: Pages,
    /// The byte position in the segment at which the `pages` buffer will be written.
    pages_at: u64,
    /// Time spent in write calls since the last fdatasync.
    write_time: Duration,
    /// The entries that were added since the last fdatasync. After the next one, each Raft group's in-memory log is
    /// told where its entries are on disk.
    written: Vec<(SharedLog, EntryRecord)>,
    /// The callbacks of the jobs that were added since the last fdatasync. They are called after the next one.
    done: Vec<OnDurable>,
    /// Whether a job since the last fdatasync, such as a purge, may have made old segments unneeded. If so, the writer
    /// tries to release segments after the next sync.
    may_release: bool,
    bulk: BulkLoad,
    extent_share: ExtentShare,
    gathering: Option<Gathering>,
    /// The sequence number of the segment that was being written when [`Self::copy_idle_groups`] last ran. It limits
    /// that function to one run per segment.
    last_copy: u64,
}

impl Writer {
    pub fn new(
        shared: Arc<WalShared>,
        tail: WalTail,
        anchor: Anchor,
        groups: BTreeMap<RangeId, DiskGroup>,
    ) -> io::Result<Self> {
        let mut writer = Self {
            pages: Pages::new(GATHER_BYTES)?,
            pages_at: u64::from(tail.synced).next_multiple_of(PAGE),
            write_time: Duration::ZERO,
            written: Vec::new(),
            done: Vec::new(),
            may_release: false,
            bulk: BulkLoad::new(Instant::now()),
            extent_share: ExtentShare::new(shared.config.extent_share, shared.config.segment_bytes),
            gathering: None,
            last_copy: tail.seq,
            shared,
            tail,
            anchor,
            groups,
        };
        if writer.tail.synced > 0 {
            // The anchor file records how far the log is durable. After a power cut it may lag behind the end that
            // recovery has found and synced, so advance it.
            match writer.anchor.advance(writer.tail.seq, writer.tail.synced) {
                Err(error) if fs::is_full(&error) => {}
                advanced => advanced?,
            }
        }
        // Each segment begins with the state of every Raft group. A crash may have torn that write in the current
        // segment, so write the states again.
        writer.put_beginning()?;
        if writer.tail.synced == 0 {
            // Sync a new segment's header before any payload is written. The header holds the log's salt, a random
            // value. Recovery needs the salt to tell real WAL records from payload bytes that only look like records.
            writer.flush()?;
            // A recovered segment is filled only after the first job. Until then the node may still refuse the data
            // directory, and salvage may need the bytes after the log's end.
            writer.fill_while_idle()?;
        }
        Ok(writer)
    }

    /// Writes all queued jobs, small appends before large ones. Returns the writer, or `None` after an error.
    pub fn write_queue(mut self) -> Option<Self> {
        let mut jobs = self.take_jobs();
        let others = jobs.len() - self.shared.scheduler.order(&mut jobs);
        let mut jobs = jobs.into_iter();
        while let Some(mut job) = jobs.next() {
            // The timer that detects a slow disk starts here, because adding a large job can already write to the disk,
            // before the flush.
            self.shared.timer.begin();
            let done = job.done.take();
            let added = self.add(job);
            self.done.extend(done);
            let written = added.and_then(|()| {
                let ends_batch = jobs.len() == others || jobs.len() == 0;
                if ends_batch || self.end() - self.batch_begin() >= MAX_WRITE {
                    self.flush()?;
                    self.copy_idle_groups()?;
                }
                if jobs.len() == 0 {
                    self.fill_while_idle()?;
                }
                Ok(())
            });
            if let Err(error) = written {
                tracing::error!(%error, "the write-ahead log failed");
                self.done.extend(jobs.filter_map(|job| job.done));
                let error = WalError::Failed(error.to_string().into());
                self.shared.fatal.send_replace(Some(error));
                return None;
            }
        }
        Some(self)
    }

    /// Ends the log cleanly, by writing a final record with each Raft group's commit index. These records are written
    /// only after all earlier ones were synced. If recovery finds them, it therefore knows that an invalid earlier
    /// record is damage, not a torn write.
    pub fn finish(mut self) -> io::Result<()> {
        for group in self.groups.values_mut() {
            group.state.committed = group.log.lock().state.committed;
        }
        self.roll_if_full(self.groups.len() * (RECORD_HEADER_LEN + STATE_LEN))?;
        self.put_states()?;
        self.flush()
    }

    /// Adds the WAL records of a job to the current write batch.
    fn add(&mut self, job: Job) -> io::Result<()> {
        let id = job.group;
        let log = job.log;
        let state = job.state;
        match job.operation {
            LogOperation::Append(entries) => {
                for entry in &entries {
                    let record = self.add_entry(id, entry)?;
                    let group = self.group(id, &log);
                    group.state.append(record.id);
                    group.add_entry(&record);
                    group.last_append = record.seq;
                    self.written.push((log.clone(), record));
                }
            }
            LogOperation::Truncate(from) => {
                self.add_record(id, RecordKind::Truncate, &from.to_le_bytes())?;
            }
            LogOperation::SaveState => {
                self.leave_damaged_segment()?;
                self.add_record(id, RecordKind::State, &state.encode())?;
                self.may_release = true;
            }
            LogOperation::DeleteGroup => {
                self.add_record(id, RecordKind::GroupDeleted, &[])?;
                self.groups.remove(&id);
                self.may_release = true;
                return Ok(());
            }
        }
        // Update the Raft group's state only after the job's WAL record was added. Adding the record can trigger a
        // flush, which uses the groups' states to decide which segments to release. If the state already showed a
        // purge, for example, that flush could release a segment before the purge is durable.
        self.group(id, &log).set_state(state);
        Ok(())
    }

    fn group(&mut self, id: RangeId, log: &SharedLog) -> &mut DiskGroup {
        self.groups.entry(id).or_insert_with(|| DiskGroup {
            log: log.clone(),
            ..DiskGroup::default()
        })
    }

    /// The byte position in the segment at which the current, unsynced write batch begins.
    fn batch_begin(&self) -> u64 {
        u64::from(self.tail.synced).next_multiple_of(PAGE)
    }

    /// The byte position in the segment at which the current, unsynced write batch ends.
    fn end(&self) -> u64 {
        self.pages_at + self.pages.len() as u64
    }

    /// Writes the `pages` buffer to the segment, followed by `large`, a piece of a large payload that is not copied
    /// into the buffer. Their total length must be a multiple of the page size.
    fn write_pages(&mut self, large: &[u8]) -> io::Result<()> {
        let from = self.pages_at;
        let to = self.end() + large.len() as u64;
        assert!(
            from >= self.batch_begin(),
            "a write at {from} would change durable bytes"
        );
        assert!(
            from.is_multiple_of(PAGE) && to.is_multiple_of(PAGE),
            "{from}..{to} are not whole pages"
        );
        let begin = Instant::now();
        self.retry_while_full(|writer| {
            let file = &writer.tail.segment.file;
            let pages = &writer.pages;
            let at = writer.pages_at;
            if writer.tail.segment.takes_extents() {
                file.write_all_vectored_at(&mut [IoSlice::new(pages), IoSlice::new(large)], at)
            } else {
                file.write_pages_at(pages, at)
            }
        })?;
        self.pages_at = to;
        self.pages.clear();
        self.write_time += begin.elapsed();
        Ok(())
    }

    /// Writes and syncs all records that were added since the last sync, and calls their jobs' callbacks.
    fn flush(&mut self) -> io::Result<()> {
        let begin = self.batch_begin();
        let end = self.end();
        if end > begin {
            planted_ack_before_sync(&mut self.done);
            self.shared.timer.begin();
            self.pad(end.next_multiple_of(PAGE))?;
            self.write_pages(&[])?;
            let sync_begin = Instant::now();
            self.tail.segment.file.sync_data()?;
            self.tail.synced = end.try_into().expect("a segment is shorter than 4 GiB");
            self.tail.segment.set_durable(self.tail.synced, self.tail.chain);
            self.retry_while_full(|writer| writer.anchor.advance(writer.tail.seq, writer.tail.synced))?;
            self.shared.timer.end(end - begin);
            let write_time = std::mem::take(&mut self.write_time);
            let now = Instant::now();
            let sync_time = now - sync_begin;
            self.shared.times.writes.observe(write_time);
            self.shared.times.syncs.observe(sync_time);
            let duration = write_time + sync_time;
            let was_bulk = self.bulk.is_on();
            self.bulk.note_write(end - begin, duration, now);
            self.extent_share.note_write(self.bulk.is_on(), now);
            if was_bulk && !self.bulk.is_on() {
                self.shared.segments.prepare(Blocks::Zeroed);
            }
            let bytes = (end - begin) as usize;
            self.shared.scheduler.note_write(bytes, duration, now);
            self.begin_gathering(bytes, now);
        }
        let cache_bytes = self.shared.config.cache_bytes;
        for (log, record) in self.written.drain(..) {
            log.lock().written(record, cache_bytes);
        }
        self.shared.synced.notify_waiters();
        self.done.drain(..).for_each(|done| done(Ok(())));
        if std::mem::take(&mut self.may_release) {
            self.shared.segments.release_before(self.oldest_needed());
        }
        Ok(())
    }

    /// The sequence number of the oldest segment that holds entries of any group.
    fn oldest_needed(&self) -> u64 {
        let oldest = self.groups.values().filter_map(|group| group.segments.keys().next());
        oldest.min().copied().unwrap_or(self.tail.seq)
    }

    /// Retries `op` while the disk is full. Gives up when the log is closed.
    fn retry_while_full<T>(&mut self, mut op: impl FnMut(&mut Self) -> io::Result<T>) -> io::Result<T> {
        let mut reported = false;
        loop {
            match op(self) {
                Err(error) if fs::is_full(&error) => {
                    if !std::mem::replace(&mut reported, true) {
                        tracing::warn!("the disk is full: the write-ahead log waits for space");
                    }
                    let mut queue = self.shared.queue.lock();
                    if queue.closed {
                        return Err(error);
                    }
                    self.shared.wake.wait_for(&mut queue, RETRY_INTERVAL);
                    // Restarts the timer, so that the wait for space does not make the disk count as slow.
                    self.shared.timer.begin();
                }
                done => return done,
            }
        }
    }
}

impl Drop for Writer {
    /// Closes the queue, because no job can be written without the writer. All waiting jobs get the log's error.
    fn drop(&mut self) {
        if std::thread::panicking() {
            let error = WalError::Failed("the writer panicked".into());
            self.shared.fatal.send_replace(Some(error));
        }
        let queued = {
            let mut queue = self.shared.queue.lock();
            queue.closed = true;
            std::mem::take(&mut queue.jobs)
        };
        let error = self.shared.error();
        let queued = queued.into_iter().filter_map(|job| job.done);
        for done in self.done.drain(..).chain(queued) {
            done(Err(error.clone()));
        }
    }
}

/// Implements the planted bug [`Bug::AckBeforeSync`]. `waiting` are the callbacks of the jobs that wait for the next
/// sync.
fn planted_ack_before_sync(waiting: &mut Vec<OnDurable>) {
    if planted::has(Bug::AckBeforeSync) {
        waiting.drain(..).for_each(|done| done(Ok(())));
        threads::sleep(Duration::from_millis(400));
    }
}
