//! The `node` file: the id of the node, and the store version of its data directory.
//!
//! The file has one line of text: the magic, `v` with the version, two ids, and the CRC-32C of the text before it.
//! Every release must keep the magic, the version and the checksum in their places, so that older builds can tell a
//! newer directory from a damaged one.

use super::open::damage;
use super::{NODE, has_checksum, with_checksum};
use anyhow::{Context, bail};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use storage::fs::{self, FileSystem};
use storage::ids::NodeId;
use storage::meta::MetaStore;
use storage::version::{FIRST_STORE_VERSION, check_supported};

const MAGIC: &str = "tessaridb-node";
/// At most this many bytes of the file are read.
const MAX_BYTES: u64 = 4096;

/// The content of the `node` file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeFile {
    /// The node's id, and the id that was configured with `--node-id`. They differ if the node has rejoined its store
    /// under a new id. The flag may name either one.
    pub ids: [NodeId; 2],
    version: u32,
}

impl NodeFile {
    /// The `node` file of an empty data directory. It has the lowest store version, not this build's highest. The node
    /// may join a store that still runs at an older version, and must then remain able to roll back to an older build.
    pub fn new(ids: [NodeId; 2]) -> Self {
        Self {
            ids,
            version: FIRST_STORE_VERSION,
        }
    }

    /// Fails if the file is missing or damaged, or if this build can't read the directory.
    pub fn read(files: &dyn FileSystem, dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join(NODE);
        let content = match fs::read(files, &path, MAX_BYTES) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                return Err(damage(format!("{} is missing", path.display())).into());
            }
            content => content.with_context(|| path.display().to_string())?,
        };
        Self::parse(dir, &content)?.ok_or_else(|| damage(format!("{} is damaged", path.display())).into())
    }

    /// Writes the file durably.
    pub fn write(self, files: &dyn FileSystem, dir: &Path) -> io::Result<()> {
        fs::replace(files, &dir.join(NODE), self.line().as_bytes())
    }

    /// Whether the file on disk has exactly this content.
    pub fn is_stored(self, files: &dyn FileSystem, dir: &Path) -> io::Result<bool> {
        fs::read(files, &dir.join(NODE), MAX_BYTES).map(|found| found == self.line().as_bytes())
    }

    /// Returns a copy with the given store version. Writes nothing to disk.
    pub fn with_version(self, version: u32) -> Self {
        Self { version, ..self }
    }

    /// Registers a callback with `meta`. The callback rewrites the `node` file when a higher store version is
    /// persisted.
    pub fn attach_to(self, meta: &MetaStore, files: Arc<dyn FileSystem>, dir: PathBuf) {
        let write = move |version| self.with_version(version).write(&*files, &dir);
        meta.version().attach(self.version, write);
    }

    fn line(self) -> String {
        let [id, configured] = self.ids;
        with_checksum(format!("{MAGIC} v{} {id} {configured}", self.version))
    }

    /// Parses the content of the node file. Returns `None` if it is damaged. Fails if the data directory `dir` has a
    /// format that this build does not support.
    fn parse(dir: &Path, content: &[u8]) -> anyhow::Result<Option<Self>> {
        let line = String::from_utf8_lossy(content);
        let mut words = line.split(' ');
        if !has_checksum(content) || words.next() != Some(MAGIC) {
            return Ok(None);
        }
        let Some(version) = words.next().and_then(|word| word.strip_prefix('v')?.parse().ok()) else {
            bail!("{} has an unknown format. Nothing in it was changed", dir.display());
        };
        if let Err(newer) = check_supported("the data directory", version) {
            bail!("{} was {newer}. Nothing in it was changed", dir.display());
        }
        let ids: Vec<NodeId> = words.take(2).filter_map(|word| word.parse().ok()).collect();
        Ok(ids.try_into().ok().map(|ids| Self { ids, version }))
    }
}

/// Fails if this build can't read the data directory. Uses `std::fs`, because [`FileSystem::open`] would open the file
/// for writing.
pub(super) fn check_version(dir: &Path) -> anyhow::Result<()> {
    let path = dir.join(NODE);
    let mut content = Vec::new();
    match std::fs::File::open(&path).and_then(|file| file.take(MAX_BYTES).read_to_end(&mut content)) {
        Ok(_) => NodeFile::parse(dir, &content).map(drop),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(e) => Err(e).with_context(|| format!("can't read {}", path.display())),
    }
}

/// Resets an emptied data directory to the first store version. An unreadable `node` file is ignored here, because the
/// node reports it when it next starts.
pub(super) fn reset_version(files: &dyn FileSystem, dir: &Path) -> io::Result<()> {
    match NodeFile::read(files, dir) {
        Ok(file) if file.version != FIRST_STORE_VERSION => NodeFile::new(file.ids).write(files, dir),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::open::{Damaged, mark_damage};
    use storage::fs::Disk;
    use storage::meta::Change;
    use storage::version::SUPPORTED_STORE_VERSION;

    #[test]
    fn no_checkpoint_of_a_new_version_is_written_before_older_builds_are_shut_out() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let file = NodeFile::new([NodeId(7); 2]);
        file.write(&Disk, dir).unwrap();
        let meta = MetaStore::open(Arc::new(Disk), &dir.join("meta")).unwrap();
        file.attach_to(&meta, Arc::new(Disk), dir.to_owned());
        meta.version().require(SUPPORTED_STORE_VERSION + 1);
        meta.version().require(FIRST_STORE_VERSION);
        let checkpoint = || meta.write(vec![Change::put("rows", *b"key", *b"a new form")]);

        let obstacle = dir.join("node.tmp");
        std::fs::create_dir(&obstacle).unwrap();
        checkpoint().unwrap_err();
        assert_eq!(meta.get("rows", b"key").unwrap(), None);
        assert!(file.is_stored(&Disk, dir).unwrap());

        std::fs::remove_dir(&obstacle).unwrap();
        checkpoint().unwrap();
        let refused = mark_damage(NodeFile::read(&Disk, dir).unwrap_err());
        assert!(!refused.is::<Damaged>());
        assert!(refused.to_string().contains("upgrade this node"), "{refused}");
    }
}
