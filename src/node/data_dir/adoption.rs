//! The `cluster` file: it stores the incarnation of the store that a node's data directory belongs to. This module also
//! empties a data directory when a store adopts the node, that is, takes it in as a member.
//!
//! A member must know its store before it has the catalog: peers respond only to members of their store, and after a
//! crash the member gets the catalog from its peers.
//!
//! The file is one line of text: magic, state (`joining` until the data directory is empty, then `joined`), the store's
//! id, and the CRC-32C of the text before it.

use crate::data_dir::open::damage;
use crate::data_dir::{META, META_ANCHOR, node_file, with_checksum};
use anyhow::Context;
use cluster::catalog::{Catalog, CatalogState};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use storage::fs::{self, FileSystem};
use storage::ids::NodeId;
use storage::wal::Wal;
use uuid::Uuid;

const MAGIC: &str = "tessaridb-cluster";
pub(crate) const CLUSTER: &str = "cluster";
const JOINING: &str = "joining";
const JOINED: &str = "joined";
/// The subdirectories that contain records.
const DATA: [&str; 2] = ["wal", "topics"];

fn line(step: &str, store: Uuid) -> String {
    with_checksum(format!("{MAGIC} {step} {}", store.simple()))
}

/// Reads the id of the store that this data directory belongs to; `None` for a single-node store.
///
/// A node empties its data directory when it joins a store. If a crash interrupted that, this function completes it.
///
/// A damaged `cluster` file counts as missing. That is safe because the catalog also has the store's id, and
/// [`record_store`] writes the file again.
pub(crate) fn adopted(files: &dyn FileSystem, dir: &Path) -> anyhow::Result<Option<Uuid>> {
    match read(files, dir) {
        Ok(Some((JOINING, store))) => adopt(files, dir, store).map(|()| Some(store)),
        Ok(found) => Ok(found.map(|(_, store)| store)),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            tracing::warn!(%error, "ignoring the file with the store's id");
            Ok(None)
        }
        Err(error) => Err(error).with_context(|| dir.join(CLUSTER).display().to_string()),
    }
}

/// Fails if the data directory's `cluster` file, which holds the store's id, is damaged.
pub(crate) fn verify(files: &dyn FileSystem, dir: &Path) -> io::Result<()> {
    read(files, dir).map(drop)
}

/// Reads the state and the store's id from the `cluster` file. `None` if the file is missing.
fn read(files: &dyn FileSystem, dir: &Path) -> io::Result<Option<(&'static str, Uuid)>> {
    let path = dir.join(CLUSTER);
    let text = match fs::read(files, &path, 256) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => String::from_utf8_lossy(&text?).into_owned(),
    };
    let store = text.rsplit(' ').nth(1).and_then(|store| Uuid::try_parse(store).ok());
    let mut lines = store.into_iter().flat_map(|store| [(JOINED, store), (JOINING, store)]);
    let found = lines.find(|(step, store)| line(step, *store) == text);
    found
        .map(Some)
        .ok_or_else(|| damage(format!("{} is damaged", path.display())))
}

/// Whether the data directory contains a store, or the remains of one.
pub(crate) fn has_begun(files: &dyn FileSystem, dir: &Path) -> anyhow::Result<bool> {
    let entries = files.list(dir).with_context(|| dir.display().to_string())?;
    Ok(has_records(files, dir) || entries.iter().any(|entry| [META, META_ANCHOR].contains(&&*entry.name)))
}

/// Whether the write-ahead log or the partition logs have files.
pub(crate) fn has_records(files: &dyn FileSystem, dir: &Path) -> bool {
    let mut entries = DATA
        .iter()
        .filter_map(|name| files.list(&dir.join(name)).ok())
        .flatten();
    entries.any(|entry| !entry.is_dir)
}

/// Empties a data directory, so that its node can join `store`. No process may have the data directory open.
pub(crate) fn adopt(files: &dyn FileSystem, dir: &Path, store: Uuid) -> anyhow::Result<()> {
    fs::replace(files, &dir.join(CLUSTER), line(JOINING, store).as_bytes())?;
    for directory in DATA {
        empty(files, &dir.join(directory))?;
    }
    Wal::create(files, &dir.join("wal"))?;
    for name in [META, META_ANCHOR] {
        fs::remove_if_exists(files, &dir.join(name))?;
    }
    files.sync_dir(dir)?;
    node_file::reset_version(files, dir)?;
    Ok(record(files, dir, store)?)
}

/// Deletes the records of a damaged data directory, to free the disk space that [`adopt`] needs. This works even on a
/// full disk. The directory keeps its node id and store id, and counts as damaged until `adopt` has prepared it for
/// rejoining the store.
pub(crate) fn delete_records(files: &dyn FileSystem, dir: &Path) -> io::Result<()> {
    fs::remove_if_exists(files, &dir.join("wal.anchor"))?;
    files.sync_dir(dir)?;
    DATA.iter().try_for_each(|directory| empty(files, &dir.join(directory)))
}

/// Records in the `cluster` file that the data directory belongs to `store`.
pub(crate) fn record(files: &dyn FileSystem, dir: &Path, store: Uuid) -> io::Result<()> {
    fs::replace(files, &dir.join(CLUSTER), line(JOINED, store).as_bytes())
}

/// Removes the content of a directory, durably. The directory itself stays, because it may be a mount point or a link
/// to another disk.
fn empty(files: &dyn FileSystem, directory: &Path) -> io::Result<()> {
    let entries = match files.list(directory) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(e) if e.kind() == io::ErrorKind::NotADirectory => return files.remove(directory),
        entries => entries?,
    };
    for entry in entries.iter().filter(|entry| entry.name != "lost+found") {
        let path = directory.join(&entry.name);
        if entry.is_dir {
            files.remove_dir(&path)
        } else {
            files.remove(&path)
        }?;
    }
    files.sync_dir(directory)
}

/// Waits until the store that this node created has other members, and then records the store's id in the `cluster`
/// file. Run it in its own task.
pub(crate) async fn record_store(files: Arc<dyn FileSystem>, dir: PathBuf, catalog: Catalog, node: NodeId) {
    let has_others = |view: &CatalogState| view.members().any(|member| member.node != Some(node));
    let store = catalog
        .wait_for(|view| view.incarnation().filter(|_| has_others(view)))
        .await;
    let recorded = storage::threads::blocking(move || record(&*files, &dir, store));
    if let Err(error) = recorded.await.map_err(io::Error::other).flatten() {
        tracing::error!(%error, "can't write the store's id to the node's data directory");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use storage::fs::MemoryFs;

    const STORE: Uuid = Uuid::from_u128(7);

    fn data_dir() -> MemoryFs {
        let files = MemoryFs::new(1);
        let dyn_files: &dyn FileSystem = &files;
        for dir in ["/d", "/d/wal", "/d/topics"] {
            dyn_files.create_dir(Path::new(dir)).unwrap();
        }
        for name in ["/d/wal/1", "/d/meta.redb", "/d/node"] {
            fs::replace(dyn_files, Path::new(name), b"x").unwrap();
        }
        files
    }

    fn names(files: &MemoryFs) -> Vec<String> {
        let mut names: Vec<String> = FileSystem::list(files, Path::new("/d"))
            .unwrap()
            .into_iter()
            .map(|entry| entry.name)
            .collect();
        names.sort();
        names
    }

    #[test]
    fn an_adopted_data_dir_keeps_the_node_id_and_has_an_empty_log() {
        let files = data_dir();
        assert_eq!(adopted(&files, Path::new("/d")).unwrap(), None);
        adopt(&files, Path::new("/d"), STORE).unwrap();
        assert_eq!(names(&files), ["cluster", "node", "topics", "wal", "wal.anchor"]);
        assert_eq!(adopted(&files, Path::new("/d")).unwrap(), Some(STORE));
    }

    #[test]
    fn an_interrupted_adoption_is_completed_on_the_next_start() {
        let files = data_dir();
        fs::replace(&files, Path::new("/d/cluster"), line(JOINING, STORE).as_bytes()).unwrap();
        assert_eq!(adopted(&files, Path::new("/d")).unwrap(), Some(STORE));
        assert_eq!(names(&files), ["cluster", "node", "topics", "wal", "wal.anchor"]);
    }

    #[test]
    fn the_file_is_read_in_its_released_form() {
        let joining = "tessaridb-cluster joining 00000000000000000000000000000007 1ef400f9\n";
        let joined = "tessaridb-cluster joined 00000000000000000000000000000007 08ff8514\n";
        for (text, state) in [(joining, JOINING), (joined, JOINED)] {
            let files = data_dir();
            fs::replace(&files, Path::new("/d/cluster"), text.as_bytes()).unwrap();
            assert_eq!(read(&files, Path::new("/d")).unwrap(), Some((state, STORE)));
        }
    }

    #[test]
    fn a_log_on_another_disk_stays_there() {
        let dir = tempfile::tempdir().unwrap();
        let other_disk = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(other_disk.path(), dir.path().join("wal")).unwrap();
        std::fs::write(other_disk.path().join("00000000.wal"), "old").unwrap();
        adopt(&fs::Disk, dir.path(), STORE).unwrap();
        assert_eq!(dir.path().join("wal").read_link().unwrap(), other_disk.path());
        assert_eq!(other_disk.path().read_dir().unwrap().count(), 0);
    }

    #[test]
    fn a_damaged_file_empties_nothing() {
        let files = data_dir();
        let mut bad = line(JOINED, STORE);
        bad.replace_range(30..31, "z");
        fs::replace(&files, Path::new("/d/cluster"), bad.as_bytes()).unwrap();
        assert!(verify(&files, Path::new("/d")).is_err());
        assert_eq!(adopted(&files, Path::new("/d")).unwrap(), None);
        assert_eq!(names(&files).len(), 5, "nothing is removed");
    }
}
