//! The scrubber for the files that only a start reads: the write-ahead log, the checkpoint, and the small files beside
//! them. Without it, their damage would stay unknown until several members have some.
//!
//! Small files and the checkpoint are written again from memory, and the log takes a damaged segment out of use. Only if
//! that fails, a member restarts, and `rejoin` does the rest.

use crate::node::folder::adoption::CLUSTER;
use crate::node::folder::open::{Damaged, is_disk_error, mark_damage};
use crate::node::folder::{META, NODE, has_checksum};
use anyhow::Context;
use broker::ScrubConfig;
use partition_log::Logs;
use prometheus_client::metrics::counter::Counter;
use std::collections::BTreeMap;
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

/// Most bytes of a small file.
const SMALL_FILE_BYTES: u64 = 4096;
/// How long the ranges may take to purge their entries in a damaged segment.
const PURGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why the node could not start from its files as they are now, if anything is known.
pub type FolderDamage = watch::Receiver<Option<String>>;

/// The contents of small files, by name.
type SmallFiles = BTreeMap<&'static str, Vec<u8>>;

pub(in crate::node) struct FolderScrubber {
    pub files: Arc<dyn FileSystem>,
    pub dir: PathBuf,
    pub wal: Arc<Wal>,
    pub meta: Arc<MetaStore>,
    pub logs: Arc<Logs>,
    pub config: ScrubConfig,
    pub rounds: Counter,
}

impl FolderScrubber {
    /// Scrubs until it is dropped, and reports to `damage`.
    pub async fn run(self, damage: watch::Sender<Option<String>>) {
        let (scrubber, mut small) = (Arc::new(self), BTreeMap::new());
        small = scrubber.restore_small_files(small).await;
        sleep(scrubber.config.pause / 2).await;
        loop {
            let begun = Instant::now();
            small = scrubber.restore_small_files(small).await;
            let found = match scrubber.verify().await.map_err(mark_damage) {
                Ok(()) => None,
                Err(error) if is_damage(&error) => Some(format!("{error:#}")),
                Err(error) => {
                    tracing::warn!(error = format!("{error:#}"), "can't verify the folder now");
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

    /// Fails for damage that could not be repaired.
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
        tracing::warn!(error = %damage.root_cause(), "the checkpoint is damaged: writing it again");
        self.meta.rewrite().map_err(|error| {
            tracing::warn!(%error, "can't write the checkpoint again");
            damage
        })
    }

    async fn verify_log(&self) -> anyhow::Result<()> {
        for seq in self.wal.segments() {
            let wal = self.wal.clone();
            match blocking(move || wal.verify_segment(seq)).await? {
                Ok(bytes) => self.config.pace(bytes).await,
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

    /// Neither file changes while the node runs, but `cluster` may appear. `known`: their contents so far.
    async fn restore_small_files(self: &Arc<Self>, known: SmallFiles) -> SmallFiles {
        let scrubber = self.clone();
        blocking(move || scrubber.restore(known)).await.unwrap_or_default()
    }

    fn restore(&self, mut known: SmallFiles) -> SmallFiles {
        for name in [NODE, CLUSTER] {
            let path = self.dir.join(name);
            match (fs::read(&*self.files, &path, SMALL_FILE_BYTES).ok(), known.get(name)) {
                (found, None) => known.extend(found.filter(|found| has_checksum(found)).map(|found| (name, found))),
                (found, Some(content)) if found.as_ref() == Some(content) => {}
                (_, Some(content)) => {
                    let error = fs::replace(&*self.files, &path, content)
                        .err()
                        .map(tracing::field::display);
                    tracing::warn!(file = %path.display(), error, "the file is damaged: writing it again");
                }
            }
        }
        known
    }
}

fn is_damage(error: &anyhow::Error) -> bool {
    let is_missing = error.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::NotFound);
    error.is::<Damaged>() || is_missing || is_disk_error(error)
}
