//! Retention and lookups by append time, with a clock that is set back and forth.

use super::*;
use proptest::prelude::{prop, prop_assert_eq, proptest};
use std::time::{Duration, Instant};
use storage::fs::MemoryFs;

const DAY: i64 = 24 * 60 * 60 * 1000;

/// A log with one batch for each of these days. Seven batches fill a segment.
fn written_on(days: &[i64]) -> (impl Sized, Arc<PartitionLog>) {
    let fs: Arc<dyn FileSystem> = Arc::new(MemoryFs::new(1));
    let logs = open(&fs, &config("/logs"), &[]);
    let log = logs.partition(id(0));
    for (offset, day) in (0..).map(Offset).zip(days) {
        log.append(batch(offset, 1, 500, 1, log.advance_clock(offset, day * DAY), 5));
    }
    (logs, log)
}

proptest! {
    #[test]
    fn a_segment_expires_with_its_latest_record(days in prop::collection::vec(1..30i64, 1..30), today in 1..45i64) {
        let (_logs, log) = written_on(&days);
        let expired = days.chunks(7).take_while(|days| days.iter().all(|day| day + 7 < today));
        let start = log.retention_start(today * DAY, Some(7 * DAY as u64), None);
        prop_assert_eq!(start, Offset(expired.flatten().count() as i64));
    }

    #[test]
    fn a_lookup_by_append_time_skips_no_record(days in prop::collection::vec(1..30i64, 1..30), start in 0..10i64) {
        let (_logs, log) = written_on(&days);
        log.trim(Offset(start));
        for since in 0..31 {
            let first = (start..days.len() as i64).find(|offset| days[*offset as usize] >= since);
            prop_assert_eq!(log.offset_since(since * DAY).unwrap(), first.map(Offset));
        }
    }
}

#[test]
fn a_clock_that_was_ahead_does_not_stop_retention() {
    const RETAIN_MS: u64 = 60_000;
    let (_logs, log) = written_on(&[365, 1]);
    log.roll_if(2 * DAY, Some(RETAIN_MS), None);
    assert_eq!(log.retention_start(2 * DAY, Some(RETAIN_MS), None), Offset(0));
    log.state.lock().segments[0].closed_at = Some(Instant::now() - Duration::from_millis(RETAIN_MS + 1));
    assert_eq!(log.retention_start(2 * DAY, Some(RETAIN_MS), None), Offset(2));
}
