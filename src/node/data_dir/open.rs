//! Opens the files of a node, and distinguishes damage from other errors.

use crate::data_dir::{META, metadata_store};
use crate::{StoreSettings, ranges};
use broker::{log_checkpoints, range_marker};
use cluster::catalog::CatalogMachine;
use cluster::peer::Peers;
use cluster::raft::{HostError, RangeHost};
use partition_log::{LogConfig, Logs};
use std::io;
use std::path::Path;
use std::sync::Arc;
use storage::fs::FileSystem;
use storage::ids::{NodeId, SYSTEM_RANGE};
use storage::machine::Machine;
use storage::meta::{MetaError, MetaStore};
use storage::wal::OpenError;

/// The opened files of a node, before any range is started: the write-ahead log, the checkpoint and the partition logs.
pub struct Storage {
    /// The host of the ranges, which owns the write-ahead log.
    pub host: RangeHost,
    /// The metadata store, which holds the checkpoint.
    pub meta: Arc<MetaStore>,
    pub logs: Arc<Logs>,
}

impl Storage {
    /// Verifies the write-ahead log and the checkpoint, and only then truncates the partition logs to the checkpoint.
    ///
    /// # Errors
    /// [`Damaged`], or an I/O error. No file is left open.
    pub async fn open(
        files: Arc<dyn FileSystem>,
        dir: &Path,
        node: NodeId,
        settings: &StoreSettings,
        peers: Option<Peers>,
    ) -> anyhow::Result<Self> {
        check_directories(&*files, dir).map_err(|error| mark_damage(error.into()))?;
        let wal = dir.join("wal");
        let host = RangeHost::open_with_peers(files.clone(), &wal, node, settings.host.clone(), peers).await;
        let host = host.map_err(|error| mark_damage(error.into()))?;
        let rest = async {
            let meta = metadata_store(files.clone(), dir, &host, node)?;
            ranges::finish_removals(&host, &meta).await?;
            check_is_current(&host, &meta, dir)?;
            let log_config = LogConfig {
                extents: Some(host.wal().extents()),
                ..settings.log.clone()
            };
            let logs = Logs::open(files, log_config, log_checkpoints(&meta)?)?;
            host.watch_writes(logs.write_timer());
            anyhow::Ok((meta, logs))
        };
        match rest.await {
            Ok((meta, logs)) => Ok(Self { host, meta, logs }),
            Err(error) => {
                host.shutdown().await;
                Err(mark_damage(error))
            }
        }
    }

    /// Stops all ranges, and closes the files.
    pub async fn close(self) {
        self.host.shutdown().await;
        let closed = storage::threads::blocking(move || {
            self.logs.close();
            if let Err(error) = self.meta.version().persist() {
                tracing::warn!(%error, "can't write the store version to the data directory; the log still has it");
            }
            self.meta.close();
        });
        if closed.await.is_err() {
            tracing::error!("closing the partition logs or the checkpoint failed");
        }
    }
}

/// Awaits `step`, a part of the node's start that waits for the other members.
///
/// # Errors
/// `step` failed. Or a sync failed meanwhile: the node then stops writing to its disk, and `step` could never finish.
pub async fn while_writing<T>(host: &RangeHost, step: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::select! {
        biased;
        done = step => done,
        why = host.failed() => anyhow::bail!("this node no longer writes: {why}"),
    }
}

/// Fails if one of the data directory's subdirectories has been replaced by a file.
fn check_directories(files: &dyn FileSystem, dir: &Path) -> io::Result<()> {
    for subdirectory in ["wal", "wal/extents", "topics"].map(|name| dir.join(name)) {
        // Try to open a nonexistent path inside the subdirectory. That fails with `NotADirectory` if the subdirectory
        // is really a file. This test needs no directory listing, and follows symbolic links.
        let below = files.open(&subdirectory.join("absent"));
        if below.is_err_and(|error| error.kind() == io::ErrorKind::NotADirectory) {
            return Err(damage(format!("{} is not a directory", subdirectory.display())));
        }
    }
    Ok(())
}

/// Fails if the write-ahead log no longer has the entries that directly follow the checkpoint. Recovery would otherwise
/// truncate the partition logs to the checkpoint, and then be unable to replay the removed records.
fn check_is_current(host: &RangeHost, meta: &Arc<MetaStore>, dir: &Path) -> anyhow::Result<()> {
    for range in host.ranges_in_log() {
        let marker = match range {
            SYSTEM_RANGE => CatalogMachine::open(meta.clone())?.recovered(),
            range => range_marker(meta, range)?,
        };
        if !host.continues(range, marker.as_deref())? {
            let why = format!("{} is older than the write-ahead log", dir.join(META).display());
            return Err(damage(why).into());
        }
    }
    Ok(())
}

/// Marks an error that occurs while opening a data directory, if its cause is a damaged, missing or outdated file.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("this node's data directory is damaged")]
pub struct Damaged;

/// Creates an error that [`mark_damage`] classifies as damage.
pub(crate) fn damage(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Whether the disk or its file system has reported a failed read or write (`EIO` or `EBADMSG`).
pub(crate) fn is_disk_error(error: &anyhow::Error) -> bool {
    io_causes(error).any(|cause| matches!(cause.raw_os_error(), Some(libc::EIO | libc::EBADMSG)))
}

/// Whether a node's start failed because of a disk error or a full disk. Such an error leaves it unknown whether the
/// files are intact.
pub(crate) fn may_hide_damage(error: &anyhow::Error) -> bool {
    is_disk_error(error) || io_causes(error).any(storage::fs::is_full)
}

fn io_causes(error: &anyhow::Error) -> impl Iterator<Item = &io::Error> {
    error.chain().filter_map(|cause| match cause.downcast_ref() {
        Some(HostError::Log(OpenError::Io(error)) | HostError::Io(error)) => Some(error),
        _ => cause.downcast_ref(),
    })
}

/// Takes an error from opening a data directory. If the content of the files caused it, adds [`Damaged`] as its
/// context.
pub(crate) fn mark_damage(error: anyhow::Error) -> anyhow::Error {
    let is_damage = |cause: &(dyn std::error::Error + 'static)| {
        let kind = cause.downcast_ref().map(io::Error::kind);
        matches!(kind, Some(io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof))
            || matches!(cause.downcast_ref(), Some(OpenError::Corrupt(_)))
            || matches!(cause.downcast_ref(), Some(HostError::Log(OpenError::Corrupt(_))))
            || matches!(cause.downcast_ref(), Some(MetaError::Corrupt(_)))
    };
    if !error.is::<Damaged>() && error.chain().any(is_damage) {
        error.context(Damaged)
    } else {
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::catalog::CatalogCommand;
    use cluster::raft::{HostConfig, Start};
    use storage::fs::MemoryFs;
    use storage::machine::Payload;

    /// Regression: a member whose sync failed while it joined waited for the catalog for ever, and was never restarted.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_start_ends_if_a_sync_fails() {
        let disk = MemoryFs::new(1);
        let files = disk.for_process();
        let dir = Path::new("/data");
        files.create_dir(dir).unwrap();
        let meta = Arc::new(MetaStore::open(files.clone(), &dir.join(META)).unwrap());
        let host = RangeHost::open(files, &dir.join("wal"), NodeId(1), HostConfig::default()).await;
        let host = host.unwrap();
        let machine = Box::new(CatalogMachine::open(meta).unwrap());
        let system = host.start(SYSTEM_RANGE, machine, Start::Bootstrap).await.unwrap();
        let step = async {
            loop {
                disk.fail_sync(0);
                let command = serde_json::to_vec(&CatalogCommand::ReadBarrier).unwrap();
                drop(system.propose(Payload::head(command)).await);
                tokio::task::yield_now().await;
            }
        };
        let error = while_writing::<()>(&host, step).await.unwrap_err();
        assert!(error.to_string().contains("no longer writes"), "{error}");
    }
}
