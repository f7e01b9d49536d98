//! What was acknowledged is read, once, in order. An idempotent producer tries until it is acknowledged, so all its
//! records are read. Of another producer, no refused record is read, and one with an unknown outcome is stored before
//! the next acknowledged one, or never.

use super::{Checked, check};
use std::collections::{BTreeMap, BTreeSet};

const NAME: &str = "acknowledged";
/// Name of the invariant for producers without idempotence.
const ATTEMPTS: &str = "attempts";

/// A record of a producer: its partition, the producer, its number.
pub type Record = (u32, u32, u64);

/// What a producer without idempotence knows about a record, unless it is acknowledged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Attempt {
    Unknown,
    Refused,
}

#[derive(Default)]
pub struct Acknowledged {
    /// Offsets that were acknowledged.
    acknowledged: BTreeMap<Record, i64>,
    /// The records of producers without idempotence.
    attempts: BTreeMap<Record, Attempt>,
    /// Records of each partition, in the order they were read.
    read: BTreeMap<u32, Vec<(i64, u32, u64)>>,
    /// The next number of each producer in each partition.
    next: BTreeMap<(u32, u32), u64>,
}

impl Acknowledged {
    pub fn attempt(&mut self, record: Record, attempt: Attempt) {
        self.attempts.insert(record, attempt);
    }

    /// Checks the records of producers without idempotence, once all is read.
    pub fn check_attempts(&self) -> Checked {
        let mut seen = BTreeSet::new();
        let mut last_acknowledged = BTreeMap::new();
        for (partition, read) in &self.read {
            for (offset, producer, number) in read {
                let record = (*partition, *producer, *number);
                let Some(attempt) = self.attempts.get(&record) else {
                    continue;
                };
                let what = |fault: &str| {
                    format!("partition {partition} offset {offset}: record {number} of producer {producer} {fault}")
                };
                check(ATTEMPTS, *attempt != Attempt::Refused, || what("was refused"))?;
                check(ATTEMPTS, seen.insert(record), || {
                    what("was sent once, and is stored twice")
                })?;
                let last = last_acknowledged.entry((partition, producer)).or_insert(0);
                check(ATTEMPTS, *last <= *number, || {
                    what(&format!("follows the acknowledged record {last}"))
                })?;
                if self.acknowledged.contains_key(&record) {
                    *last = *number;
                }
            }
        }
        Ok(())
    }

    /// A producer got the offset of a stored record.
    pub fn acknowledge(&mut self, record: Record, offset: i64) -> Checked {
        let before = self.acknowledged.insert(record, offset);
        check(NAME, before.is_none_or(|before| before == offset), || {
            format!("{record:?} was acknowledged at {before:?} and at {offset}")
        })
    }

    /// Checks that no offset was acknowledged for two records. That proves a loss before all is read.
    pub fn check_distinct_offsets(&self) -> Checked {
        let mut records = BTreeMap::new();
        self.acknowledged.iter().try_for_each(|(record, offset)| {
            let first = *records.entry((record.0, offset)).or_insert(record);
            check(NAME, first == record, || {
                format!("both {first:?} and {record:?} were acknowledged at {offset}")
            })
        })
    }

    /// A partition's only reader read a record, going on where it was.
    pub fn read(&mut self, partition: u32, offset: i64, producer: u32, number: u64) -> Checked {
        let read = self.read.entry(partition).or_default();
        let expected = read.last().map_or(0, |(offset, ..)| offset + 1);
        check(NAME, offset == expected, || {
            format!("partition {partition}: {offset} was read after {}", expected - 1)
        })?;
        read.push((offset, producer, number));
        if self.attempts.contains_key(&(partition, producer, number)) {
            return Ok(());
        }
        let next = self.next.entry((partition, producer)).or_default();
        let wanted = *next;
        *next = number + 1;
        check(NAME, number == wanted, || {
            let kind = if number < wanted { "again" } else { "too early" };
            format!(
                "partition {partition} offset {offset}: record {number} of producer {producer} comes {kind}, {wanted} \
                 is next"
            )
        })
    }

    /// Number of records acknowledged.
    pub fn count(&self) -> usize {
        self.acknowledged.len()
    }

    /// All was read that will be; `sent`: how many records each producer sent to each partition.
    pub fn end(&self, sent: &BTreeMap<(u32, u32), u64>) -> Checked {
        for ((partition, producer), sent) in sent {
            let next = self.next.get(&(*partition, *producer)).copied().unwrap_or(0);
            check(NAME, next == *sent, || {
                format!(
                    "partition {partition}: {next} records of producer {producer} were read, of {sent} \
                     acknowledged ones"
                )
            })?;
        }
        for ((partition, producer, number), offset) in &self.acknowledged {
            let read = self.read.get(partition).and_then(|read| read.get(*offset as usize));
            check(NAME, read == Some(&(*offset, *producer, *number)), || {
                format!(
                    "partition {partition}: record {number} of producer {producer} was acknowledged at {offset}, \
                     where {read:?} was read"
                )
            })?;
        }
        Ok(())
    }
}
