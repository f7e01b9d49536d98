//! Chooses the records that probe a handler while its breaker is open.
//!
//! Bad records often come in a row. If probes took them in order, good records would wait one pause for each bad one.

use super::item::Item;
use crate::deliver::{Breaker, Outage};
use crate::ledger::MAX_KEYS;
use crate::scheduler::Scheduler;

/// Takes the next record to deliver. Probes rotate between the newest untried record, a random untried record, and the
/// scheduler's usual choice.
pub(super) fn take(scheduler: &mut Scheduler<Item>, breaker: &Breaker) -> Option<Item> {
    let is_untried = |item: &Item| item.failures.is_none();
    let chosen = match breaker.failed_probes().map(|(count, _)| count % 3) {
        Some(0) => scheduler.take_chosen(is_untried, |count| count - 1),
        Some(1) => scheduler.take_chosen(is_untried, |count| rand::random_range(0..count)),
        _ => None,
    };
    chosen.or_else(|| scheduler.take())
}

/// How many more keys than usual each partition reads, so that probes can reach past a long sequence of bad records.
pub(super) fn read_ahead(breaker: &Breaker) -> usize {
    match breaker.failed_probes() {
        Some((count, Outage::Unclear)) => count * MAX_KEYS,
        _ => 0,
    }
}
