//! Replicas of a partition hold the same bytes, as far as both hold any.

use super::{Checked, check};
use partition_log::Offset;
use partition_log::PartitionLog;
use record::BatchHeader;
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::{NodeId, RangeId};

const NAME: &str = "replicas";

#[derive(Default)]
pub struct Replicas {
    /// What the batch at an offset comes to, and on which node.
    batches: BTreeMap<(u32, i64), (u64, u128)>,
}

impl Replicas {
    /// A node holds a batch.
    pub fn hold(&mut self, partition: u32, base: i64, sum: u64, node: u128) -> Checked {
        let (known, by) = *self.batches.entry((partition, base)).or_insert((sum, node));
        check(NAME, known == sum, || {
            format!("partition {partition}: the batch at {base} is another on node {node} than on node {by}")
        })
    }

    /// Called when a node can't read an offset. Another replica must still have the offset intact.
    pub fn unreadable(&self, partition: u32, offset: Offset, may_be_intact_elsewhere: bool) -> Checked {
        check(NAME, may_be_intact_elsewhere, || {
            format!("partition {partition}: no intact replica of offset {offset} is left")
        })
    }

    /// Checks that a node can read its whole replica, after all faults have healed and the store has settled.
    pub fn readable(&self, log: &PartitionLog, node: u128) -> Checked {
        let first_offset = |offset| {
            let batch = log.read(offset, 0)?.load()?;
            anyhow::Ok(BatchHeader::parse(&batch)?.base_offset)
        };
        (log.log_start().0..log.log_end().0).map(Offset).try_for_each(|offset| {
            let first = first_offset(offset);
            let has_it = first.as_ref().is_ok_and(|first| *first <= offset);
            check(NAME, has_it, || {
                format!("node {node} reads {first:?} for offset {offset}")
            })
        })
    }

    /// Checks the result after a node has compared the digests of all replicas.
    pub fn agree(&self, diverged: &BTreeSet<(NodeId, RangeId)>) -> Checked {
        check(NAME, diverged.is_empty(), || {
            format!("the states of {diverged:?} differ from the others")
        })
    }

    /// A node has repaired so many segments. Repairs must not hide damage that the product itself does.
    pub fn repaired(&self, segments: u64, was_damaged: bool, node: u128) -> Checked {
        check(NAME, was_damaged || segments == 0, || {
            format!("node {node} repaired {segments} segments of a healthy disk")
        })
    }

    /// Everything has healed and settled: where each replica ends.
    pub fn end(&self, partition: u32, ends: &BTreeMap<u128, (i64, i64)>) -> Checked {
        let mut all = ends.values();
        let first = all.next();
        check(NAME, all.all(|end| Some(end) == first), || {
            format!("partition {partition}: log starts and ends are {ends:?}")
        })
    }
}
