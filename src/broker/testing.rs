//! Brokers for the tests of this crate and of its users: real ranges, with files in memory.

pub mod member;
pub mod replicated;
pub mod spread;
pub mod store;

use crate::reads::fetch::FetchFrom;
use crate::{AccessError, DiskAccess, LocalReader, PartitionOffsets, ReadLimit};
use cluster::catalog::Topic;
use partition_log::{Offset, Slice};

impl LocalReader {
    /// Fetches at least one batch, like a client that sends no leader epochs. May block on the disk.
    pub fn read_for_test(
        &self,
        topic: &Topic,
        index: u32,
        offset: Offset,
        max_bytes: usize,
    ) -> Result<(PartitionOffsets, Slice), AccessError> {
        let from = FetchFrom {
            offset,
            max_bytes,
            leader_epoch: -1,
            last_fetched_epoch: -1,
        };
        let fetched = self.fetch(
            topic,
            index,
            &from,
            ReadLimit::at_least_one(max_bytes),
            DiskAccess::Wait,
        )?;
        let fetched = fetched.expect("a read that waits for the disk has a result");
        Ok((fetched.offsets, fetched.slice))
    }
}
