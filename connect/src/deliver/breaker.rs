//! Stops deliveries to a run that takes none, so that its records wait instead of failing one by one.

use std::time::{Duration, Instant};

/// Failures in a row that open the breaker.
const FAILURE_THRESHOLD: u32 = 5;

/// Stops deliveries to a run that takes none. While it is open, one delivery at a time probes the run. Pure: times are
/// given to it.
#[derive(Debug)]
pub struct Breaker {
    base: Duration,
    max: Duration,
    failures: u32,
    open: Option<Open>,
}

/// Why the run takes no records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outage {
    /// It may end by itself.
    Passing,
    /// A person must change something. The breaker opens at once.
    Misconfigured,
}

#[derive(Debug)]
struct Open {
    since: Instant,
    reason: String,
    pause: Duration,
    next_probe: Instant,
    probing: bool,
}

impl Breaker {
    /// A closed breaker that probes every `base`. For a wrong address or credentials, the pause doubles up to `max`.
    pub fn new(base: Duration, max: Duration) -> Self {
        Self {
            base,
            max,
            failures: 0,
            open: None,
        }
    }

    /// Whether a delivery may start. While the breaker is open, `true` begins the probe.
    pub fn admit(&mut self, now: Instant) -> bool {
        match &mut self.open {
            None => true,
            Some(open) if open.probing || now < open.next_probe => false,
            Some(open) => {
                open.probing = true;
                true
            }
        }
    }

    /// The run answered, whatever it said of the record. Returns whether the breaker was open.
    pub fn answered(&mut self) -> bool {
        self.failures = 0;
        self.open.take().is_some()
    }

    /// The run failed. Returns whether this opened the breaker.
    pub fn failed(&mut self, now: Instant, reason: &str, outage: Outage, pause: Option<Duration>) -> bool {
        self.failures = self.failures.saturating_add(1);
        if let Some(open) = &mut self.open {
            reason.clone_into(&mut open.reason);
            // Deliveries that had begun before the breaker opened also end here. They are no probes.
            if open.probing {
                open.probing = false;
                // Other failures may depend on the record, and a healthy key may be next in line.
                open.pause = match outage {
                    Outage::Misconfigured => (open.pause * 2).min(self.max),
                    Outage::Passing => self.base,
                };
                open.next_probe = now + open.pause.max(pause.unwrap_or_default());
            }
            return false;
        }
        if outage == Outage::Passing && self.failures < FAILURE_THRESHOLD {
            return false;
        }
        let wait = self.base.max(pause.unwrap_or_default());
        self.open = Some(Open {
            since: now,
            reason: reason.to_owned(),
            pause: self.base,
            next_probe: now + wait,
            probing: false,
        });
        true
    }

    /// The probe ended without news of the run. The next one may start at once.
    pub fn abandoned(&mut self) {
        if let Some(open) = &mut self.open {
            open.probing = false;
        }
    }

    /// Since when the breaker is open, and why.
    pub fn open(&self) -> Option<(Instant, &str)> {
        self.open.as_ref().map(|open| (open.since, open.reason.as_str()))
    }

    /// When the next probe may start, if one is due.
    pub fn next_probe(&self) -> Option<Instant> {
        self.open
            .as_ref()
            .filter(|open| !open.probing)
            .map(|open| open.next_probe)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn five_failures_in_a_row_leave_one_probe_at_a_time() {
        let start = Instant::now();
        let mut breaker = Breaker::new(SECOND, SECOND * 60);
        for _ in 0..4 {
            assert!(!breaker.failed(start, "503", Outage::Passing, None));
        }
        assert!(!breaker.answered());
        for _ in 0..4 {
            breaker.failed(start, "503", Outage::Passing, None);
        }
        assert!(breaker.admit(start));
        assert!(breaker.failed(start, "503", Outage::Passing, None));
        assert!(!breaker.admit(start));
        assert!(breaker.admit(start + SECOND));
        assert!(!breaker.admit(start + SECOND), "one probe at a time");
        breaker.failed(start + SECOND, "503", Outage::Passing, None);
        assert_eq!(breaker.next_probe(), Some(start + SECOND * 2));
        assert!(breaker.admit(start + SECOND * 2));
        breaker.failed(start + SECOND * 2, "401", Outage::Misconfigured, None);
        assert_eq!(breaker.next_probe(), Some(start + SECOND * 4), "the pause doubles");
        assert!(breaker.answered());
        assert!(breaker.admit(start + SECOND * 3));
    }

    #[test]
    fn a_wrong_address_stops_deliveries_at_once() {
        let start = Instant::now();
        let mut breaker = Breaker::new(SECOND, SECOND);
        assert!(breaker.failed(start, "401", Outage::Misconfigured, None));
        assert_eq!(breaker.open().unwrap().1, "401");
    }

    #[test]
    fn late_failures_of_earlier_deliveries_postpone_no_probe() {
        let start = Instant::now();
        let mut breaker = Breaker::new(SECOND, SECOND * 60);
        breaker.failed(start, "401", Outage::Misconfigured, None);
        for _ in 0..60 {
            breaker.failed(start, "401", Outage::Misconfigured, None);
        }
        assert!(breaker.admit(start + SECOND));
    }
}
