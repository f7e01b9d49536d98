//! Distinguishes a bad record, which the handler refuses, from a broken handler that refuses everything.
//!
//! A refusal is undecided until other deliveries show whose fault it is. The record is at fault if the handler accepts
//! another record, or if there is no other record to try. The handler is at fault if it refuses too many different
//! records in a row.

use std::time::Instant;

/// Who is at fault when the handler refuses a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Blame {
    /// The record is at fault: the handler has refused it before, and has accepted other records since.
    Record,
    /// The handler is at fault: it has refused too many different records in a row.
    Run,
    /// Not known yet. The outcomes of other deliveries will decide.
    Undecided,
}

/// Counts the records that the handler has accepted and refused. It reads no clock: the caller passes the time.
#[derive(Debug, Default)]
pub struct Refusals {
    limit: u32,
    accepted: u64,
    /// The number of different records that the handler has refused since it last accepted one.
    in_a_row: u32,
    /// Set while the handler, rather than the records, is blamed for refusing records. Holds the time since when it has
    /// been blamed, and the reason for its last refusal.
    fault: Option<(Instant, String)>,
    /// When the handler last accepted a record after such a fault.
    recovered: Option<Instant>,
}

impl Refusals {
    /// Creates a tracker that blames the handler once it has refused `limit` different records in a row.
    pub fn new(limit: u32) -> Self {
        Self {
            limit,
            ..Self::default()
        }
    }

    /// Counts an accepted record. This shows that the handler works, so the caller can treat the records that were
    /// refused before as bad.
    pub fn accept(&mut self, now: Instant) {
        self.accepted += 1;
        self.in_a_row = 0;
        if self.fault.take().is_some() {
            self.recovered = Some(now);
        }
    }

    /// Whether a delivery that began at `started` may have reached a broken handler that works again by now. Its
    /// refusal says nothing about its records.
    pub fn is_outdated(&self, started: Instant) -> bool {
        self.recovered.is_some_and(|recovered| started < recovered)
    }

    /// Counts that the handler has refused a record, and decides which of the two is at fault. [`Blame::Run`] blames
    /// the handler, both for this refusal and for all earlier ones that were still undecided.
    ///
    /// The caller keeps `mark` with the record, initially as `None`. This method sets it to the number of records
    /// accepted so far. If the record is refused again, `mark` shows whether the handler accepted others in between.
    pub fn refuse(&mut self, mark: &mut Option<u64>, reason: &str, now: Instant) -> Blame {
        match mark.replace(self.accepted) {
            Some(before) if before < self.accepted && self.fault.is_none() => return Blame::Record,
            Some(_) => {}
            None => self.in_a_row = self.in_a_row.saturating_add(1),
        }
        if self.in_a_row < self.limit {
            return Blame::Undecided;
        }
        let since = self.fault.take().map_or(now, |(since, _)| since);
        self.fault = Some((since, format!("it refuses every record: {reason}")));
        Blame::Run
    }

    /// If the handler refuses all records: since when it has done so, and the reason.
    pub fn fault(&self) -> Option<(Instant, &str)> {
        self.fault.as_ref().map(|(since, reason)| (*since, reason.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_different_records_in_a_row_blame_the_run() {
        let mut refusals = Refusals::new(2);
        let mut marks = [None; 3];
        let now = Instant::now();
        let mut refuse = |refusals: &mut Refusals, record: usize| refusals.refuse(&mut marks[record], "400", now);
        assert_eq!(refuse(&mut refusals, 0), Blame::Undecided);
        assert_eq!(refuse(&mut refusals, 0), Blame::Undecided);
        assert_eq!(refuse(&mut refusals, 1), Blame::Run);
        assert_eq!(refuse(&mut refusals, 0), Blame::Run);
        refusals.accept(now);
        assert_eq!(refuse(&mut refusals, 0), Blame::Record);
        assert_eq!(refuse(&mut refusals, 1), Blame::Record);
        assert_eq!(refuse(&mut refusals, 2), Blame::Undecided);
        assert_eq!(refusals.fault(), None);
    }

    #[test]
    fn a_refusal_from_before_the_recovery_is_outdated() {
        let mut refusals = Refusals::new(2);
        let start = Instant::now();
        let later = start + std::time::Duration::from_secs(1);
        refusals.refuse(&mut None, "400", start);
        refusals.accept(later);
        assert!(!refusals.is_outdated(start), "the handler was never blamed");
        while refusals.refuse(&mut None, "400", start) != Blame::Run {}
        refusals.accept(later);
        assert!(refusals.is_outdated(start) && !refusals.is_outdated(later));
    }

    #[test]
    fn a_second_outage_blames_no_record_of_the_first() {
        let mut refusals = Refusals::new(2);
        let mut mark = None;
        let now = Instant::now();
        refusals.refuse(&mut mark, "400", now);
        refusals.accept(now);
        refusals.refuse(&mut None, "400", now);
        refusals.refuse(&mut None, "400", now);
        assert_eq!(refusals.refuse(&mut mark, "400", now), Blame::Run);
    }
}
