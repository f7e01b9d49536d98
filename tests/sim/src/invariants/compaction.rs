//! Every replica of a compacted partition gives the same table as all of its records would: no key is lost, and no
//! deleted key is back. One producer writes the partition, so each record follows from its offset.
//!
//! Some records are stored without a key, as if the topic had not been compacted then. Half of these are TessariQL
//! messages, whose `BY` field is their key. The others have no key at all, and must stay.

use super::{Checked, check};
use partition_log::Offset;
use partition_log::PartitionLog;
use record::{RecordReader, split_batches};
use std::collections::BTreeMap;

const NAME: &str = "compaction";

/// The topic's `BY` field.
pub const KEY_FIELD: &str = "k";

/// Whether the record at an offset is stored without a key.
pub fn is_keyless(offset: i64) -> bool {
    (4..8).contains(&(offset % 40))
}

/// The key of the record at an offset. Keys go out of use, so old records must survive. A record without any key is
/// like one whose key never returns.
pub fn key(offset: i64) -> i64 {
    if is_keyless(offset) && offset % 2 == 0 {
        return -offset;
    }
    offset / 17 + offset * offset % 7
}

/// Key and value of the record at an offset.
pub fn record(offset: i64) -> (String, Option<String>) {
    let key = key(offset);
    let value = match (is_keyless(offset), key) {
        (true, 0..) => Some(format!(r#"{{"{KEY_FIELD}":{key},"n":{offset:>280}}}"#)),
        (true, _) => Some(format!(r#"{{"n":{offset:>280}}}"#)),
        (false, _) => (offset % 3 != 0).then(|| format!("{offset:>300}")),
    };
    (key.to_string(), value)
}

/// Whether `found` are the stored key and value of the record at an offset.
pub fn is_record(offset: i64, found: (Option<&[u8]>, Option<&[u8]>)) -> bool {
    let (key, value) = record(offset);
    found
        == (
            (!is_keyless(offset)).then_some(key.as_bytes()),
            value.as_deref().map(str::as_bytes),
        )
}

/// Checks a replica that has all records so far. The records from `kept_from` on were written after compaction was
/// switched off, so none of them may be missing.
pub fn replica(log: &PartitionLog, kept_from: Option<i64>, node: u128) -> Checked {
    if let (Some(from), Ok(offsets)) = (kept_from, offsets(log)) {
        let missing = (from..log.log_end().0).find(|offset| offsets.binary_search(offset).is_err());
        check(NAME, missing.is_none(), || {
            format!("node {node} has removed {missing:?}, but must keep all from {from} on")
        })?;
    }
    let table = |offsets: &mut dyn Iterator<Item = i64>| {
        let mut table: BTreeMap<String, i64> = offsets.map(|offset| (record(offset).0, offset)).collect();
        table.retain(|_, offset| record(*offset).1.is_some());
        table
    };
    let expected = table(&mut (0..log.log_end().0));
    let found = offsets(log).map(|offsets| table(&mut offsets.into_iter()));
    check(NAME, found.as_ref().is_ok_and(|found| *found == expected), || {
        format!(
            "node {node} has {:?} instead of {expected:?}",
            found.map_err(|error| error.to_string())
        )
    })
}

fn offsets(log: &PartitionLog) -> anyhow::Result<Vec<i64>> {
    let mut offsets = Vec::new();
    let mut at = Offset(0);
    while at < log.log_end() {
        let slice = log.read(at, 1 << 20)?;
        for batch in split_batches(slice.load()?) {
            let (_, batch) = batch?;
            let mut records = RecordReader::new(&batch, 1 << 20)?;
            while let Some(found) = records.next()? {
                let is_right = is_record(found.offset.0, (found.key, found.value));
                anyhow::ensure!(is_right, "a wrong record at offset {}", found.offset);
                offsets.push(found.offset.0);
            }
        }
        at = slice.next;
    }
    Ok(offsets)
}
