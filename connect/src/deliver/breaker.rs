//! A circuit breaker: pauses deliveries to a handler that accepts nothing, so that records wait instead of failing one
//! by one.

use std::time::{Duration, Instant};

/// The circuit breaker opens after this many failed deliveries in a row.
const FAILURE_THRESHOLD: u32 = 5;
/// Shortens the first pause after the circuit breaker opens: the usual pause is divided by this number. This applies
/// only if the failures may come from a few bad records, in which case the handler may still be working.
const FIRST_PAUSE_DIVISOR: u32 = 64;

/// A circuit breaker for the handler. While it is open, only one delivery at a time is admitted, as a probe. It reads
/// no clock: the caller passes the time.
#[derive(Debug)]
pub struct Breaker {
    base: Duration,
    failures: u32,
    /// The end of the longest pause that the handler has requested in the current series of failures.
    requested_until: Option<Instant>,
    open: Option<Open>,
}

/// Why the handler accepts no records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outage {
    /// The handler is down or overloaded.
    Unavailable,
    /// It is unknown whether the handler is broken or the delivered records are bad. The first trial deliveries
    /// therefore use short pauses, so that a good record can soon show that the handler works.
    Unclear,
}

#[derive(Debug)]
struct Open {
    since: Instant,
    reason: String,
    pause: Duration,
    next_probe: Instant,
    probing: bool,
    failed_probes: usize,
    outage: Outage,
}

impl Breaker {
    /// Creates a closed circuit breaker. While the breaker is open, `base` is the usual pause between trial deliveries.
    pub fn new(base: Duration) -> Self {
        Self {
            base,
            failures: 0,
            requested_until: None,
            open: None,
        }
    }

    /// Whether a delivery may start now. An open circuit breaker admits one trial delivery (a probe) at a time. Once
    /// this call has admitted a probe, the probe counts as in flight.
    pub fn admit(&mut self, now: Instant) -> bool {
        let is_due = self.next_probe().is_some_and(|due| now >= due);
        let Some(open) = &mut self.open else { return true };
        open.probing |= is_due;
        is_due
    }

    /// Closes the breaker because the handler responded to a delivery that began at `started`, whether or not it
    /// accepted the record. Returns whether this has ended an outage.
    ///
    /// A handler that reports itself as down or overloaded may still finish the deliveries that it had begun. Their
    /// responses do not close the breaker.
    pub fn on_response(&mut self, started: Instant) -> bool {
        let is_older = |open: &Open| open.outage == Outage::Unavailable && started < open.since;
        if self.open.as_ref().is_some_and(is_older) {
            return false;
        }
        self.failures = 0;
        self.requested_until = None;
        self.open.take().is_some()
    }

    /// Counts a failed delivery. `pause` is the minimum wait that the handler requested. Returns whether this failure
    /// opened the circuit breaker, which pauses deliveries.
    pub fn failed(&mut self, now: Instant, reason: &str, outage: Outage, pause: Option<Duration>) -> bool {
        self.failures = self.failures.saturating_add(1);
        self.requested_until = self.requested_until.max(pause.map(|pause| now + pause));
        if let Some(open) = &mut self.open {
            reason.clone_into(&mut open.reason);
            // Deliveries that began before the breaker opened may still fail afterwards. They do not count as failed
            // trial deliveries (probes).
            if open.probing {
                open.probing = false;
                open.failed_probes += 1;
                open.outage = outage;
                // The pause between trial deliveries never grows beyond the configured `base` pause. A trial may fail
                // because its record is bad, although the handler works. A longer pause would then only delay the good
                // records.
                open.pause = match outage {
                    Outage::Unclear => (open.pause * 2).min(self.base),
                    Outage::Unavailable => self.base,
                };
                open.next_probe = now + open.pause;
            }
            return false;
        }
        if self.failures < FAILURE_THRESHOLD {
            return false;
        }
        let first_pause = match outage {
            Outage::Unclear => self.base / FIRST_PAUSE_DIVISOR,
            Outage::Unavailable => self.base,
        };
        self.open = Some(Open {
            since: now,
            reason: reason.to_owned(),
            pause: first_pause,
            next_probe: now + first_pause,
            probing: false,
            failed_probes: 0,
            outage,
        });
        true
    }

    /// Ends a probe (a trial delivery while the breaker is open) that did not show whether the handler works. The next
    /// probe may start at once.
    pub fn abandoned(&mut self) {
        if let Some(open) = &mut self.open {
            open.probing = false;
        }
    }

    /// Since when the breaker is open, and why.
    pub fn open(&self) -> Option<(Instant, &str)> {
        self.open.as_ref().map(|open| (open.since, open.reason.as_str()))
    }

    /// How many trial deliveries (probes) have failed since the breaker opened, and the kind of outage that the latest
    /// failure suggests. `None` while the breaker is closed.
    pub fn failed_probes(&self) -> Option<(usize, Outage)> {
        self.open.as_ref().map(|open| (open.failed_probes, open.outage))
    }

    /// When the next trial delivery (probe) may start. `None` if the circuit breaker is closed, or a probe is in
    /// flight.
    pub fn next_probe(&self) -> Option<Instant> {
        let open = self.open.as_ref().filter(|open| !open.probing)?;
        self.requested_until.max(Some(open.next_probe))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn five_failures_in_a_row_leave_one_probe_at_a_time() {
        let start = Instant::now();
        let mut breaker = Breaker::new(SECOND);
        for _ in 0..4 {
            assert!(!breaker.failed(start, "503", Outage::Unavailable, None));
        }
        assert!(!breaker.on_response(start));
        for _ in 0..4 {
            breaker.failed(start, "503", Outage::Unavailable, None);
        }
        assert!(breaker.admit(start));
        assert!(breaker.failed(start, "503", Outage::Unavailable, None));
        assert!(!breaker.admit(start));
        assert!(breaker.admit(start + SECOND));
        assert!(!breaker.admit(start + SECOND), "one probe at a time");
        breaker.failed(start + SECOND, "503", Outage::Unavailable, None);
        assert_eq!(breaker.next_probe(), Some(start + SECOND * 2));
        assert!(breaker.admit(start + SECOND * 2));
        assert!(breaker.on_response(start + SECOND * 2));
        assert!(breaker.admit(start + SECOND * 3));
    }

    #[test]
    fn a_requested_pause_holds_against_older_successes_and_shorter_requests() {
        let start = Instant::now();
        let now = start + SECOND;
        let mut breaker = Breaker::new(SECOND);
        breaker.failed(now, "429", Outage::Unavailable, Some(SECOND * 10));
        while !breaker.failed(now, "429", Outage::Unavailable, None) {}
        assert!(!breaker.on_response(start));
        assert!(!breaker.admit(now + SECOND * 9));
        breaker.failed(now + SECOND * 2, "429", Outage::Unavailable, Some(SECOND * 10));
        assert!(!breaker.admit(now + SECOND * 11));
        assert!(breaker.admit(now + SECOND * 12));
        assert!(breaker.on_response(now + SECOND * 12));
    }

    #[test]
    fn probes_begin_quickly_and_never_pause_for_longer_than_the_base() {
        let mut now = Instant::now();
        let mut breaker = Breaker::new(SECOND * 64);
        while !breaker.failed(now, "403", Outage::Unclear, None) {}
        for seconds in [1, 2, 4, 8, 16, 32, 64, 64] {
            now += SECOND * seconds;
            assert_eq!(breaker.next_probe(), Some(now));
            assert!(breaker.admit(now));
            breaker.failed(now, "403", Outage::Unclear, None);
        }
    }

    #[test]
    fn late_failures_of_earlier_deliveries_postpone_no_probe() {
        let start = Instant::now();
        let mut breaker = Breaker::new(SECOND);
        breaker.failed(start, "401", Outage::Unclear, None);
        for _ in 0..60 {
            breaker.failed(start, "401", Outage::Unclear, None);
        }
        assert!(breaker.admit(start + SECOND / FIRST_PAUSE_DIVISOR));
    }
}
