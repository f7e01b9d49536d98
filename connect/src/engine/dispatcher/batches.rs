//! What happens to a batch that the handler does not accept, and to the records that were left out of a batch.
//!
//! ```text
//!   refused:                  halve at once ------+
//!   failed:   retry -> failed again: halve -------+--> .. -> a single record, which the rules for records judge
//! ```
//!
//! A batch is halved by lowering the `max_batch` of its records, and putting them back. The scheduler then forms the
//! halves like any other batch, so the keys keep their order.

use super::{Dispatcher, note};
use crate::dead_letter::Stage;
use crate::deliver::{Failure, Outage, Verdict};
use crate::engine::item::Item;
use crate::engine::partition::Partition;
use crate::engine::work::LeftOut;
use crate::observe::Outcome;
use std::cmp::Reverse;
use std::time::{Duration, Instant};
use tessaridb_registry::DecodeError;

impl Dispatcher {
    /// Handles the failure of a batch of several records, if the handler is available. It counts against no record.
    pub(super) fn batch_failed(&mut self, mut items: Vec<Item>, verdict: &Verdict, failure: &Failure) {
        if matches!(verdict, Verdict::Failed(_) | Verdict::Misconfigured(_)) {
            self.run_failed(failure, Outage::Unclear);
        }
        if failure.retry_after.is_some() {
            return self.retry(items, failure.retry_after);
        }
        let is_refused = matches!(verdict, Verdict::Refused(_));
        let split_pause = if is_refused && self.refusals.fault().is_none() {
            Some(Duration::ZERO)
        } else if is_refused || items.iter().any(|item| item.has_failed_in_batch) {
            self.splits.admit(Instant::now())
        } else {
            None
        };
        let half = items.len().div_ceil(2);
        for item in &mut items {
            item.has_failed_in_batch = true;
            if split_pause.is_some() {
                item.max_batch = half;
            }
        }
        match split_pause {
            Some(pause) => self.hold(items, pause),
            None => self.retry(items, None),
        }
    }

    /// Takes back the records that were left out of a batch. Call this before the batch's own records are put back.
    pub(super) fn take_back(&mut self, mut left_out: Vec<(Item, LeftOut)>, partition: &mut Partition) {
        left_out.sort_by_key(|(item, _)| Reverse(item.record.offset));
        for (mut item, why) in left_out {
            let queue = item.queue;
            if let LeftOut::Undecoded(_) = why {
                partition.failed_keys.insert(queue);
            }
            if let LeftOut::Undecoded(DecodeError::Record(reason)) = &why {
                let items = std::slice::from_mut(&mut item);
                items[0].attempts = items[0].attempts.saturating_add(1);
                (self.environment.observer).attempt(items, Outcome::Undecodable(reason), Duration::ZERO);
                note(items, &Failure::because(reason));
                self.give_up(item, Stage::Decode);
                continue;
            }
            item.traced = None;
            self.scheduler.put_back(item);
            match why {
                LeftOut::Full => self.scheduler.release(queue),
                LeftOut::Undecoded(DecodeError::Missing(schema)) => {
                    self.scheduler.hold(queue, None);
                    self.schemas.wait(schema, queue);
                }
                LeftOut::Behind | LeftOut::Undecoded(DecodeError::Record(_)) => {}
            }
        }
    }
}
