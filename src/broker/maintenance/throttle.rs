//! Limits the background work that rewrites segments: compaction, repair, and relocation (copying records out of the
//! write-ahead log).

use crate::ranges::LocalRange;
use partition_log::{Logs, RewriteError, RewriteResult};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::PartitionId;
use storage::threads;
use tokio_util::sync::CancellationToken;

/// The maximum rate at which background rewrites read segments. It leaves most of the disk's bandwidth to clients.
const BYTES_PER_SECOND: f64 = 200e6;

#[derive(Clone)]
pub(crate) struct Throttle {
    pub logs: Arc<Logs>,
    pub stop: CancellationToken,
}

impl Throttle {
    /// Like [`Self::steady`], but the returned function interrupts the rewrite of a segment in two more cases:
    ///
    /// - New damage is found in any log. The repair then need not wait for the rewrite.
    /// - `partition` is damaged, and another replica can repair it. Rewriting a damaged segment could produce a valid
    ///   index that lacks the batches' append times. That would hide the damage, and no repair would restore the times.
    pub fn yielding(
        &self,
        replica: &LocalRange,
        partition: PartitionId,
    ) -> impl Fn(usize) -> RewriteResult<()> + Send + use<> {
        let throttle = self.steady(replica);
        let logs = self.logs.clone();
        let known = logs.damage_found();
        let has_other_replicas = replica.range.members().len() > 1;
        move |bytes| {
            if logs.damage_found() != known || (has_other_replicas && logs.is_damaged(partition)) {
                return Err(RewriteError::Interrupted);
            }
            throttle(bytes)
        }
    }

    /// Returns a function to call with the size of each read while a segment is rewritten. That function sleeps to
    /// limit the read rate. It fails if the node is stopping, or if the disk is almost full.
    pub fn steady(&self, replica: &LocalRange) -> impl Fn(usize) -> RewriteResult<()> + Clone + Send + use<> {
        let stop = self.stop.clone();
        let logs = self.logs.clone();
        // Rewriting a segment may use three quarters of the disk's headroom, because its purpose is to free space. The
        // last quarter is left for Raft commands that free space, such as deletions.
        let reserve = replica.range.space().headroom / 4;
        move |bytes: usize| {
            threads::sleep(Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND));
            match logs.volume_space()?.free {
                _ if stop.is_cancelled() => Err(RewriteError::Interrupted),
                free if free < reserve => Err(RewriteError::Failed(io::ErrorKind::StorageFull.into())),
                _ => Ok(()),
            }
        }
    }
}
