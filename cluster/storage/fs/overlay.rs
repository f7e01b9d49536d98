//! A copy-on-write view of a file system. Recovery normally modifies the files that it reads. Running it on this view
//! checks the files without changing them.

use super::{DirEntry, File, FileSystem, Lock, PAGE, VolumeSpace};
use parking_lot::Mutex;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Reads another file system, and keeps all changes in memory.
#[derive(Debug)]
pub struct Overlay {
    base: Arc<dyn FileSystem>,
    /// The files that were opened or created through the overlay. `None` marks a removed file.
    files: Mutex<BTreeMap<PathBuf, Option<Arc<Content>>>>,
    created_dirs: Mutex<BTreeSet<PathBuf>>,
}

#[derive(Debug, Default)]
struct Content {
    /// The path of the original file in the underlying file system. The path is kept instead of an open handle, because
    /// a store may have more files than a process can open.
    origin: Option<PathBuf>,
    changes: Mutex<Changes>,
}

#[derive(Debug, Default)]
struct Changes {
    len: u64,
    /// How many leading bytes of the original file are still part of this file. Pages that were written through the
    /// overlay take precedence over them.
    origin_len: u64,
    /// Written pages, by number.
    pages: BTreeMap<u64, Vec<u8>>,
}

#[derive(Debug)]
struct OverlayFile {
    origin: Option<Arc<dyn File>>,
    content: Arc<Content>,
}

impl Overlay {
    /// Creates an overlay that at first shows the same files as `base`.
    pub fn new(base: Arc<dyn FileSystem>) -> Self {
        Self {
            base,
            files: Mutex::default(),
            created_dirs: Mutex::default(),
        }
    }

    fn content(&self, path: &Path) -> io::Result<Arc<Content>> {
        let content = match self.files.lock().entry(path.to_owned()) {
            Entry::Occupied(known) => known.get().clone(),
            Entry::Vacant(unknown) => {
                let len = self.base.open(path)?.len()?;
                let content = Content {
                    origin: Some(path.to_owned()),
                    changes: Mutex::new(Changes {
                        len,
                        origin_len: len,
                        pages: BTreeMap::new(),
                    }),
                };
                unknown.insert(Some(Arc::new(content))).clone()
            }
        };
        content.ok_or_else(|| ErrorKind::NotFound.into())
    }
}

impl FileSystem for Overlay {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        match self.content(path) {
            Ok(_) => return Err(ErrorKind::AlreadyExists.into()),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        self.files.lock().insert(path.to_owned(), Some(Arc::default()));
        self.open(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let content = self.content(path)?;
        let origin = content.origin.as_ref().map(|path| self.base.open(path)).transpose()?;
        Ok(Arc::new(OverlayFile { origin, content }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let content = self.content(from)?;
        let moved = [(from.to_owned(), None), (to.to_owned(), Some(content))];
        self.files.lock().extend(moved);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.content(path)?;
        self.files.lock().insert(path.to_owned(), None);
        Ok(())
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.created_dirs.lock().insert(path.to_owned());
        Ok(())
    }

    fn remove_dir(&self, _path: &Path) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = match self.base.list(dir) {
            Err(error) if error.kind() == ErrorKind::NotFound && self.created_dirs.lock().contains(dir) => Vec::new(),
            entries => entries?,
        };
        let files = self.files.lock();
        entries.retain(|entry| !files.contains_key(&dir.join(&entry.name)));
        let here = files.iter().filter(|(path, _)| path.parent() == Some(dir));
        entries.extend(here.filter_map(|(path, content)| {
            Some(DirEntry {
                name: path.file_name()?.to_str()?.to_owned(),
                len: content.as_ref()?.changes.lock().len,
                is_dir: false,
            })
        }));
        Ok(entries)
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, _path: &Path) -> io::Result<Lock> {
        Err(ErrorKind::Unsupported.into())
    }

    fn volume_space(&self, _dir: &Path) -> io::Result<VolumeSpace> {
        // Reports unlimited free space: the overlay keeps writes in memory, so a full disk must not stop them.
        let free = u64::MAX;
        let size = u64::MAX;
        Ok(VolumeSpace { free, size })
    }
}

/// The number of the page that holds the byte at `offset`, and the byte's offset within that page.
fn page_of(offset: u64) -> (u64, usize) {
    (offset / PAGE as u64, (offset % PAGE as u64) as usize)
}

impl OverlayFile {
    /// Fills `buf` from the base file, ignoring the written pages. Bytes beyond `origin_len` read as zeros.
    fn read_origin(&self, origin_len: u64, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let visible = origin_len.saturating_sub(offset).min(buf.len() as u64);
        let (visible, zeros) = buf.split_at_mut(visible as usize);
        zeros.fill(0);
        self.origin
            .as_ref()
            .map_or(Ok(()), |origin| origin.read_exact_at(visible, offset))
    }
}

impl File for OverlayFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.content.changes.lock().len)
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let changes = self.content.changes.lock();
        let mut len = changes.len.saturating_sub(offset).min(buf.len() as u64) as usize;
        let (number, at) = page_of(offset);
        match changes.pages.range(number..).next() {
            Some((next, page)) if *next == number => {
                len = len.min(PAGE - at);
                buf[..len].copy_from_slice(&page[at..at + len]);
            }
            next => {
                len = next.map_or(len, |(next, _)| len.min((next * PAGE as u64 - offset) as usize));
                self.read_origin(changes.origin_len, &mut buf[..len], offset)?;
            }
        }
        Ok(len)
    }

    fn write_vectored_at(&self, bufs: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        let Some(bytes) = bufs.iter().find(|bytes| !bytes.is_empty()) else {
            return Ok(0);
        };
        let changes = &mut *self.content.changes.lock();
        let (number, at) = page_of(offset);
        let page = match changes.pages.entry(number) {
            Entry::Occupied(page) => page.into_mut(),
            Entry::Vacant(unwritten) => {
                let mut page = vec![0; PAGE];
                self.read_origin(changes.origin_len, &mut page, offset - at as u64)?;
                unwritten.insert(page)
            }
        };
        let len = bytes.len().min(PAGE - at);
        page[at..at + len].copy_from_slice(&bytes[..len]);
        changes.len = changes.len.max(offset + len as u64);
        Ok(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let changes = &mut *self.content.changes.lock();
        let (number, at) = page_of(len);
        changes.pages.split_off(&(number + 1));
        if let Some(page) = changes.pages.get_mut(&number) {
            page[at..].fill(0);
        }
        changes.len = len;
        changes.origin_len = changes.origin_len.min(len);
        Ok(())
    }

    fn preallocate(&self, offset: u64, len: u64) -> io::Result<()> {
        let changes = &mut *self.content.changes.lock();
        changes.len = changes.len.max(offset + len);
        Ok(())
    }

    fn allocated(&self) -> io::Result<u64> {
        Ok((self.content.changes.lock().pages.len() * PAGE) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::{self, MemoryFs};
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn changes_are_visible_above_and_never_reach_the_files_below() {
        let mut random = StdRng::seed_from_u64(1);
        let original: Vec<u8> = (0..5 * PAGE).map(|_| random.random()).collect();
        let base = MemoryFs::new(1);
        let old = Path::new("/old");
        let new = Path::new("/new");
        fs::replace(&base, old, &original).unwrap();
        for _ in 0..20 {
            let overlay = Overlay::new(Arc::new(base.clone()));
            let mut expected = original.clone();
            overlay.rename(old, new).unwrap();
            for _ in 0..10 {
                let file = overlay.open(new).unwrap();
                let at = random.random_range(0..7 * PAGE);
                if random.random_ratio(1, 4) {
                    file.set_len(at as u64).unwrap();
                    expected.resize(at, 0);
                } else {
                    let bytes = vec![random.random(); random.random_range(1..2 * PAGE)];
                    file.write_all_at(&bytes, at as u64).unwrap();
                    expected.resize(expected.len().max(at + bytes.len()), 0);
                    expected[at..at + bytes.len()].copy_from_slice(&bytes);
                }
                assert!(fs::read(&overlay, new, u64::MAX).unwrap() == expected);
            }
            assert!(fs::exists(&overlay, new).unwrap() && !fs::exists(&overlay, old).unwrap());
        }
        assert!(fs::read(&base, old, u64::MAX).unwrap() == original);
        assert!(!fs::exists(&base, new).unwrap());
    }
}
