//! Creates, verifies and opens the file of the metadata store.

use super::MetaError;
use super::rows::{self, Summary};
use crate::anchor::{Anchor, AnchorPoint};
use crate::fs::{self, File, FileSystem, Overlay};
use redb::{BackendError, Database, StorageBackend};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

/// Cache size in bytes. It is small because the metadata store is read only when the node starts. Its callers then keep
/// their data in memory.
const CACHE_BYTES: usize = 4 << 20;

/// Verifies and opens the metadata store at `path`, or creates one if there never was one.
pub(super) fn open(files: &Arc<dyn FileSystem>, path: &Path) -> Result<(Database, Anchor), MetaError> {
    match (Anchor::open(&**files, path)?, fs::exists(&**files, path)?) {
        (Some(anchor), true) => {
            Summary::anchored(verify(files, path)?, anchor.point())?;
            Ok((reopen(&**files, path)?, anchor))
        }
        (Some(anchor), false) if anchor.point().sequence > 0 => Err(MetaError::corrupt("it is missing")),
        (None, true) => Err(MetaError::corrupt(format!(
            "{} is missing",
            Anchor::path(path).display()
        ))),
        (_, false) => {
            let anchor = Anchor::create(&**files, path, AnchorPoint::first())?;
            Ok((create(&**files, path)?, anchor))
        }
    }
}

/// Opens a metadata store that the caller has already verified.
pub(super) fn reopen(files: &dyn FileSystem, path: &Path) -> Result<Database, MetaError> {
    Ok(builder().create_with_backend(Backend(files.open(path)?))?)
}

/// Replaces a missing or damaged anchor of the metadata store at `path`. The anchor is a file that counts the writes to
/// the metadata store, so that an outdated metadata store is noticed.
///
/// The caller must be sure that the metadata store is up to date. After this call, an outdated metadata store is no
/// longer noticed, and the node's next start deletes all records that it does not know of.
///
/// # Errors
/// The metadata store itself is damaged, or the anchor can't be written.
pub fn reset_anchor(files: &Arc<dyn FileSystem>, path: &Path) -> Result<(), MetaError> {
    if matches!(Anchor::open(&**files, path), Ok(Some(_))) {
        return Ok(());
    }
    let summary = verify(files, path)?.ok_or_else(|| MetaError::corrupt("it is empty"))?;
    let point = AnchorPoint {
        owner: summary.owner,
        sequence: summary.writes,
        offset: 0,
    };
    Anchor::create(&**files, path, point)?;
    Ok(())
}

/// Verifies all pages and rows of the metadata store's file, without changing it.
pub(super) fn verify(files: &Arc<dyn FileSystem>, path: &Path) -> Result<Option<Summary>, MetaError> {
    let file = Overlay::new(files.clone()).open(path)?;
    let verify = || {
        let db = builder()
            .set_check_integrity_on_open(true)
            .create_with_backend(Backend(file))?;
        rows::verify_all(&db)
    };
    // Report a panic as damage: no checksum covers redb's header, and redb may panic if the header is damaged.
    match catch_unwind(AssertUnwindSafe(verify)) {
        Ok(Err(MetaError::Io(error))) if error.raw_os_error().is_none() => Err(MetaError::corrupt(error)),
        Ok(verified) => verified,
        Err(_) => Err(MetaError::corrupt("its header can't be read")),
    }
}

/// Creates the file under a temporary name, so that a crash leaves no incomplete store.
fn create(files: &dyn FileSystem, path: &Path) -> Result<Database, MetaError> {
    let draft = path.with_extension("draft");
    fs::remove_if_exists(files, &draft)?;
    let file = files.create(&draft)?;
    drop(builder().create_with_backend(Backend(file.clone()))?);
    file.sync_data()?;
    files.rename(&draft, path)?;
    files.sync_dir(path.parent().unwrap_or_else(|| Path::new(".")))?;
    reopen(files, path)
}

/// Copies the rows of `damaged` into a new file at `draft`. Then verifies that no row is missing or outdated.
pub(super) fn copy(
    files: &dyn FileSystem,
    damaged: &Database,
    draft: &Path,
    anchor: AnchorPoint,
) -> Result<Database, MetaError> {
    fs::remove_if_exists(files, draft)?;
    let db = builder().create_with_backend(Backend(files.create(draft)?))?;
    // redb may panic if a page is damaged, so turn a panic into an error.
    let copied = catch_unwind(AssertUnwindSafe(|| rows::copy_all(damaged, &db)));
    copied.map_err(|_| MetaError::corrupt("a page can't be read"))??;
    Summary::anchored(rows::verify_all(&db)?, anchor)?;
    Ok(db)
}

fn builder() -> redb::Builder {
    let mut builder = Database::builder();
    builder.set_cache_size(CACHE_BYTES);
    builder
}

#[derive(Debug)]
struct Backend(Arc<dyn File>);

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.len()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.read_exact_at(out, offset)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.0.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync_data()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.write_all_at(data, offset)?)
    }
}
