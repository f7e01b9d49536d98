//! Records what clients wrote, and when it was acknowledged. A restored store is compared with this ledger.
//!
//! Each register has one writer. A restore point can therefore have only the last value that was acknowledged before
//! its backup round, or a value that was attempted later.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// A number that a client changes. It is 0 while its object does not exist. Topics have their short names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Register {
    /// The start of a topic's first partition.
    Start(&'static str),
    /// Its end. Each record of such a topic follows from its offset.
    End(&'static str),
    /// The committed offset of a group in the first partition.
    CommittedOffset {
        topic: &'static str,
        group: &'static str,
    },
    /// The start of a topic's only queue in the second partition.
    QueueStart(&'static str),
    Retention(&'static str),
    /// The only quota of the store.
    Quota,
}

impl Register {
    pub fn topic(self) -> Option<&'static str> {
        match self {
            Self::Start(topic)
            | Self::End(topic)
            | Self::CommittedOffset { topic, .. }
            | Self::QueueStart(topic)
            | Self::Retention(topic) => Some(topic),
            Self::Quota => None,
        }
    }
}

struct Write {
    value: i64,
    tried: u64,
    acknowledged: Option<u64>,
}

#[derive(Default)]
pub struct Ledger {
    writes: BTreeMap<Register, Vec<Write>>,
}

impl Ledger {
    pub fn attempt(&mut self, register: Register, value: i64, now: u64) {
        let write = Write {
            value,
            tried: now,
            acknowledged: None,
        };
        self.writes.entry(register).or_default().push(write);
    }

    /// The last attempt is acknowledged.
    pub fn acknowledge(&mut self, register: Register, now: u64) {
        let last = self.writes.get_mut(&register).and_then(|writes| writes.last_mut());
        last.expect("an attempt").acknowledged = Some(now);
    }

    /// Ends the checks of a topic whose loss was reported to the operator.
    pub fn forget(&mut self, topic: &str) {
        self.writes.retain(|register, _| register.topic() != Some(topic));
    }

    pub fn registers(&self) -> Vec<Register> {
        self.writes.keys().copied().collect()
    }

    /// The values that a register may have had within a period, in their order. There is at least one.
    pub fn values(&self, register: Register, period: RangeInclusive<u64>) -> Vec<i64> {
        let writes = self.writes.get(&register).map_or(&[][..], Vec::as_slice);
        let is_earlier = |write: &Write| write.acknowledged.is_some_and(|at| at < *period.start());
        let (first, later) = match writes.iter().rposition(is_earlier) {
            Some(at) => (writes[at].value, &writes[at + 1..]),
            None => (0, writes),
        };
        let later = later.iter().filter(|write| write.tried <= *period.end());
        [first].into_iter().chain(later.map(|write| write.value)).collect()
    }
}
