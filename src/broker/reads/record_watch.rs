//! Waits for new records in partitions, whichever members lead them.

use crate::{Broker, RemoteReader, Subscription};
use cluster::catalog::Topic;
use partition_log::Offset;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::PartitionId;
use tokio::sync::watch;

/// Watches some partitions for new records and for leader changes.
pub struct RecordWatch<'b> {
    local: Subscription,
    remote: &'b RemoteReader,
    routes: watch::Receiver<u64>,
}

impl Broker {
    /// Watches these partitions. Call it before reading them, so that no append is missed.
    pub fn watch_records(&self, partitions: &[PartitionId]) -> RecordWatch<'_> {
        RecordWatch {
            routes: self.routes().changed(),
            local: self.local.subscribe(partitions),
            remote: &self.remote,
        }
    }
}

impl RecordWatch<'_> {
    /// Waits for new records. `ends` lists each partition with the offset of the next record that the caller wants.
    /// Resolves when one of those records may exist, when a leader changes, or after `wait`. The caller then reads
    /// again.
    pub async fn wait(mut self, ends: Vec<(Arc<Topic>, u32, Offset)>, wait: Duration) {
        tokio::select! {
            () = self.local.changed() => {}
            () = self.remote.wait_for_records(ends, wait) => {}
            _ = self.routes.changed() => {}
            () = tokio::time::sleep(wait) => {}
        }
    }
}
