//! A record whose acceptance was confirmed is never delivered again. A queue moves past a record only if a worker has
//! accepted the record, if the record has a dead letter, or if it was deleted.

use super::{Checked, check};
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::PartitionId;

const NAME: &str = "queues";

/// A partition and an offset. Each topic has one queue.
pub type RecordId = (PartitionId, i64);

#[derive(Default)]
pub struct Queues {
    /// The acceptances that were sent, and not refused.
    tried: BTreeMap<RecordId, i32>,
    /// When each acceptance was confirmed.
    confirmed: BTreeMap<RecordId, u64>,
    /// Records that were passed without an acceptance.
    given_up: BTreeSet<RecordId>,
}

impl Queues {
    /// A worker has got a record, for a request that it sent at `requested`.
    pub fn deliver(&self, record: RecordId, requested: u64) -> Checked {
        let confirmed = self.confirmed.get(&record);
        check(NAME, confirmed.is_none_or(|at| *at >= requested), || {
            format!("{record:?} returns after its acceptance at {confirmed:?}")
        })
    }

    /// A worker sends an acceptance (1), or learns that it was refused (-1).
    pub fn try_accept(&mut self, records: &[RecordId], change: i32) {
        for record in records {
            *self.tried.entry(*record).or_default() += change;
        }
    }

    pub fn confirm(&mut self, record: RecordId, now: u64) -> Checked {
        check(NAME, self.confirmed.insert(record, now).is_none(), || {
            format!("the acceptance of {record:?} is confirmed twice")
        })
    }

    /// The start of a queue lies behind these records, which are still stored.
    pub fn pass(&mut self, records: impl Iterator<Item = RecordId>) {
        self.given_up
            .extend(records.filter(|record| self.tried.get(record).is_none_or(|count| *count == 0)));
    }

    /// Checks the queue at the end of the simulation. `dead_letters` are the records that have a dead letter.
    pub fn end(&self, dead_letters: &BTreeSet<RecordId>) -> Checked {
        let lost = self.given_up.difference(dead_letters).next();
        check(NAME, lost.is_none(), || {
            format!("{lost:?} is neither accepted nor a dead letter")
        })?;
        let both = dead_letters.iter().find(|record| self.confirmed.contains_key(record));
        check(NAME, both.is_none(), || {
            format!("{both:?} is accepted and a dead letter")
        })
    }
}
