//! The formats in the bucket. All times are milliseconds since the epoch.
//!
//! ```text
//!   manifest/<number>         CRC-32C of the rest (4 bytes) | format (1 byte) | Manifest in Protobuf, compressed by zstd
//!   data/<number>-<random>    runs, one after another. A run is chunks of `PartitionLog::read_chunk`
//! ```

use crate::blocking;
use crate::bucket::Bucket;
use crate::error::{BackupError, Result};
use broker::AppendClockRow;
use broker::queues::QueuePartition;
use bytes::Bytes;
use crc_fast::crc32_iscsi;
use partition_log::{StampedBatch, decode_chunk};
use prost::Message;
use std::io;

pub(crate) const MANIFESTS: &str = "manifest";
pub(crate) const DATA: &str = "data";
const FORMAT: u8 = 1;

/// One point in time. A full manifest has all of it, any other the changes since its predecessor.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Manifest {
    #[prost(message, required, tag = "1")]
    pub header: Header,
    /// A `SavedCatalog` in JSON.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub declarations: Option<Bytes>,
    /// They apply in this order, after the declarations.
    #[prost(message, repeated, tag = "3")]
    pub partitions: Vec<PartitionUpdate>,
    #[prost(message, repeated, tag = "4")]
    pub readers: Vec<SavedReader>,
    /// Only in a full manifest: all full ones that are kept, the oldest first.
    #[prost(message, repeated, tag = "5")]
    pub kept: Vec<FullManifest>,
    /// Only in a full manifest.
    #[prost(message, repeated, tag = "6")]
    pub dropped: Vec<DroppedTopic>,
    #[prost(message, repeated, tag = "7")]
    pub queue_starts: Vec<QueueStart>,
}

/// The first unfinished offset of a queue in a partition.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct QueueStart {
    #[prost(message, required, tag = "1")]
    pub target: QueuePartition,
    #[prost(int64, tag = "2")]
    pub offset: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Header {
    /// The id of the store.
    #[prost(string, tag = "1")]
    pub store: String,
    /// A forced recovery changes it.
    #[prost(string, tag = "2")]
    pub incarnation: String,
    /// From 1.
    #[prost(uint64, tag = "3")]
    pub number: u64,
    #[prost(uint32, tag = "4")]
    pub previous_checksum: u32,
    /// The number of the last full manifest, which may be this one.
    #[prost(uint64, tag = "5")]
    pub base: u64,
    /// When its round began.
    #[prost(sint64, tag = "6")]
    pub time_ms: i64,
    /// The point has all that was acknowledged before this time. Below `time_ms` if its round was partial.
    #[prost(sint64, optional, tag = "7")]
    pub complete_ms: Option<i64>,
    /// The highest term of any range so far.
    #[prost(uint64, tag = "8")]
    pub term: u64,
    /// An object with a lower number is in no later point, unless it is in this one.
    #[prost(uint64, tag = "9")]
    pub open_since: u64,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct FullManifest {
    #[prost(uint64, tag = "1")]
    pub number: u64,
    #[prost(sint64, tag = "2")]
    pub time_ms: i64,
}

/// A topic that only earlier points have.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DroppedTopic {
    /// Its full name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The last point that has it.
    #[prost(uint64, tag = "2")]
    pub manifest: u64,
    /// The time of that point.
    #[prost(sint64, tag = "3")]
    pub time_ms: i64,
}

/// Sets the start of a partition, and replaces the runs between two offsets.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct PartitionUpdate {
    #[prost(uint64, tag = "1")]
    pub topic: u64,
    #[prost(uint32, tag = "2")]
    pub index: u32,
    #[prost(sint64, tag = "3")]
    pub start: i64,
    /// `i64::MIN` if the partition was uploaded as a whole.
    #[prost(sint64, tag = "4")]
    pub replaces_from: i64,
    #[prost(sint64, tag = "5")]
    pub replaces_to: i64,
    #[prost(message, repeated, tag = "6")]
    pub runs: Vec<Run>,
    /// The partition's clock after the upload. The ids of Redis entries depend on it.
    #[prost(message, required, tag = "7")]
    pub clock: AppendClockRow,
}

/// Consecutive offsets of one partition, in one object.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Run {
    /// The first offset. The bytes may have earlier batches, which do not count.
    #[prost(sint64, tag = "1")]
    pub from: i64,
    /// The offset after the last.
    #[prost(sint64, tag = "2")]
    pub to: i64,
    #[prost(message, required, tag = "3")]
    pub object: ObjectId,
    #[prost(uint64, tag = "4")]
    pub object_bytes: u64,
    /// Where it begins in the object.
    #[prost(uint64, tag = "5")]
    pub position: u64,
    #[prost(uint64, tag = "6")]
    pub bytes: u64,
    /// CRC-32C. That of a batch misses its offset, epoch and append time.
    #[prost(uint32, tag = "7")]
    pub checksum: u32,
    #[prost(sint64, tag = "8")]
    pub uploaded_ms: i64,
    /// How often its records were merged into a longer run.
    #[prost(uint32, tag = "9")]
    pub level: u32,
    /// Whether compaction had removed any of its records.
    #[prost(bool, tag = "10")]
    pub has_gaps: bool,
    /// Of its last batch, unless that is a filler.
    #[prost(message, optional, tag = "11")]
    pub last: Option<BatchStamp>,
}

/// What tells a batch from another one that was stored at the same offsets.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct BatchStamp {
    #[prost(sint32, tag = "1")]
    pub leader_epoch: i32,
    #[prost(sint64, tag = "2")]
    pub append_ms: i64,
}

/// Names an object with runs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub(crate) struct ObjectId {
    /// That of the next manifest, when the upload began.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    #[prost(uint64, tag = "2")]
    pub random: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SavedReader {
    #[prost(uint32, tag = "1")]
    pub database: u32,
    #[prost(string, tag = "2")]
    pub name: String,
    /// An encoded `StoredReader`. One without positions was deleted.
    #[prost(bytes = "bytes", tag = "3")]
    pub row: Bytes,
}

/// Names a manifest and its content.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct ManifestId {
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// CRC-32C of the whole object.
    #[prost(uint32, tag = "2")]
    pub checksum: u32,
}

pub(crate) fn manifest_name(number: u64) -> String {
    format!("{MANIFESTS}/{number:012}")
}

/// The number in the name of a manifest or of an object with runs, or of what an interrupted write has left of one.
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
        let mut object = vec![0, 0, 0, 0, FORMAT];
        object.extend(zstd::bulk::compress(&self.encode_to_vec(), 1).map_err(BackupError::unavailable)?);
        let checksum = crc32_iscsi(&object[4..]);
        object[..4].copy_from_slice(&checksum.to_be_bytes());
        Ok(object.into())
    }

    pub async fn read(bucket: &Bucket, number: u64) -> Result<(ManifestId, Self)> {
        let object = bucket.get(&manifest_name(number), None).await?;
        blocking(move || Ok((ManifestId::of(number, &object), Self::from_object(number, &object)?))).await
    }

    fn from_object(number: u64, object: &[u8]) -> Result<Self> {
        let name = manifest_name(number);
        let checked = object
            .split_first_chunk()
            .filter(|(checksum, rest)| crc32_iscsi(rest).to_be_bytes() == **checksum);
        let Some((_, [format, compressed @ ..])) = checked else {
            return Err(BackupError::damaged(&name, "has a wrong checksum"));
        };
        if *format != FORMAT {
            return Err(BackupError::Invalid(format!(
                "{name} has the format {format}, and this build reads {FORMAT}: upgrade it"
            )));
        }
        let decoded = zstd::decode_all(compressed)
            .ok()
            .and_then(|bytes| Self::decode(Bytes::from(bytes)).ok());
        decoded
            .filter(|manifest| manifest.header.number == number)
            .ok_or_else(|| BackupError::damaged(&name, "is not that manifest"))
    }
}

impl Run {
    pub async fn read(self, bucket: &Bucket) -> Result<Vec<StampedBatch>> {
        let bytes = bucket
            .get(&self.object.name(), Some(self.position..self.position + self.bytes))
            .await?;
        blocking(move || self.batches(bytes)).await
    }

    /// Verifies the bytes of the run, and returns its batches.
    pub fn batches(&self, bytes: Bytes) -> Result<Vec<StampedBatch>> {
        let damaged = |why| BackupError::damaged(&self.object.name(), why);
        if bytes.len() as u64 != self.bytes {
            return Err(damaged("is too short"));
        }
        if crc32_iscsi(&bytes) != self.checksum {
            return Err(damaged("has a wrong checksum"));
        }
        let decoded: io::Result<Vec<_>> = decode_chunk(bytes).and_then(|(_, batches)| batches.collect());
        let mut batches = decoded.map_err(|_| damaged("has a batch that can't be read"))?;
        batches.retain(|batch| batch.last_offset.0 >= self.from);
        let end = batches.iter().try_fold(self.from, |next, batch| {
            (batch.base_offset.0 == next).then_some(batch.last_offset.0 + 1)
        });
        if end != Some(self.to) {
            return Err(damaged("has other offsets than its manifest says"));
        }
        Ok(batches)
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
        let is_damaged =
            |number, bytes: &[u8]| matches!(Manifest::from_object(number, bytes), Err(BackupError::Damaged { .. }));
        assert_eq!(Manifest::from_object(7, &object), Ok(manifest));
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
}
