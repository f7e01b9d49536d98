//! Lets small appends overtake the large ones of other groups in the queue.
//!
//! Each group's jobs keep their order. So do all jobs that are not appends of records, such as votes and splits: one
//! range's may depend on another's.

use crate::wal::Body;
use crate::wal::queue::{Job, LogOperation};
use smallvec::SmallVec;

/// Removes the small appends that get a write of their own before the other jobs, and returns them. Appends from
/// `large` bytes on are large. Returns none if no large one is queued.
pub(super) fn take_small_appends(jobs: &mut Vec<Job>, large: usize) -> Vec<Job> {
    let is_large = |job: &Job| record_bytes(job).is_some_and(|bytes| bytes >= large);
    if !jobs.iter().any(is_large) {
        return Vec::new();
    }
    let movable = jobs.iter().map_while(record_bytes).count();
    let mut overtaken = SmallVec::<[_; 8]>::new();
    let small = jobs.extract_if(..movable, |job| {
        if is_large(job) {
            overtaken.push(job.group);
        }
        !overtaken.contains(&job.group)
    });
    small.collect()
}

/// The size of a job that appends only commands with records; `None` for any other.
fn record_bytes(job: &Job) -> Option<usize> {
    let LogOperation::Append(entries) = &job.operation else {
        return None;
    };
    let sizes = entries.iter().map(|entry| match &entry.body {
        Body::Normal(command) if command.has_records() => Some(entry.len as usize),
        _ => None,
    });
    sizes.sum()
}
