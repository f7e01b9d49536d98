//! Each manifest is stored twice, because later restore points depend on it. This module compares and repairs the two
//! copies.

use crate::bucket::{Bucket, WriteMode};
use crate::error::{BackupError, Result, separate_damage};
use crate::manifest::{Manifest, manifest_name, mirror_name};
use bytes::Bytes;
use futures::future::try_join;

/// The result of reading both copies of a manifest, at least one of which is intact.
pub(crate) struct Copies {
    pub manifest: Manifest,
    /// Set if one of the manifest's two copies is missing, damaged, or different from the copy that is used. The error
    /// names the bad copy.
    pub damage: Option<BackupError>,
    intact: Bytes,
}

impl Copies {
    /// Reads both copies of manifest `number`. Fails with [`BackupError::Damaged`] if neither copy is intact.
    pub async fn read(bucket: &Bucket, number: u64) -> Result<Self> {
        let read = |name| async move { separate_damage(Manifest::read_copy(bucket, name, number).await) };
        let ((intact, manifest), damage) =
            match try_join(read(manifest_name(number)), read(mirror_name(number))).await? {
                (Ok(first), Ok(mirror)) if first.0 == mirror.0 => (mirror, None),
                (Ok(_), Ok(mirror)) => {
                    let damage = BackupError::damaged(&manifest_name(number), "differs from its mirror");
                    (mirror, Some(damage))
                }
                (Ok(intact), Err(damage)) | (Err(damage), Ok(intact)) => (intact, Some(damage)),
                (Err(damage), Err(_)) => return Err(damage),
            };
        Ok(Self {
            manifest,
            damage,
            intact,
        })
    }
}

/// If one of a manifest's two copies is damaged, overwrites it with the intact copy. Returns whether it did so. Fails
/// with `BackupError::Damaged` if neither copy is intact.
pub(crate) async fn repair(bucket: &Bucket, number: u64) -> Result<bool> {
    let copies = Copies::read(bucket, number).await?;
    let Some(BackupError::Damaged { object, why }) = copies.damage else {
        return Ok(false);
    };
    tracing::warn!(object, why, "writing a copy of a manifest again");
    bucket.put(&object, vec![copies.intact], WriteMode::Overwrite).await?;
    Ok(true)
}
