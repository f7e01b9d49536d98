//! Lets the producers that a sync has just acknowledged join the next one, if the disk is slow.
//!
//! A producer with five requests in flight otherwise falls into two groups that take turns: one is being synced, while
//! the other is on its way back. A lone request never waits, because it is all that the writer expects.

use super::Writer;
use crate::planted::{self, Bug};
use crate::wal::queue::{Job, LogOperation};
use std::time::Instant;

/// What the writer waits for before its next write.
pub(super) struct Gathering {
    /// The number of entries that the last sync has completed, plus those that were queued by then.
    entries: usize,
    until: Instant,
}

impl Writer {
    /// Call this after a sync of `bytes` that has ended at `now`, before its jobs complete.
    pub(super) fn begin_gathering(&mut self, bytes: usize, now: Instant) {
        // Short entries, such as commits of offsets, come from clients that do not take turns.
        let has_batches = bytes >= self.shared.config.small_bytes * self.written.len();
        let time = self.shared.scheduler.gathering_time(now).filter(|_| has_batches);
        let time = time.map(|time| time * if planted::has(Bug::GathersForLong) { 60_000 } else { 1 });
        self.gathering = time.map(|time| Gathering {
            entries: self.written.len() + count_entries(&self.shared.queue.lock().jobs),
            until: now + time,
        });
    }

    /// Takes all queued jobs, once the expected entries are among them or their time is over.
    pub(super) fn take_jobs(&mut self) -> Vec<Job> {
        let mut queue = self.shared.queue.lock();
        if let Some(Gathering { entries, until }) = self.gathering.take() {
            while count_entries(&queue.jobs) < entries && Instant::now() < until {
                self.shared.wake.wait_until(&mut queue, until);
            }
        }
        std::mem::take(&mut queue.jobs)
    }
}

fn count_entries(jobs: &[Job]) -> usize {
    let entries = |job: &Job| match &job.operation {
        LogOperation::Append(entries) => entries.len(),
        _ => 0,
    };
    jobs.iter().map(entries).sum()
}
