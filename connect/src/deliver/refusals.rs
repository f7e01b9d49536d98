//! Tells a record that the run refuses from a run that refuses everything.
//!
//! A refusal is undecided until other deliveries show whose fault it is. The record is at fault if the run accepts
//! another one, or if no other can be tried. The run is at fault if it refuses too many different records in a row.

use std::time::Instant;

/// Whose fault a refusal is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Blame {
    /// The run refused the record before, and has accepted others since.
    Record,
    /// The run accepts nothing.
    Run,
    /// Other deliveries will show.
    Undecided,
}

/// What the run has accepted and refused. Pure: times are given to it.
#[derive(Debug, Default)]
pub struct Refusals {
    limit: u32,
    accepted: u64,
    /// Different records that were refused since the last accepted one.
    in_a_row: u32,
    /// Since when the run is at fault, and what it said last.
    fault: Option<(Instant, String)>,
}

impl Refusals {
    /// The run is at fault from `limit` refusals in a row on.
    pub fn new(limit: u32) -> Self {
        Self {
            limit,
            ..Self::default()
        }
    }

    /// The run accepted a record. All undecided refusals are their records' fault.
    pub fn accept(&mut self) {
        self.accepted += 1;
        self.in_a_row = 0;
        self.fault = None;
    }

    /// The run refused a record. `mark` belongs to the record, and begins as `None`. With [`Blame::Run`], all undecided
    /// refusals are the run's fault, too.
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

    /// Since when the run refuses everything, and why.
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
        refusals.accept();
        assert_eq!(refuse(&mut refusals, 0), Blame::Record);
        assert_eq!(refuse(&mut refusals, 1), Blame::Record);
        assert_eq!(refuse(&mut refusals, 2), Blame::Undecided);
        assert_eq!(refusals.fault(), None);
    }

    #[test]
    fn a_second_outage_blames_no_record_of_the_first() {
        let mut refusals = Refusals::new(2);
        let mut mark = None;
        let now = Instant::now();
        refusals.refuse(&mut mark, "400", now);
        refusals.accept();
        refusals.refuse(&mut None, "400", now);
        refusals.refuse(&mut None, "400", now);
        assert_eq!(refusals.refuse(&mut mark, "400", now), Blame::Run);
    }
}
