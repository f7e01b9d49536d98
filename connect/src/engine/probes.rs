//! Chooses the records for trial deliveries (probes) while the handler's circuit breaker is open.
//!
//! Bad records are often consecutive, and each failed probe is followed by a pause. If probes took the records in
//! order, the good records behind the bad ones would wait for all those pauses.

use super::item::Item;
use crate::deliver::{Breaker, Outage};
use crate::ledger::MAX_KEYS;
use crate::scheduler::Scheduler;
use std::time::Instant;

/// Takes the next batch to deliver. While the circuit breaker is open, each delivery is a trial of the handler. The
/// trials cycle through three choices: the newest record that has never failed, a random record that has never failed,
/// and the next batch in normal order.
pub(super) fn take(scheduler: &mut Scheduler<Item>, breaker: &Breaker, now: Instant) -> Option<Vec<Item>> {
    let is_untried = |item: &Item| item.failures.is_none();
    let chosen = match breaker.failed_probes().map(|(count, _)| count % 3) {
        Some(0) => scheduler.take_chosen(is_untried, |count| count - 1),
        Some(1) => scheduler.take_chosen(is_untried, |count| rand::random_range(0..count)),
        _ => None,
    };
    chosen.or_else(|| scheduler.take(now))
}

/// How many additional keys may have unfinished records in each partition, beyond the usual limit `MAX_KEYS`. An open
/// circuit breaker tests the handler with trial deliveries. Reading further ahead lets these trials find a good record
/// after a long sequence of bad ones.
pub(super) fn read_ahead(breaker: &Breaker) -> usize {
    match breaker.failed_probes() {
        Some((count, Outage::Unclear)) => count * MAX_KEYS,
        _ => 0,
    }
}
