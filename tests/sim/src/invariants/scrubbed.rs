//! After a round of its scrubber, a node knows all damage to its records.

use super::{Checked, check};
use partition_log::PartitionLog;

const NAME: &str = "scrubbed";

/// Checks a replica in which its node has found no damage.
pub fn replica(log: &PartitionLog, node: u128) -> Checked {
    let (mut from, end) = log.bounds();
    while from < end {
        let step = log.scrub(from);
        check(NAME, step.damage.is_none(), || {
            format!("node {node} has not noticed {:?}", step.damage)
        })?;
        from = step.next;
    }
    Ok(())
}
