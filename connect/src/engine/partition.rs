//! One partition while this process owns it.

use super::group::Callbacks;
use crate::ledger::Ledger;
use crate::scheduler::OrderingKey;
use rdkafka::consumer::base_consumer::PartitionQueue;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;
use tokio::task::AbortHandle;

/// One partition while this process owns it.
pub(super) struct Partition {
    pub topic: Arc<str>,
    pub number: i32,
    pub ledger: Ledger,
    /// Records that librdkafka has fetched.
    pub queue: PartitionQueue<Callbacks>,
    /// Memory of the records that were read and are not finished, in bytes.
    pub bytes: usize,
    /// Running deliveries.
    pub in_flight: HashMap<OrderingKey, AbortHandle>,
    /// First offset behind the last record that `read_committed` may read, if the cluster reported it.
    pub end: Option<i64>,
    /// Everything up to the end was read. Behind the last record there may be transaction markers, which count as
    /// offsets.
    pub at_end: bool,
    /// What was committed last.
    pub committed: Option<(i64, String)>,
    /// It is being given up: nothing more is read.
    pub leaving: bool,
    /// Its topic was recreated with fewer partitions. librdkafka keeps it assigned, but the cluster refuses its commits.
    pub absent: bool,
    /// When a record of it was last finished, or it had none to deliver.
    pub progress: Instant,
}

impl Partition {
    /// Offsets that are not finished. Unknown until the cluster reported the end of the partition.
    pub fn lag(&self) -> Option<i64> {
        match (self.at_end || self.absent) && self.ledger.open() == 0 {
            true => Some(0),
            false => self.end.map(|end| (end - self.ledger.frontier()).max(0)),
        }
    }
}
