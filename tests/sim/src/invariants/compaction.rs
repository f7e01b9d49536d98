//! Every replica of a compacted partition gives the same table as all of its records would: no key is lost, and no
//! deleted key is back. One producer writes the partition, so each record follows from its offset.

use super::{Checked, check};
use partition_log::Offset;
use partition_log::PartitionLog;
use record::{RecordReader, split_batches};
use std::collections::BTreeMap;

const NAME: &str = "compaction";

/// The key of the record at an offset. Keys go out of use, so old records must survive.
pub fn key(offset: i64) -> i64 {
    offset / 17 + offset * offset % 7
}

/// Key and value of the record at an offset.
pub fn record(offset: i64) -> (String, Option<String>) {
    let value = (offset % 3 != 0).then(|| format!("{offset:>300}"));
    (key(offset).to_string(), value)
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
                let (key, value) = record(found.offset.0);
                let is_right = (found.key, found.value) == (Some(key.as_bytes()), value.as_deref().map(str::as_bytes));
                anyhow::ensure!(is_right, "a wrong record at offset {}", found.offset);
                offsets.push(found.offset.0);
            }
        }
        at = slice.next;
    }
    Ok(offsets)
}
