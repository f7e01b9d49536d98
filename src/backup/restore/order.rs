//! Plans the download requests of a restore, so that all backup runs that share an object are read together.
//!
//! Each partition must get its runs in offset order. Reading the objects from oldest to newest would not achieve that,
//! because merging runs puts old offsets into a new object. So the objects are sorted topologically: an object should
//! come after those that hold earlier offsets of the same partitions.

use crate::manifest::{ObjectId, Run};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// If two backup runs in an object are at most this many bytes apart, one request reads both and the bytes between
/// them.
const MAX_GAP_BYTES: u64 = 1 << 20;

/// A byte range of one object in the bucket, which a restore reads with a single request.
#[derive(Clone)]
pub(super) struct Span {
    pub object: ObjectId,
    pub bytes: Range<u64>,
    /// The backup runs in this byte range, each with the index of its partition in the argument of [`plan`].
    pub runs: Vec<(usize, Run)>,
}

impl Span {
    pub fn size(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }
}

/// The backup runs in one object that are not yet assigned to a download request.
#[derive(Default)]
struct Unplanned {
    /// The partitions whose next backup run is in this object. A partition's runs are restored in offset order.
    ready: Vec<usize>,
    /// The number of backup runs in this object that must wait, because the download of an earlier run of the same
    /// partition is not planned yet.
    blocked: usize,
}

impl Unplanned {
    /// The sort key for choosing the object to download next, lowest first. It prefers objects whose backup runs can
    /// all be restored now, because any other object must be read again later. Ties go to the object with more runs
    /// that can be restored now.
    fn rank(&self) -> (bool, Reverse<usize>) {
        (self.blocked > 0, Reverse(self.ready.len()))
    }
}

/// Returns the byte ranges to download for all backup runs of `partitions`, ordered so that each partition gets its
/// runs in offset order.
pub(super) fn plan(partitions: &[Vec<Run>]) -> Vec<Span> {
    let mut objects: BTreeMap<ObjectId, Unplanned> = BTreeMap::new();
    for run in partitions.iter().flatten() {
        objects.entry(run.object).or_default().blocked += 1;
    }
    let mut rest: Vec<&[Run]> = partitions.iter().map(Vec::as_slice).collect();
    let mut advanced: Vec<usize> = (0..partitions.len()).collect();
    let mut candidates = BTreeSet::new();
    let mut spans = Vec::new();
    loop {
        for partition in advanced {
            let Some(next) = rest[partition].first() else { continue };
            let unplanned = objects.entry(next.object).or_default();
            candidates.remove(&(unplanned.rank(), next.object));
            unplanned.blocked -= 1;
            unplanned.ready.push(partition);
            candidates.insert((unplanned.rank(), next.object));
        }
        let Some((_, object)) = candidates.pop_first() else {
            return spans;
        };
        advanced = std::mem::take(&mut objects.entry(object).or_default().ready);
        advanced.sort_by_key(|partition| rest[*partition][0].position);
        for &partition in &advanced {
            add_run(&mut spans, partition, rest[partition][0]);
            rest[partition] = &rest[partition][1..];
        }
    }
}

fn add_run(spans: &mut Vec<Span>, partition: usize, run: Run) {
    let end = run.position + run.bytes;
    if let Some(last) = spans.last_mut()
        && last.object == run.object
        && (last.bytes.start..=last.bytes.end + MAX_GAP_BYTES).contains(&run.position)
    {
        last.bytes.end = last.bytes.end.max(end);
        last.runs.push((partition, run));
    } else {
        spans.push(Span {
            object: run.object,
            bytes: run.position..end,
            runs: vec![(partition, run)],
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plans a restore, checks the order of its runs, and returns the object of each request. `partitions` has the
    /// object of each run.
    fn requests(partitions: &[&[u64]], distance: u64) -> Vec<u64> {
        let mut all = Vec::new();
        for (place, objects) in (0..).zip(partitions) {
            let runs = objects.iter().map(|&number| Run {
                object: ObjectId { number, random: 0 },
                position: place * distance,
                bytes: 1,
                ..Run::default()
            });
            all.push(Vec::from_iter(runs));
        }
        let spans = plan(&all);
        let mut stored = vec![Vec::new(); all.len()];
        for (partition, run) in spans.iter().flat_map(|span| &span.runs) {
            stored[*partition].push(*run);
        }
        assert_eq!(stored, all);
        spans.iter().map(|span| span.object.number).collect()
    }

    #[test]
    fn each_object_is_read_once_also_after_a_merge() {
        assert_eq!(requests(&[&[9, 2, 3], &[2, 3], &[3], &[]], 1), [9, 2, 3]);
    }

    #[test]
    fn objects_that_wait_for_each_other_are_read_in_parts() {
        assert_eq!(requests(&[&[1, 2], &[2, 1], &[2, 1]], 1), [2, 1, 2]);
    }

    #[test]
    fn a_large_gap_is_not_read() {
        assert_eq!(requests(&[&[1], &[1]], 2 * MAX_GAP_BYTES), [1, 1]);
    }
}
