//! The names in the bucket, and the encoding of manifests. `proto/tessaridb/backup/v1/bucket.proto` has their fields.

use crate::blocking;
use crate::bucket::Bucket;
use crate::error::{BackupError, Result, separate_damage};
pub(crate) use crate::generated::{
    DroppedTopic, FullManifest, Header, Manifest, ManifestId, ObjectId, PartitionUpdate, QueueStart, Run, SavedReader,
};
use bytes::Bytes;
use crc_fast::crc32_iscsi;
use prost::Message;
use storage::ids::PartitionId;
use storage::planted::{self, Bug};
use storage::version::{FIRST_STORE_VERSION, check_supported};

pub(crate) const MANIFESTS: &str = "manifest";
pub(crate) const MIRRORS: &str = "mirror";
pub(crate) const DATA: &str = "data";
/// The bytes that identify a manifest. Every release must keep these bytes, the checksum and the store version at the
/// same byte positions, so that older builds can tell a newer manifest from a damaged one.
const MAGIC: &[u8] = b"TSDB-MAN";

pub(crate) fn mirror_name(number: u64) -> String {
    format!("{MIRRORS}/{number:012}")
}

pub(crate) fn manifest_name(number: u64) -> String {
    format!("{MANIFESTS}/{number:012}")
}

/// The manifest number in a name such as `manifest/<n>` or `data/<n>-<random>`. Also accepts the name of a temporary
/// file that an interrupted write has left.
pub(crate) fn number_in(name: &str) -> Option<u64> {
    let digits = name.split_once('/')?.1.split(['-', '#']).next()?;
    if digits.len() == 12 { digits.parse().ok() } else { None }
}

impl ObjectId {
    pub fn name(self) -> String {
        format!("{DATA}/{:012}-{:016x}", self.number, self.random)
    }
}

impl ManifestId {
    pub fn of(number: u64, object: &[u8]) -> Self {
        let checksum = crc32_iscsi(object);
        Self { number, checksum }
    }

    /// Checks that the bucket has this manifest. Otherwise the error is [`BackupError::Damaged`].
    pub async fn expect_in(self, bucket: &Bucket) -> Result<()> {
        let name = manifest_name(self.number);
        if Self::of(self.number, &bucket.get(&name, None).await?) != self {
            return Err(BackupError::damaged(&name, "is not the expected one"));
        }
        Ok(())
    }
}

impl Manifest {
    pub fn to_object(&self) -> Result<Bytes> {
        let mut object = [&[0; 4][..], MAGIC, &self.header.store_version.to_be_bytes()].concat();
        object.extend(zstd::bulk::compress(&self.encode_to_vec(), 1).map_err(BackupError::unavailable)?);
        let checksum = crc32_iscsi(&object[4..]);
        object[..4].copy_from_slice(&checksum.to_be_bytes());
        Ok(object.into())
    }

    /// Reads a manifest from either of its two copies. The second copy (the mirror) is tried first, because it is more
    /// trustworthy. If the first copy is lost, a former backup leader may write a different manifest in its place, but
    /// it can't overwrite the mirror.
    pub async fn read(bucket: &Bucket, number: u64) -> Result<(ManifestId, Self)> {
        let (object, manifest) = match separate_damage(Self::read_copy(bucket, mirror_name(number), number).await)? {
            Ok(read) if !planted::has(Bug::TrustsManifests) => read,
            _ => Self::read_copy(bucket, manifest_name(number), number).await?,
        };
        Ok((ManifestId::of(number, &object), manifest))
    }

    pub async fn read_copy(bucket: &Bucket, name: String, number: u64) -> Result<(Bytes, Self)> {
        let object = bucket.get(&name, None).await?;
        blocking(move || Self::from_object(name, number, &object).map(|manifest| (object, manifest))).await
    }

    pub fn runs(&self) -> impl Iterator<Item = (PartitionId, Run)> {
        self.partitions
            .iter()
            .flat_map(|update| update.runs.iter().map(|run| (update.partition(), *run)))
    }

    fn from_object(name: String, number: u64, object: &[u8]) -> Result<Self> {
        let checked = object
            .split_first_chunk()
            .filter(|(checksum, rest)| crc32_iscsi(rest).to_be_bytes() == **checksum);
        let Some((_, content @ [_, ..])) = checked else {
            return Err(BackupError::damaged(&name, "has a wrong checksum"));
        };
        let Some((version, compressed)) = content.strip_prefix(MAGIC).and_then(<[u8]>::split_first_chunk) else {
            return Err(BackupError::Invalid(format!("{name} has an unknown format")));
        };
        check_supported(&name, u32::from_be_bytes(*version))
            .map_err(|newer| BackupError::Invalid(format!("the backup was {newer}")))?;
        let decoded = zstd::decode_all(compressed)
            .ok()
            .and_then(|bytes| Self::decode(Bytes::from(bytes)).ok());
        decoded
            .filter(|manifest| manifest.header.number == number)
            .ok_or_else(|| BackupError::damaged(&name, "is not the expected manifest"))
    }
}

impl Header {
    /// Refuses a restore point that was written at a higher store version than `store_version`. Its declarations or
    /// committed offsets may use formats that this store must not write yet.
    pub(crate) fn check_restorable(&self, store_version: u32) -> Result<()> {
        if self.store_version > store_version.max(FIRST_STORE_VERSION) {
            return Err(BackupError::Invalid(format!(
                "the restore point has store version {}, but this store has version {store_version}; upgrade and start \
                 all members, and run ALTER STORE RELEASE VERSION if the version is held",
                self.store_version
            )));
        }
        Ok(())
    }
}

impl PartitionUpdate {
    pub fn partition(&self) -> PartitionId {
        PartitionId::new(self.topic, self.index)
    }

    /// Whether the whole partition was uploaded again. The update then replaces all saved backup runs up to its end
    /// offset.
    pub fn is_whole(&self) -> bool {
        self.replaces_from == i64::MIN
    }

    /// Whether this update also discards the saved backup runs beyond its end offset, because the partition's log has
    /// diverged from them.
    pub fn is_forced(&self) -> bool {
        self.replaces_to == i64::MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flipped_cut_or_renamed_manifest_is_damaged() {
        let mut manifest = Manifest::default();
        manifest.header.number = 7;
        let object = manifest.to_object().unwrap();
        let read = |number, bytes: &[u8]| Manifest::from_object(manifest_name(number), number, bytes);
        let is_damaged = |number, bytes: &[u8]| matches!(read(number, bytes), Err(BackupError::Damaged { .. }));
        assert_eq!(read(7, &object), Ok(manifest));
        assert!(is_damaged(8, &object));
        for at in 0..object.len() {
            let mut flipped = object.to_vec();
            flipped[at] ^= 1;
            assert!(is_damaged(7, &flipped) && is_damaged(7, &object[..at]), "byte {at}");
        }
    }

    #[test]
    fn foreign_names_have_no_number() {
        let own = ObjectId { number: 7, random: 1 }.name();
        assert_eq!([&own, "manifest/000000000007#1"].map(number_in), [Some(7); 2]);
        assert_eq!(["data/2026-report", "data/x/000000000007"].map(number_in), [None; 2]);
    }

    #[test]
    fn a_newer_or_unreleased_manifest_is_not_damaged() {
        let mut newer = Manifest::default();
        newer.header.store_version = storage::version::SUPPORTED_STORE_VERSION + 1;
        let unreleased = [&crc32_iscsi(b"\x02zstd").to_be_bytes()[..], b"\x02zstd"].concat();
        for (object, why) in [
            (newer.to_object().unwrap(), "upgrade this node"),
            (unreleased.into(), "an unknown format"),
        ] {
            let read = Manifest::from_object(manifest_name(0), 0, &object);
            assert!(
                matches!(&read, Err(BackupError::Invalid(text)) if text.contains(why)),
                "{read:?}"
            );
        }
    }

    #[test]
    fn a_restore_point_is_restored_only_into_a_store_of_at_least_its_version() {
        let header = Header {
            store_version: 2,
            ..Header::default()
        };
        assert_eq!(
            [1, 2, 3].map(|store| header.check_restorable(store).is_ok()),
            [false, true, true]
        );
    }
}
