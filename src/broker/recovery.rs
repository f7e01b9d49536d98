//! Extends `tessaridb unsafe-recover` to the child of a split in progress.
//!
//! The child may not exist yet when the command runs. It would later inherit its parent's voters, including the lost
//! ones, and could never elect a leader. So the command leaves a row in the metadata store. When the child first
//! starts, it finds that row and makes this node its only voter.

use super::checkpoint::range_marker;
use cluster::raft::{HostError, RangeHost};
use std::io;
use storage::ids::RangeId;
use storage::meta::{Change, MetaError, MetaStore};

const RECOVERING: &str = "recovering";

/// Records that `child`, the new range of a split in progress, must start with this node as its sole voter. This is for
/// `unsafe-recover`, which makes this node the sole voter of the parent range.
///
/// # Errors
/// The metadata store can't be written.
pub fn recover_child(meta: &MetaStore, child: RangeId) -> Result<(), MetaError> {
    meta.write(vec![Change::put(RECOVERING, child.0.to_be_bytes(), [])])
}

/// Makes this node the sole voter of `range` if [`recover_child`] has requested that. The range must not be running.
pub(super) async fn finish(host: &RangeHost, meta: &MetaStore, range: RangeId) -> Result<(), HostError> {
    let key = range.0.to_be_bytes();
    if meta.get(RECOVERING, &key).map_err(io::Error::other)?.is_none() {
        return Ok(());
    }
    // Become the sole voter only if this node has a checkpoint of the range. Without one, this node is only receiving a
    // new replica of a range that other members already have.
    if let Some(marker) = range_marker(meta, range).map_err(io::Error::other)? {
        tracing::warn!(%range, "the child of a recovered range continues with this node alone");
        host.force_sole_voter(range, Some(&marker)).await?;
    }
    Ok(meta
        .write(vec![Change::delete(RECOVERING, key)])
        .map_err(io::Error::other)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkpoint::CheckpointRows;
    use cluster::raft::{HostConfig, child_marker};
    use std::collections::BTreeSet;
    use std::path::Path;
    use std::sync::Arc;
    use storage::fs::MemoryFs;
    use storage::ids::NodeId;
    use tokio_util::sync::CancellationToken;

    #[tokio::test(flavor = "multi_thread")]
    async fn only_the_child_of_a_recovered_range_continues_alone() {
        let files = Arc::new(MemoryFs::new(1));
        let me = NodeId(1);
        let host = RangeHost::open(files.clone(), Path::new("/wal"), me, HostConfig::default());
        let host = host.await.unwrap();
        let meta = MetaStore::open(files, Path::new("/meta")).unwrap();
        let marker = child_marker(1, [me, NodeId(2)].into());
        recover_child(&meta, RangeId(5)).unwrap();
        for (child, voters) in [(RangeId(5), vec![me]), (RangeId(6), vec![me, NodeId(2)])] {
            let rows = CheckpointRows::new(child, marker.clone());
            rows.write(&meta, &CancellationToken::new()).unwrap();
            finish(&host, &meta, child).await.unwrap();
            let replica = host.surviving_replica(child, Some(&marker)).unwrap();
            assert_eq!(replica.voters, [BTreeSet::from_iter(voters)]);
            finish(&host, &meta, child).await.unwrap();
            assert_eq!(
                host.surviving_replica(child, Some(&marker)).unwrap(),
                replica,
                "only once"
            );
        }
    }
}
