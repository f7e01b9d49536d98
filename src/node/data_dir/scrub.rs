//! The scrubber for the files that are read only when the node starts: the write-ahead log, the checkpoint, and small
//! files such as `node` and `cluster`. Without this scrubber, damage in these files could stay unnoticed until several
//! members are affected.
//!
//! To repair damage, the node rewrites the small files and the checkpoint from memory, and stops using a damaged
//! segment of the write-ahead log. If that fails, the member restarts and rejoins its store as a new node (see
//! `rejoin`).

use crate::data_dir::adoption::CLUSTER;
use crate::data_dir::node_file::NodeFile;
use crate::data_dir::open::{Damaged, is_disk_error, mark_damage};
use crate::data_dir::{META, NODE, has_checksum};
use anyhow::Context;
use broker::ScrubConfig;
use partition_log::Logs;
use prometheus_client::metrics::counter::Counter;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use storage::fs::{self, FileSystem};
use storage::meta::MetaStore;
use storage::threads::blocking;
use storage::wal::Wal;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// The maximum number of bytes that are read from the data directory's `cluster` file.
const SMALL_FILE_BYTES: u64 = 4096;
/// How long to wait for the ranges to purge their Raft entries from a damaged segment of the write-ahead log.
const PURGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Receives a description of any known damage that would prevent the node from restarting from its current files.
pub type DataDirDamage = watch::Receiver<Option<String>>;

pub(crate) struct DataDirScrubber {
    pub files: Arc<dyn FileSystem>,
    pub dir: PathBuf,
    pub node_file: NodeFile,
    pub wal: Arc<Wal>,
    pub meta: Arc<MetaStore>,
    pub logs: Arc<Logs>,
    pub config: ScrubConfig,
    pub rounds: Counter,
}

impl DataDirScrubber {
    /// Scrubs in rounds until the future is dropped. Reports damage that can't be repaired to `damage`.
    pub async fn run(self, damage: watch::Sender<Option<String>>) {
        let scrubber = Arc::new(self);
        let mut cluster_file = scrubber.restore_small_files(None).await;
        sleep(scrubber.config.pause / 2).await;
        loop {
            let begun = Instant::now();
            cluster_file = scrubber.restore_small_files(cluster_file).await;
            let found = match scrubber.verify().await.map_err(mark_damage) {
                Ok(()) => None,
                Err(error) if is_damage(&error) => Some(format!("{error:#}")),
                Err(error) => {
                    tracing::warn!(error = format!("{error:#}"), "can't verify the data directory now");
                    damage.borrow().clone()
                }
            };
            if let (None, Some(found)) = (damage.send_replace(found.clone()), found) {
                tracing::error!("{found}");
            }
            scrubber.rounds.inc();
            scrubber.config.rest(begun).await;
        }
    }

    /// Verifies and repairs the checkpoint and the write-ahead log. Fails if damage could not be repaired.
    async fn verify(self: &Arc<Self>) -> anyhow::Result<()> {
        let scrubber = self.clone();
        let checkpoint = blocking(move || scrubber.verify_checkpoint()).await?;
        let log = self.verify_log().await;
        checkpoint.and(log)
    }

    fn verify_checkpoint(&self) -> anyhow::Result<()> {
        let damage = match self.meta.verify().context(META).map_err(mark_damage) {
            Err(error) if is_damage(&error) => error,
            verified => return verified,
        };
        tracing::warn!(error = %damage.root_cause(), "the checkpoint is damaged: rewriting it");
        self.meta.rewrite().map_err(|error| {
            tracing::warn!(%error, "can't rewrite the checkpoint");
            damage
        })
    }

    async fn verify_log(&self) -> anyhow::Result<()> {
        for seq in self.wal.segments() {
            let wal = self.wal.clone();
            match blocking(move || wal.verify_segment(seq)).await? {
                Ok(bytes) => self.config.throttle(bytes).await,
                Err(error) if fs::is_shortage(&error) => return Err(error.into()),
                Err(damage) => {
                    let mut damaged = self.wal.damaged_segments();
                    let released = damaged.wait_for(|damaged| !damaged.contains(&seq));
                    timeout(PURGE_TIMEOUT, released).await.map_err(|_| damage)??;
                }
            }
        }
        let wal = self.wal.clone();
        let sync_extents = self.logs.sync_job(Vec::new());
        let small_files = blocking(move || {
            wal.restore_anchor()?;
            wal.verify_extent_lists();
            if wal.extents().has_damaged_sums() {
                sync_extents()
            } else {
                Ok(())
            }
        });
        Ok(small_files.await??)
    }

    /// Rewrites the `node` and `cluster` files if they are damaged. `known` is the intact content of the `cluster`
    /// file, as returned by the previous call. It stays valid because that file never changes once it exists.
    async fn restore_small_files(self: &Arc<Self>, known: Option<Vec<u8>>) -> Option<Vec<u8>> {
        let scrubber = self.clone();
        let restored = blocking(move || {
            scrubber.restore_node_file();
            scrubber.restore_cluster_file(known)
        });
        restored.await.unwrap_or_default()
    }

    fn restore_node_file(&self) {
        let version = self.meta.version();
        // Persist the store version first. If it has risen since the last checkpoint, the `node` file still has the old
        // version, which would be mistaken for damage.
        let is_stored = version.persist().and_then(|()| {
            self.node_file
                .with_version(version.get())
                .is_stored(&*self.files, &self.dir)
        });
        let is_damaged = is_stored.map_or_else(|error| !fs::is_shortage(&error), |is_stored| !is_stored);
        if is_damaged {
            self.log_rewrite(NODE, version.rewrite());
        }
    }

    fn restore_cluster_file(&self, known: Option<Vec<u8>>) -> Option<Vec<u8>> {
        let path = self.dir.join(CLUSTER);
        let found = match fs::read(&*self.files, &path, SMALL_FILE_BYTES) {
            Err(error) if fs::is_shortage(&error) => return known,
            found => found.ok(),
        };
        let Some(content) = &known else {
            return found.filter(|found| has_checksum(found));
        };
        if found != known {
            self.log_rewrite(CLUSTER, fs::replace(&*self.files, &path, content));
        }
        known
    }

    fn log_rewrite(&self, name: &str, written: io::Result<()>) {
        let error = written.err().map(tracing::field::display);
        tracing::warn!(file = %self.dir.join(name).display(), error, "the file is damaged: rewriting it");
    }
}

fn is_damage(error: &anyhow::Error) -> bool {
    let is_missing = error.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::NotFound);
    error.is::<Damaged>() || is_missing || is_disk_error(error)
}
