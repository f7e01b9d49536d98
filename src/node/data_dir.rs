//! The data directory of a store: its lock, and the node's id.

pub(super) mod adoption;
pub(super) mod ballast;
pub(super) mod bootstrap;
pub(super) mod node_file;
pub(super) mod open;
pub(super) mod rejoin;
pub(super) mod scrub;
pub(super) mod start_checks;

use crate::config::{Config, command_advice};
use crate::data_dir::open::damage;
use anyhow::Context;
use cluster::raft::RangeHost;
use node_file::NodeFile;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use storage::fs::{self, Disk, FileSystem};
use storage::ids::NodeId;
use storage::meta::{Change, MetaStore};
use storage::wal::Wal;

/// The data directory of a store, locked by this process.
pub struct DataDir {
    pub files: Arc<dyn FileSystem>,
    pub dir: PathBuf,
    /// The lock that prevents other processes from using the data directory.
    pub lock: fs::Lock,
}

impl DataDir {
    /// Locks the data directory. A missing store is created only if the process runs as a node, or with `--create`.
    /// This keeps a command with a mistyped path from opening a new, empty store.
    ///
    /// # Errors
    /// Another process uses the data directory; it has no store and none may be created; it contains other files; or
    /// this build can't read its store version. Such a data directory is left untouched.
    pub fn claim(config: &Config) -> anyhow::Result<Self> {
        let dir = config.path.as_deref().context("a store needs a data directory")?;
        if !is_store(&Disk, dir)? && !config.is_node() && !config.script.create {
            anyhow::bail!(
                "there is no store at {}. A node creates one (--serve, --kafka or --resp), and so does --create; {}",
                dir.display(),
                command_advice(&dir.to_string_lossy())
            );
        }
        Self::claim_at(dir)
    }

    /// Like [`Self::claim`], but locks the data directory `dir`, which must already contain a store.
    pub fn claim_existing(dir: &Path) -> anyhow::Result<Self> {
        anyhow::ensure!(
            is_store(&Disk, dir)?,
            "{} is not the data directory of a node",
            dir.display()
        );
        Self::claim_at(dir)
    }

    fn claim_at(dir: &Path) -> anyhow::Result<Self> {
        node_file::check_version(dir)?;
        let dir = dir.to_path_buf();
        let files: Arc<dyn FileSystem> = Arc::new(Disk);
        storage::fs::create_private_dir(&dir).with_context(|| format!("can't create {}", dir.display()))?;
        match files.lock(&dir.join("lock")) {
            Ok(lock) => Ok(Self { files, dir, lock }),
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                anyhow::bail!(
                    "{} is in use by another process; if that is a node, connect to it with --at",
                    dir.display()
                )
            }
            Err(e) => Err(e).with_context(|| format!("can't lock {}", dir.display())),
        }
    }
}

/// Whether a data directory contains a store; `false` if it is missing or empty.
///
/// # Errors
/// The directory contains unrelated files but no store. No store may be created there, because someone who later
/// deletes the store or the unrelated files could delete both by mistake.
pub(crate) fn is_store(files: &dyn FileSystem, dir: &Path) -> anyhow::Result<bool> {
    let entries = match files.list(dir) {
        Ok(entries) => entries,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(e) => return Err(e).with_context(|| format!("can't read {}", dir.display())),
    };
    if entries
        .iter()
        .any(|entry| entry.name == NODE || AFTER_NODE.contains(&&*entry.name))
    {
        return Ok(true);
    }
    match entries.iter().find(|entry| !BEFORE_NODE.contains(&&*entry.name)) {
        // The write-ahead log may have its own volume, which outlives the rest.
        None => Ok(adoption::has_records(files, dir)),
        Some(other) => anyhow::bail!(
            "{} contains other files, such as {}, but no store: give a new or empty directory",
            dir.display(),
            other.name
        ),
    }
}

/// The file with the node's id.
pub const NODE: &str = "node";
/// The files and directories that a data directory may contain before it has a node id: leftovers of an interrupted
/// first start, and `lost+found` of a new file system.
const BEFORE_NODE: [&str; 6] = ["lock", "wal", "wal.anchor", "wal.anchor.tmp", "node.tmp", "lost+found"];
/// Files that are created only after the node id is written. Any of them proves that the data directory was in use.
const AFTER_NODE: [&str; 3] = ["cluster", META, META_ANCHOR];

/// Returns the id of the data directory's node. If the directory is new, first creates an empty write-ahead log in it,
/// and then stores the id `wanted`, or a random id if `wanted` is `None`.
///
/// # Errors
/// The errors of [`existing_node_id`]. Also fails if the stored id differs from `wanted`.
pub fn identify(files: &dyn FileSystem, dir: &Path, wanted: Option<NodeId>) -> anyhow::Result<NodeId> {
    if !is_store(files, dir)? {
        let id = wanted.unwrap_or_else(NodeId::random);
        Wal::create(files, &dir.join("wal"))?;
        replace_node_id(files, dir, id, None)?;
        return Ok(id);
    }
    let ids = read_node(files, dir)?;
    if let Some(wanted) = wanted.filter(|wanted| !ids.contains(wanted)) {
        anyhow::bail!("{} holds node {}, not {wanted}", dir.display(), ids[0]);
    }
    Ok(ids[0])
}

/// Reads the node's id from an existing data directory.
///
/// # Errors
/// Damage: the id can't be read, or the write-ahead log is missing. Without its log, the node would forget its data and
/// its votes.
pub fn existing_node_id(files: &dyn FileSystem, dir: &Path) -> anyhow::Result<NodeId> {
    Ok(read_node(files, dir)?[0])
}

/// Returns the node's current id, and the id that was configured with `--node-id`. They differ if the node has rejoined
/// its store under a new id. At a later start, `--node-id` may have either value.
fn read_node(files: &dyn FileSystem, dir: &Path) -> anyhow::Result<[NodeId; 2]> {
    if !fs::exists(files, &dir.join(NODE))? && !fs::exists(files, &dir.join(META))? {
        let why = format!(
            "{} has only a write-ahead log. Mount the volume with the other files, or empty `wal` if they are lost",
            dir.display()
        );
        return Err(damage(why).into());
    }
    let ids = NodeFile::read(files, dir)?.ids;
    Wal::check_exists(files, &dir.join("wal"))?;
    Ok(ids)
}

/// The node id of a damaged data directory. It is read from the metadata store, or else from the `node` file.
pub fn former_node_id(files: &dyn FileSystem, dir: &Path, meta: Option<&MetaStore>) -> Option<NodeId> {
    let stored = meta.and_then(|meta| meta.get(NODE, b"id").ok()??.try_into().ok());
    let stored = stored.map(|bytes| NodeId(u128::from_be_bytes(bytes)));
    stored.or_else(|| Some(NodeFile::read(files, dir).ok()?.ids[0]))
}

/// Writes `id` as the node id of an empty data directory. `configured` is the value of `--node-id`, and may differ from
/// `id`. It is stored too, so that later starts still accept the flag with that value.
pub fn replace_node_id(files: &dyn FileSystem, dir: &Path, id: NodeId, configured: Option<NodeId>) -> io::Result<()> {
    NodeFile::new([id, configured.unwrap_or(id)]).write(files, dir)
}

/// The file of the metadata store, the local redb database that holds the checkpoints.
pub const META: &str = "meta.redb";
/// The file that records how far the metadata store was written, so that a truncated or outdated `meta.redb` is
/// noticed.
pub const META_ANCHOR: &str = "meta.anchor";

/// Opens the metadata store, or creates it for a new node.
///
/// # Errors
/// The metadata store is damaged or belongs to another node. Or it is missing and can't be rebuilt, because the
/// write-ahead log no longer has its oldest entries.
pub fn metadata_store(
    files: Arc<dyn FileSystem>,
    dir: &Path,
    host: &RangeHost,
    node: NodeId,
) -> anyhow::Result<Arc<MetaStore>> {
    let path = dir.join(META);
    if host.needs_checkpoint() && !fs::exists(&*files, &path)? {
        return Err(damage(format!("{} is missing", path.display())).into());
    }
    let meta = MetaStore::open(files, &path).with_context(|| path.display().to_string())?;
    let id = node.0.to_be_bytes();
    match meta.get(NODE, b"id")? {
        None => meta.write(vec![Change::put(NODE, *b"id", id)])?,
        Some(stored) if stored == id => {}
        Some(_) => {
            let why = format!(
                "{} and {} belong to different nodes",
                path.display(),
                dir.join(NODE).display()
            );
            return Err(damage(why).into());
        }
    }
    Ok(Arc::new(meta))
}

/// Whether `content` is a line with a valid checksum, as [`with_checksum`] writes it.
pub fn has_checksum(content: &[u8]) -> bool {
    let line = String::from_utf8_lossy(content);
    line.rsplit_once(' ')
        .is_some_and(|(text, _)| with_checksum(text.to_owned()) == line)
}

/// Returns `text`, followed by a space, its CRC-32C in hex, and a line break.
pub fn with_checksum(text: String) -> String {
    let crc = crc_fast::crc32_iscsi(text.as_bytes());
    format!("{text} {crc:08x}\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use broker::testing::member::until;
    use broker::testing::store::host_config;
    use cluster::catalog::CatalogMachine;
    use cluster::raft::{HostConfig, Start};
    use std::time::Duration;
    use storage::fs::MemoryFs;
    use storage::ids::SYSTEM_RANGE;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_node_that_lost_its_checkpoint_names_the_missing_file() {
        let files: Arc<dyn FileSystem> = Arc::new(MemoryFs::new(1));
        let dir = Path::new("/d");
        files.create_dir(dir).unwrap();
        let open = || async {
            let config = HostConfig {
                checkpoint_interval: Duration::from_millis(50),
                ..host_config()
            };
            let wal = Path::new("/d/wal");
            RangeHost::open(files.clone(), wal, NodeId(1), config).await.unwrap()
        };
        let host = open().await;
        let meta = metadata_store(files.clone(), dir, &host, NodeId(1)).unwrap();
        let machine = Box::new(CatalogMachine::open(meta).unwrap());
        host.start(SYSTEM_RANGE, machine, Start::Bootstrap).await.unwrap();
        until("the log is purged", || host.needs_checkpoint()).await;
        host.shutdown().await;
        drop(host);

        files.remove(&dir.join(META)).unwrap();
        let host = open().await;
        let refused = metadata_store(files.clone(), dir, &host, NodeId(1))
            .unwrap_err()
            .to_string();
        assert!(refused.starts_with("/d/meta.redb is missing"), "{refused}");
        let is_meta = |entry: &fs::DirEntry| entry.name == META;
        assert!(!files.list(dir).unwrap().iter().any(is_meta), "no empty one is made");
        host.shutdown().await;
    }

    #[test]
    fn a_node_that_lost_its_log_does_not_start() {
        for lost in ["wal", "wal.anchor"] {
            let dir = tempfile::tempdir().unwrap();
            identify(&Disk, dir.path(), None).unwrap();
            std::fs::rename(dir.path().join(lost), dir.path().join("elsewhere")).unwrap();
            let refused = identify(&Disk, dir.path(), None).unwrap_err().to_string();
            assert!(refused.contains(&format!("{lost} is missing")), "{refused}");
            assert!(!dir.path().join(lost).exists());
        }
    }

    #[test]
    fn a_replaced_node_accepts_its_configured_id_and_keeps_the_new_one() {
        let dir = tempfile::tempdir().unwrap();
        let configured = Some(NodeId(7));
        identify(&Disk, dir.path(), configured).unwrap();
        replace_node_id(&Disk, dir.path(), NodeId(8), configured).unwrap();
        assert_eq!(identify(&Disk, dir.path(), configured).unwrap(), NodeId(8));
        assert!(identify(&Disk, dir.path(), Some(NodeId(9))).is_err());
    }

    #[test]
    fn only_a_node_or_create_makes_a_store() {
        let dir = tempfile::tempdir().unwrap();
        let store = dir.path().join("status");
        let claim = |more: &[&str]| {
            let words = [&["tessaridb", store.to_str().unwrap()], more].concat();
            DataDir::claim(&Config::read_from(words).unwrap())
        };
        let refused = claim(&[]).map(drop).unwrap_err().to_string();
        assert!(
            refused.contains("no store at") && refused.contains("--create"),
            "{refused}"
        );
        assert!(!store.exists());
        drop(claim(&["--create"]).unwrap());
        drop(claim(&["--kafka", "127.0.0.1:0"]).unwrap());
        assert!(claim(&[]).is_err(), "nothing was opened there yet");
        identify(&Disk, &store, None).unwrap();
        drop(claim(&[]).unwrap());
    }

    #[test]
    fn a_data_dir_with_other_files_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("lost+found")).unwrap();
        let words = ["tessaridb", dir.path().to_str().unwrap(), "--serve", "127.0.0.1:0"];
        let config = Config::read_from(words).unwrap();
        drop(DataDir::claim(&config).unwrap());
        std::fs::write(dir.path().join("thesis.tex"), "..").unwrap();
        let refused = DataDir::claim(&config).map(drop).unwrap_err().to_string();
        assert!(refused.contains("thesis.tex"), "{refused}");
    }

    #[test]
    fn a_node_keeps_its_id_and_notices_damage() {
        let dir = tempfile::tempdir().unwrap();
        let id = identify(&Disk, dir.path(), None).unwrap();
        assert_eq!(identify(&Disk, dir.path(), None).unwrap(), id);
        assert!(
            identify(&Disk, dir.path(), Some(NodeId(7)))
                .unwrap_err()
                .to_string()
                .contains("holds node")
        );
        let path = dir.path().join("node");
        let line = std::fs::read(&path).unwrap();
        for at in 0..line.len() {
            let mut damaged = line.clone();
            damaged[at] ^= 1;
            std::fs::write(&path, &damaged).unwrap();
            let refused = identify(&Disk, dir.path(), None).unwrap_err().to_string();
            assert!(refused.contains("is damaged"), "byte {at}: {refused}");
        }
    }
}
