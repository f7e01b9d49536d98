//! Lets small appends overtake the large appends of other Raft groups in the WAL's write queue.
//!
//! Each group's jobs keep their order. Only appends of records are reordered. Other jobs, such as votes and splits,
//! keep their place, because they may depend on a job of another group.

use crate::wal::Body;
use crate::wal::queue::{Job, LogOperation};
use smallvec::SmallVec;

/// Removes from `jobs` the small appends that may be written ahead of the large appends, and returns them. An append is
/// large if it has at least `large` bytes. Returns an empty list if no large append is queued.
pub(super) fn take_small_appends(jobs: &mut Vec<Job>, large: usize) -> Vec<Job> {
    let is_large = |job: &Job| record_bytes(job).is_some_and(|bytes| bytes >= large);
    if !jobs.iter().any(is_large) {
        return Vec::new();
    }
    let movable = jobs.iter().map_while(record_bytes).count();
    let mut overtaken = SmallVec::<_, 8>::new();
    let small = jobs.extract_if(..movable, |job| {
        if is_large(job) {
            overtaken.push(job.group);
        }
        !overtaken.contains(&job.group)
    });
    small.collect()
}

/// The size in bytes of the entries that `job` appends. `None` unless the job is an append, and each of its entries is
/// a command with records.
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
