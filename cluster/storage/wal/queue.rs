//! The queue of write jobs, and the loop of the writer thread that empties it.

use super::format::EncodedEntry;
use super::memory_log::SharedLog;
use super::segment::Blocks;
use super::writer::Writer;
use super::{GroupLogState, OnDurable, WalError, WalShared};
use crate::ids::RangeId;

#[derive(Default)]
pub(super) struct WriteQueue {
    pub jobs: Vec<Job>,
    pub closed: bool,
}

/// An operation on a group's log that has taken effect in memory, and waits to be written.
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
    /// Writes only the Raft group's state, for example after a vote or a purge.
    SaveState,
    DeleteGroup,
}

impl WalShared {
    /// Queues a job. The caller must then wake the writer thread.
    pub(super) fn push(&self, job: Job) {
        let mut queue = self.queue.lock();
        if queue.closed {
            drop(queue);
            if let Some(done) = job.done {
                done(Err(self.error()));
            }
            return;
        }
        queue.jobs.push(job);
    }

    /// The error that says why the write-ahead log accepts no more jobs.
    pub(super) fn error(&self) -> WalError {
        self.fatal.borrow().clone().unwrap_or(WalError::Closed)
    }

    /// The main function of the writer thread.
    pub(super) fn run_writer(&self) {
        // Preparing may overwrite a file that recovery took for unused. Until the first job, the node may still refuse
        // the data directory, and salvage may need that file.
        if self.wait_for_jobs() {
            self.segments.prepare(Blocks::Zeroed);
        }
        while self.wait_for_jobs() {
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
        let mut queue = self.queue.lock();
        while queue.jobs.is_empty() && !queue.closed {
            self.wake.wait(&mut queue);
        }
        !queue.jobs.is_empty()
    }
}
