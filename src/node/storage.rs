//! Opens the files of a node, and tells damage from other errors.

use super::folder::metadata_store;
use super::{ranges, settings};
use crate::broker::log_checkpoints;
use crate::config::Config;
use crate::log::Logs;
use cluster::fs::FileSystem;
use cluster::ids::NodeId;
use cluster::meta::{MetaError, MetaStore};
use cluster::peer::Peers;
use cluster::raft::{HostError, RangeHost};
use cluster::wal::OpenError;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The write-ahead log, the checkpoint and the partition logs. No range runs yet.
pub(super) struct Storage {
    pub host: RangeHost,
    pub meta: Arc<MetaStore>,
    pub logs: Arc<Logs>,
}

impl Storage {
    /// Verifies the write-ahead log and the checkpoint. Only then it cuts the partition logs back to the checkpoint.
    /// After an error, nothing is left open.
    pub async fn open(
        files: Arc<dyn FileSystem>,
        dir: &Path,
        node: NodeId,
        config: &Config,
        peers: Option<Peers>,
    ) -> anyhow::Result<Self> {
        let wal = dir.join("wal");
        let host = RangeHost::open_with_peers(files.clone(), &wal, node, settings::host(config), peers).await?;
        let rest = async {
            let meta = metadata_store(files.clone(), dir, &host, node)?;
            ranges::remove_rest(&host, &meta).await?;
            let logs = Logs::open(files, settings::log(config, dir, &host), log_checkpoints(&meta)?)?;
            anyhow::Ok((meta, logs))
        };
        match rest.await {
            Ok((meta, logs)) => Ok(Self { host, meta, logs }),
            Err(error) => {
                host.shutdown().await;
                Err(error)
            }
        }
    }
}

/// Marks an error of opening a folder whose files are damaged, missing or outdated.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("this node's folder is damaged")]
pub(super) struct Damaged;

/// An error that [`mark_damage`] takes for damage.
pub(super) fn damage(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Marks an error of opening a folder as [`Damaged`], unless its cause lies outside of the files.
pub(super) fn mark_damage(error: anyhow::Error) -> anyhow::Error {
    let is_damage = |cause: &(dyn std::error::Error + 'static)| {
        let kind = cause.downcast_ref().map(io::Error::kind);
        matches!(kind, Some(io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof))
            || matches!(cause.downcast_ref(), Some(OpenError::Corrupt(_)))
            || matches!(cause.downcast_ref(), Some(HostError::Log(OpenError::Corrupt(_))))
            || matches!(cause.downcast_ref(), Some(MetaError::Corrupt(_)))
    };
    if error.chain().any(is_damage) {
        error.context(Damaged)
    } else {
        error
    }
}
