//! The folder of a store: its format number, its lock, and the node's id.

use crate::config::Config;
use anyhow::Context;
use cluster::fs::{self, Disk, FileSystem};
use cluster::ids::NodeId;
use cluster::meta::MetaStore;
use cluster::raft::RangeHost;
use std::cmp::Ordering;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The format of all files in a folder. Raise it with any change to them: folders of other formats are refused.
const FORMAT: u32 = 2;

/// The folder of a store, locked by this process.
pub struct Folder {
    pub files: Arc<dyn FileSystem>,
    pub dir: PathBuf,
    pub lock: fs::Lock,
}

impl Folder {
    /// Locks the folder. Creates a store only for a node or with `--create`. Otherwise a mistyped command would open an
    /// empty store.
    ///
    /// # Errors
    /// Another process uses the folder; it has no store and none may be created; it contains other files; or it has
    /// another format. A folder of another format is left untouched.
    pub fn claim(config: &Config) -> anyhow::Result<Self> {
        let dir = config.path.as_deref().context("a store needs a folder")?;
        if !is_store(&Disk, dir)? && !config.is_node() && !config.script.create {
            anyhow::bail!(
                "there is no store at {}. A node makes one (--serve, --kafka or --resp), and so does --create; --help lists the commands",
                dir.display()
            );
        }
        Self::claim_at(dir)
    }

    /// Like [`Self::claim`], for any folder.
    pub fn claim_at(dir: &Path) -> anyhow::Result<Self> {
        check_format(dir)?;
        let dir = dir.to_path_buf();
        let files: Arc<dyn FileSystem> = Arc::new(Disk);
        files
            .create_dir(&dir)
            .with_context(|| format!("can't create {}", dir.display()))?;
        match files.lock(&dir.join("lock")) {
            Ok(lock) => Ok(Self { files, dir, lock }),
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                anyhow::bail!(
                    "{} is in use by another process; if that is a node, talk to it with --at",
                    dir.display()
                )
            }
            Err(e) => Err(e).with_context(|| format!("can't lock {}", dir.display())),
        }
    }
}

/// Whether a folder contains a store; `false` if it is missing or empty.
///
/// # Errors
/// It contains other files but no store. Mixing them would endanger both when one is deleted.
fn is_store(files: &dyn FileSystem, dir: &Path) -> anyhow::Result<bool> {
    let entries = match files.list(dir) {
        Ok(entries) => entries,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(e) => return Err(e).with_context(|| format!("can't read {}", dir.display())),
    };
    if entries.iter().any(|entry| entry.name == NODE) {
        return Ok(true);
    }
    match entries.iter().find(|entry| !BEFORE_NODE.contains(&&*entry.name)) {
        None => Ok(false),
        Some(other) => anyhow::bail!(
            "{} contains other files, such as {}, but no store: give a new or an empty folder",
            dir.display(),
            other.name
        ),
    }
}

/// The file with the node's id.
const NODE: &str = "node";
/// Entries that a folder may have before its first node: leftovers of an interrupted first start, and those of a new
/// file system.
const BEFORE_NODE: [&str; 4] = ["lock", "wal", "node.tmp", "lost+found"];

/// Creates the write-ahead log's folder for a new node. Call it before the node gets its id.
///
/// # Errors
/// The node has an id but no log. Without its log it would forget its data and its votes.
pub fn write_ahead_log(files: &dyn FileSystem, dir: &Path) -> anyhow::Result<PathBuf> {
    let wal = dir.join("wal");
    let entries = files.list(dir).with_context(|| dir.display().to_string())?;
    let has = |name: &str| entries.iter().any(|entry| entry.name == name);
    if has("wal") {
        return Ok(wal);
    }
    anyhow::ensure!(
        !has(NODE),
        "{} is missing. It had this node's latest data and votes. Restore it, or drop the node from \
         its store and start it on an empty folder",
        wal.display()
    );
    files.create_dir(&wal)?;
    files.sync_dir(dir)?;
    Ok(wal)
}

/// The file with the metadata store.
pub const META: &str = "meta.redb";

/// Opens the metadata store. A new node gets a new one.
///
/// # Errors
/// The file is missing, but the write-ahead log no longer has the entries that its checkpoint covers.
pub fn metadata_store(files: Arc<dyn FileSystem>, dir: &Path, host: &RangeHost) -> anyhow::Result<Arc<MetaStore>> {
    let path = dir.join(META);
    let entries = files.list(dir).with_context(|| dir.display().to_string())?;
    anyhow::ensure!(
        !host.needs_checkpoint() || entries.iter().any(|entry| entry.name == META),
        "{} is missing. It had this node's last checkpoint. Restore it, or drop the node from its store and start it on \
         an empty folder",
        path.display()
    );
    let meta = MetaStore::open(files, &path).with_context(|| path.display().to_string())?;
    Ok(Arc::new(meta))
}

/// The file has one line of text: magic, [`FORMAT`], id, and the CRC-32C of the text before it. Every format must keep
/// the magic, the number and the checksum in their places, so that other builds can tell it from damage.
const NODE_MAGIC: &str = "tessaridb-node";
/// Most bytes that are read of the file.
const MAX_NODE_BYTES: u64 = 4096;

fn node_line(format: u32, id: NodeId) -> String {
    with_checksum(format!("{NODE_MAGIC} {format} {id}"))
}

/// The id in the content of the `node` file.
///
/// # Errors
/// The content is damaged, or the folder has another format.
fn parse_node(dir: &Path, content: &[u8]) -> anyhow::Result<NodeId> {
    let damaged = || {
        format!(
            "{} is damaged. Restore it, or drop the node from its store and start it on an empty folder",
            dir.join(NODE).display()
        )
    };
    let line = String::from_utf8_lossy(content);
    let (format, id) = line
        .rsplit_once(' ')
        .filter(|(text, _)| with_checksum((*text).to_owned()) == line)
        .and_then(|(text, _)| text.strip_prefix(NODE_MAGIC)?.trim_start().split_once(' '))
        .with_context(damaged)?;
    let format: u32 = format.parse().ok().with_context(damaged)?;
    let (age, advice) = match format.cmp(&FORMAT) {
        Ordering::Equal => return id.parse().ok().with_context(damaged),
        Ordering::Less => (
            "an older",
            "Start this build on an empty folder. To keep the data, serve the old folder with the build that wrote it, \
             and copy its topics with a Kafka client",
        ),
        Ordering::Greater => (
            "a newer",
            "Upgrade tessaridb to the build that wrote it, or to a later one",
        ),
    };
    anyhow::bail!(
        "{} was written by {age} build of tessaridb: it has format {format}, and this build reads only format {FORMAT}. \
         Nothing in it was changed. {advice}",
        dir.display()
    )
}

/// Refuses a folder of another format. Opens nothing for writing, which [`FileSystem::open`] would do.
fn check_format(dir: &Path) -> anyhow::Result<()> {
    let (path, mut content) = (dir.join(NODE), Vec::new());
    match std::fs::File::open(&path).and_then(|file| file.take(MAX_NODE_BYTES).read_to_end(&mut content)) {
        Ok(_) => parse_node(dir, &content).map(drop),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(e) => Err(e).with_context(|| format!("can't read {}", path.display())),
    }
}

/// A line of text with its CRC-32C.
pub fn with_checksum(text: String) -> String {
    let crc = crc_fast::crc32_iscsi(text.as_bytes());
    format!("{text} {crc:08x}\n")
}

/// The id in the folder, or a new one. Fails if it differs from `wanted`.
pub fn node_id(files: &dyn FileSystem, dir: &Path, wanted: Option<NodeId>) -> anyhow::Result<NodeId> {
    let path = dir.join(NODE);
    match fs::read(files, &path, MAX_NODE_BYTES) {
        Ok(content) => match (parse_node(dir, &content)?, wanted) {
            (id, Some(wanted)) if wanted != id => anyhow::bail!("{} holds node {id}, not {wanted}", dir.display()),
            (id, _) => Ok(id),
        },
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            let id = wanted.unwrap_or_else(NodeId::random);
            fs::replace(files, &path, node_line(FORMAT, id).as_bytes())?;
            Ok(id)
        }
        Err(e) => Err(e).with_context(|| path.display().to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::tests::member::until;
    use crate::broker::tests::store::host_config;
    use cluster::catalog::CatalogMachine;
    use cluster::fs::MemoryFs;
    use cluster::ids::SYSTEM_RANGE;
    use cluster::raft::{HostConfig, Start};

    #[tokio::test(flavor = "multi_thread")]
    async fn a_node_that_lost_its_checkpoint_names_the_missing_file() {
        let files: Arc<dyn FileSystem> = Arc::new(MemoryFs::new(1));
        let dir = Path::new("/d");
        files.create_dir(dir).unwrap();
        let open = || async {
            let config = HostConfig {
                checkpoint_bytes: 1,
                ..host_config()
            };
            let wal = Path::new("/d/wal");
            RangeHost::open(files.clone(), wal, NodeId(1), config).await.unwrap()
        };
        let host = open().await;
        let meta = metadata_store(files.clone(), dir, &host).unwrap();
        let machine = Box::new(CatalogMachine::open(meta).unwrap());
        host.start(SYSTEM_RANGE, machine, Start::Bootstrap).await.unwrap();
        until("the log is purged", || host.needs_checkpoint()).await;
        host.shutdown().await;
        drop(host);

        files.remove(&dir.join(META)).unwrap();
        let host = open().await;
        let refused = metadata_store(files.clone(), dir, &host).unwrap_err().to_string();
        assert!(refused.starts_with("/d/meta.redb is missing"), "{refused}");
        let is_meta = |entry: &fs::DirEntry| entry.name == META;
        assert!(!files.list(dir).unwrap().iter().any(is_meta), "no empty one is made");
        host.shutdown().await;
    }

    #[test]
    fn a_node_that_lost_its_log_does_not_start() {
        let dir = tempfile::tempdir().unwrap();
        let wal = write_ahead_log(&Disk, dir.path()).unwrap();
        assert!(wal.is_dir(), "before the id");
        node_id(&Disk, dir.path(), None).unwrap();
        assert_eq!(write_ahead_log(&Disk, dir.path()).unwrap(), wal);
        std::fs::remove_dir(&wal).unwrap();
        let refused = write_ahead_log(&Disk, dir.path()).unwrap_err().to_string();
        assert!(refused.contains("wal is missing"), "{refused}");
        assert!(!wal.exists());
    }

    #[test]
    fn only_a_node_or_create_makes_a_store() {
        let dir = tempfile::tempdir().unwrap();
        let store = dir.path().join("status");
        let claim = |more: &[&str]| {
            let words = [&["tessaridb", store.to_str().unwrap()], more].concat();
            Folder::claim(&Config::read_from(words).unwrap())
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
        node_id(&Disk, &store, None).unwrap();
        drop(claim(&[]).unwrap());
    }

    #[test]
    fn a_folder_with_other_files_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("lost+found")).unwrap();
        let words = ["tessaridb", dir.path().to_str().unwrap(), "--serve", "127.0.0.1:0"];
        let config = Config::read_from(words).unwrap();
        drop(Folder::claim(&config).unwrap());
        std::fs::write(dir.path().join("thesis.tex"), "..").unwrap();
        let refused = Folder::claim(&config).map(drop).unwrap_err().to_string();
        assert!(refused.contains("thesis.tex"), "{refused}");
    }

    #[test]
    fn a_folder_of_another_format_is_refused_before_it_is_locked() {
        for (format, advice) in [(FORMAT - 1, "on an empty folder"), (FORMAT + 1, "Upgrade")] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join(NODE), node_line(format, NodeId(7))).unwrap();
            let refused = Folder::claim_at(dir.path()).map(drop).unwrap_err().to_string();
            assert!(
                refused.contains(&format!("it has format {format}")) && refused.contains(advice),
                "{refused}"
            );
            assert_eq!(Disk.list(dir.path()).unwrap().len(), 1, "no lock file");
        }
    }

    #[test]
    fn a_node_keeps_its_id_and_notices_damage() {
        let dir = tempfile::tempdir().unwrap();
        let id = node_id(&Disk, dir.path(), None).unwrap();
        assert_eq!(node_id(&Disk, dir.path(), None).unwrap(), id);
        assert!(
            node_id(&Disk, dir.path(), Some(NodeId(7)))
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
            let refused = node_id(&Disk, dir.path(), None).unwrap_err().to_string();
            assert!(refused.contains("is damaged"), "byte {at}: {refused}");
        }
    }
}
