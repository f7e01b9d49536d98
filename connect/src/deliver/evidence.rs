//! Decides whether a failed attempt counts against its record.
//!
//! The status alone does not show whether the record or the handler is at fault. A firewall rule and an expired token
//! both cause a 403, and a bad record and a broken database both cause a 500. Only the deliveries of other records can
//! decide: a record is at fault if it fails both before and after a period in which the handler worked.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

/// A handler that often needs retries is unreliable, so its failures are not blamed on the records. To count as
/// reliable, it must accept more than this many records at the first try for each record that needed a retry.
const DIRECT_PER_RECOVERED: u64 = 4;

/// Statistics of the records that the handler has accepted. It reads no clock: the caller passes the time.
#[derive(Debug, Default)]
pub struct Evidence {
    /// The number of deliveries that the handler accepted at the first try.
    direct: u64,
    /// Records that the handler accepted after it had failed on them. Those failures were the handler's fault.
    recovered: u64,
    /// The latest start time of any successful delivery.
    latest_start: Option<Instant>,
    /// Set to true if the failures since the last successful delivery turn out to be an outage of the handler. The
    /// `FailureMark` of each such failure shares this flag, so setting it clears all the failed records of blame.
    in_outage: Option<Arc<AtomicBool>>,
}

/// The time of a record's failure, and the handler's success counts at that time. A later comparison with the current
/// counts shows whether the handler has worked for other records since.
#[derive(Debug)]
pub struct FailureMark {
    at: Instant,
    direct: u64,
    recovered: u64,
    in_outage: Arc<AtomicBool>,
}

impl Evidence {
    /// Counts a delivery that began at `started`, and that the handler has accepted. `marks` has an entry for each
    /// of its records, which is `Some` if an earlier delivery of that record alone failed.
    ///
    /// A batch counts once. Otherwise one lucky batch would make an unreliable handler look reliable.
    pub fn accept<'a>(&mut self, started: Instant, marks: impl IntoIterator<Item = Option<&'a FailureMark>>) {
        match marks.into_iter().flatten().next() {
            Some(_) => self.recovered += 1,
            None => self.direct += 1,
        }
        self.latest_start = self.latest_start.max(Some(started));
        self.in_outage = None;
    }

    /// Notes a failed delivery. Returns a snapshot of the handler's success counts, which the caller stores with the
    /// failed record.
    pub fn fail(&mut self, now: Instant) -> FailureMark {
        FailureMark {
            at: now,
            direct: self.direct,
            recovered: self.recovered,
            in_outage: self.in_outage.get_or_insert_default().clone(),
        }
    }

    /// Ends an outage of the handler. All failures since the handler last accepted a record are blamed on the outage,
    /// and not on the records that failed.
    pub fn end_outage(&mut self) {
        if let Some(in_outage) = self.in_outage.take() {
            in_outage.store(true, Ordering::Relaxed);
        }
    }

    /// Whether the handler has accepted a delivery that began after the failure `mark`. A delivery that began earlier
    /// does not show that the handler still works: for example, the credentials may have expired in between.
    pub fn has_accepted_since(&self, mark: &FailureMark) -> bool {
        self.latest_start > Some(mark.at)
    }

    /// Whether the handler has succeeded for other records since the failure `mark`, and that failure was not part of
    /// an outage.
    pub fn has_worked_since(&self, mark: &FailureMark) -> bool {
        self.has_accepted_since(mark)
            && !mark.in_outage.load(Ordering::Relaxed)
            && self.direct - mark.direct > (self.recovered - mark.recovered) * DIRECT_PER_RECOVERED
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn only_a_delivery_that_began_after_the_failure_shows_that_the_run_works() {
        let mut evidence = Evidence::default();
        let start = Instant::now();
        let mark = evidence.fail(start + SECOND);
        evidence.accept(start, [None]);
        assert!(!evidence.has_worked_since(&mark));
        evidence.accept(start + SECOND * 2, [None]);
        assert!(evidence.has_worked_since(&mark));
    }

    #[test]
    fn a_failure_during_an_outage_is_not_the_fault_of_the_record() {
        let mut evidence = Evidence::default();
        let start = Instant::now();
        let before = evidence.fail(start);
        evidence.accept(start + SECOND, [None]);
        let during = evidence.fail(start + SECOND * 2);
        evidence.end_outage();
        evidence.accept(start + SECOND * 3, [None]);
        assert!(evidence.has_worked_since(&before));
        assert!(!evidence.has_worked_since(&during));
    }

    #[test]
    fn one_accepted_batch_does_not_make_an_unreliable_run_count_as_working() {
        let mut evidence = Evidence::default();
        let start = Instant::now();
        let mark = evidence.fail(start);
        let other = evidence.fail(start);
        evidence.accept(start + SECOND, [Some(&other)]);
        evidence.accept(start + SECOND, [None; 1000]);
        assert!(!evidence.has_worked_since(&mark));
    }

    #[test]
    fn a_run_that_fails_on_many_good_records_does_not_count_as_working() {
        let mut evidence = Evidence::default();
        let start = Instant::now();
        let mark = evidence.fail(start);
        let other = evidence.fail(start);
        evidence.accept(start + SECOND, [Some(&other)]);
        for _ in 0..=DIRECT_PER_RECOVERED {
            assert!(!evidence.has_worked_since(&mark));
            evidence.accept(start + SECOND, [None]);
        }
        assert!(evidence.has_worked_since(&mark));
    }
}
