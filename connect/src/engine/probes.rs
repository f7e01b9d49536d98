//! Chooses the records for trial deliveries (probes) while the handler's circuit breaker is open.
//!
//! Bad records often come in a row, and each failed probe is followed by a pause. If probes took the records in order,
//! the good records behind such a row would wait for all those pauses.

use super::item::Item;
use crate::deliver::{Breaker, Outage};
use crate::ledger::MAX_KEYS;
use crate::scheduler::Scheduler;

/// Takes the next record to deliver. While the circuit breaker is open, its trial deliveries rotate between the newest
/// untried record, a random untried record, and the next record in normal order.
pub(super) fn take(scheduler: &mut Scheduler<Item>, breaker: &Breaker) -> Option<Item> {
    let is_untried = |item: &Item| item.failures.is_none();
    let chosen = match breaker.failed_probes().map(|(count, _)| count % 3) {
        Some(0) => scheduler.take_chosen(is_untried, |count| count - 1),
        Some(1) => scheduler.take_chosen(is_untried, |count| rand::random_range(0..count)),
        _ => None,
    };
    chosen.or_else(|| scheduler.take())
}

/// How many additional keys may have unfinished records in each partition, beyond the usual limit `MAX_KEYS`. While the
/// circuit breaker is open, reading further ahead lets its trial deliveries reach past a long sequence of bad records.
pub(super) fn read_ahead(breaker: &Breaker) -> usize {
    match breaker.failed_probes() {
        Some((count, Outage::Unclear)) => count * MAX_KEYS,
        _ => 0,
    }
}
