//! The queue of jobs, and the threads that write it.

use super::format::EncodedEntry;
use super::memory_log::SharedLog;
use super::segment::Blocks;
use super::writer::Writer;
use super::{GroupLogState, OnDurable, WalError, WalShared};
use crate::ids::RangeId;
use crate::threads;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// How long the thread spins for new jobs before it sleeps. Shorter than a wake-up, and negligible when idle.
const SPIN_TIME: Duration = Duration::from_micros(20);
/// Callers completed by one write submit their next job at about the same time. The thread therefore waits for as many
/// jobs as the last write had: at most this long, and at most an eighth of that write's duration.
const MAX_LINGER: Duration = Duration::from_micros(400);
/// If the last write was quicker than this, a lone caller may write itself.
const QUICK_WRITE: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(super) struct WriteQueue {
    pub jobs: Vec<Job>,
    pub closed: bool,
}

/// An operation on a group's log. It has taken effect in memory.
pub(super) struct Job {
    pub group: RangeId,
    pub log: SharedLog,
    /// The state of the log after the operation.
    pub state: GroupLogState,
    pub operation: LogOperation,
    pub done: Option<OnDurable>,
}

pub(super) enum LogOperation {
    Append(Vec<EncodedEntry>),
    /// Entries are dropped from this index on.
    Truncate(u64),
    /// A vote or a purge: only the state changes.
    SaveState,
    DeleteGroup,
}

impl WalShared {
    /// Queues a job. Returns whether the queue was empty. The caller must then wake the thread, or write the queue.
    pub(super) fn push(&self, job: Job) -> bool {
        let mut queue = self.queue.lock();
        if queue.closed {
            drop(queue);
            if let Some(done) = job.done {
                done(Err(self.error()));
            }
            return false;
        }
        queue.jobs.push(job);
        self.ready.store(true, Ordering::Release);
        queue.jobs.len() == 1
    }

    /// Why the log accepts no jobs.
    pub(super) fn error(&self) -> WalError {
        self.fatal.borrow().clone().unwrap_or(WalError::Closed)
    }

    /// Writes the queue, about `bytes` long, on this thread if that is likely to be quick. Returns whether it did.
    pub(super) fn write_inline(&self, bytes: usize) -> bool {
        let (jobs, duration) = *self.last_write.lock();
        // Another worker must read requests meanwhile. Else none would ever be queued, and each would have its own sync.
        let is_only_worker = Handle::try_current().is_ok_and(|runtime| runtime.metrics().num_workers() == 1);
        if is_only_worker || jobs > 1 || duration >= threads::spin_time(QUICK_WRITE) || self.scheduler.is_gathering() {
            return false;
        }
        let Some(mut writer) = self.writer.try_lock() else {
            return false;
        };
        let has_room = writer.as_ref().is_some_and(|writer| writer.has_room(bytes));
        if has_room {
            *writer = writer.take().and_then(Writer::write_queue);
        }
        has_room
    }

    /// The main function of the writer thread.
    pub(super) fn run_writer(&self) {
        self.segments.prepare(Blocks::Zeroed);
        while self.wait_for_jobs() {
            self.scheduler.wait_until_due(|| self.queue.lock().jobs.len());
            let mut writer = self.writer.lock();
            *writer = writer.take().and_then(Writer::write_queue);
        }
        if let Some(writer) = self.writer.lock().take()
            && let Err(error) = writer.finish()
        {
            tracing::warn!(%error, "the write-ahead log did not end cleanly");
        }
    }

    /// Waits until a job is queued; `false` if the log is closed.
    fn wait_for_jobs(&self) -> bool {
        let begin = Instant::now();
        while !self.ready.load(Ordering::Acquire) && begin.elapsed() < threads::spin_time(SPIN_TIME) {
            std::hint::spin_loop();
        }
        let (last_jobs, duration) = *self.last_write.lock();
        let linger = threads::spin_time(MAX_LINGER.min(duration / 8));
        let mut queue = self.queue.lock();
        loop {
            if !queue.jobs.is_empty() {
                if queue.jobs.len() < last_jobs && !queue.closed && begin.elapsed() < linger {
                    drop(queue);
                    std::thread::yield_now();
                    queue = self.queue.lock();
                    continue;
                }
                return true;
            }
            if queue.closed {
                return false;
            }
            self.ready.store(false, Ordering::Release);
            self.wake.wait(&mut queue);
        }
    }
}
