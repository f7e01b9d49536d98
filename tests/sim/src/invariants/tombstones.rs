//! A consumer of the compacted topic misses no key and no deletion, whichever replicas it reads.
//!
//! Once any member has served a value, each member serves the key's tombstone for the topic's tombstone retention time.
//! The check therefore covers every consumer that could have combined two of the responses.

use super::compaction::{self, record};
use super::{Checked, check};
use std::collections::BTreeMap;

const NAME: &str = "tombstones";

/// No key returns after so many offsets.
const KEY_SPAN: i64 = 120;

#[derive(Default)]
pub struct Tombstones {
    /// By key: when the last fetch was sent that returned a value.
    served: BTreeMap<String, u64>,
}

impl Tombstones {
    /// A fetch that was sent at `sent` has returned a record.
    pub fn read(&mut self, offset: i64, found: (Option<&[u8]>, Option<&[u8]>), sent: u64) -> Checked {
        let (key, value) = record(offset);
        let is_right = compaction::is_record(offset, found);
        if value.is_some() {
            self.served.insert(key, sent);
        }
        check(NAME, is_right, || format!("a wrong record is served at {offset}"))
    }

    /// A response has left an offset out. Tombstones must stay for `promised` milliseconds.
    pub fn skip(&self, offset: i64, now: u64, promised: u64) -> Checked {
        let key = compaction::key(offset);
        if (offset + 1..offset + KEY_SPAN).any(|later| compaction::key(later) == key) {
            return Ok(());
        }
        let (key, value) = record(offset);
        check(NAME, value.is_none(), || {
            format!("the last value of key {key} at {offset} is left out")
        })?;
        let Some(age) = self.served.get(&key).map(|served| now - served) else {
            return Ok(());
        };
        check(NAME, age >= promised, || {
            format!("the tombstone of key {key} at {offset} is left out, {age} ms after a value was served")
        })
    }
}
