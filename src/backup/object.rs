//! Encodes and verifies the bucket objects that hold records. `proto/tessaridb/backup/v1/bucket.proto` describes their
//! layout.

use crate::blocking;
use crate::bucket::Bucket;
use crate::error::{BackupError, Result};
use crate::generated::{BatchStamp, IndexedRun, IndexedTopic, ObjectId, ObjectIndex, Run, RunContent, SavedBatch};
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest, crc32_iscsi};
use partition_log::{Offset, StampedBatch, decode_chunk};
use prost::Message;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use storage::ids::PartitionId;

/// Consecutive record batches of one partition, encoded for upload. One or more chunks form a backup run.
pub(crate) struct Chunk {
    pub bytes: Bytes,
    pub offsets: Range<i64>,
    /// The offsets from the first to the last batch that has a gap, meaning an offset without a record. Compacted
    /// batches and fillers have gaps. `None` if no batch has a gap.
    pub gaps: Option<Range<i64>>,
    pub last: Option<BatchStamp>,
}

impl Chunk {
    /// Joins `batches` into one chunk of bytes for the upload. Returns `None` if there is no batch.
    pub fn of(batches: &[StampedBatch]) -> Option<Self> {
        let span = |first: &StampedBatch, last: &StampedBatch| first.base_offset.0..last.last_offset.0 + 1;
        let last = batches.last()?;
        let first_gap = batches.iter().find(|batch| batch.has_gaps());
        let last_gap = batches.iter().rfind(|batch| batch.has_gaps());
        let saved = batches.iter().map(|batch| SavedBatch {
            append_ms: batch.append_ms,
            batch: [&batch.head[..], &batch.rest[..]].concat().into(),
        });
        let content = RunContent {
            batches: saved.collect(),
        };
        Some(Self {
            bytes: content.encode_to_vec().into(),
            offsets: span(&batches[0], last),
            gaps: first_gap.zip(last_gap).map(|(first, last)| span(first, last)),
            last: (!last.rest.is_empty()).then_some(BatchStamp {
                leader_epoch: last.leader_epoch,
                append_ms: last.append_ms,
            }),
        })
    }
}

impl Run {
    pub async fn read(self, bucket: &Bucket) -> Result<Vec<StampedBatch>> {
        let bytes = bucket
            .get(&self.object.name(), Some(self.position..self.position + self.bytes))
            .await?;
        blocking(move || self.batches(bytes)).await
    }

    /// The part of `object` that holds this backup run. The slice is shorter than the run if the object is truncated.
    pub fn slice_of(&self, object: &Bytes) -> Bytes {
        let [from, to] = [self.position, self.position + self.bytes].map(|at| object.len().min(at as usize));
        object.slice(from..to)
    }

    pub fn matches(&self, bytes: &[u8]) -> bool {
        bytes.len() as u64 == self.bytes && crc32_iscsi(bytes) == self.checksum
    }

    /// Verifies the bytes of the run, and returns its batches.
    pub fn batches(&self, bytes: Bytes) -> Result<Vec<StampedBatch>> {
        let damaged = |why| BackupError::damaged(&self.object.name(), why);
        if bytes.len() as u64 != self.bytes {
            return Err(damaged("is too short"));
        }
        if !self.matches(&bytes) {
            return Err(damaged("has a wrong checksum"));
        }
        let decoded: io::Result<Vec<_>> = decode_chunk(bytes).and_then(|(_, batches)| batches.collect());
        let mut batches = decoded.map_err(|_| damaged("has a batch that can't be read"))?;
        batches.retain(|batch| batch.last_offset.0 >= self.from);
        // If a later upload has replaced the first offsets of this backup run, `self.from` is past the start of the
        // stored batches, and may lie inside a filler. Trim that filler to begin at `self.from`.
        if let Some(first) = batches
            .first()
            .filter(|first| first.rest.is_empty() && first.base_offset.0 < self.from)
        {
            let rest = StampedBatch::fillers(Offset(self.from)..first.last_offset + 1, first.append_ms);
            batches.splice(..1, rest);
        }
        let end = batches.iter().try_fold(self.from, |next, batch| {
            (batch.base_offset.0 == next).then_some(batch.last_offset.0 + 1)
        });
        if end != Some(self.to) {
            return Err(damaged("has offsets that differ from its manifest"));
        }
        Ok(batches)
    }
}

impl ObjectIndex {
    /// Builds the index that lists the backup runs in an object, by topic. `names` maps topic ids to full names.
    pub fn new(store: String, object: ObjectId, runs: &[(PartitionId, Run)], names: &BTreeMap<u64, String>) -> Self {
        let mut topics: BTreeMap<u64, Vec<IndexedRun>> = BTreeMap::new();
        for (id, run) in runs {
            topics.entry(id.topic.0).or_default().push(IndexedRun {
                partition: id.index,
                from: run.from,
                to: run.to,
                position: run.position,
                bytes: run.bytes,
                checksum: run.checksum,
            });
        }
        let topics = topics.into_iter().map(|(id, runs)| IndexedTopic {
            id,
            name: names.get(&id).cloned(),
            runs,
        });
        Self {
            store,
            object,
            topics: topics.collect(),
        }
    }

    /// Appends this index and the object's checksum to `parts`, which holds the object's backup runs.
    pub fn append_to(&self, parts: &mut Vec<Bytes>) {
        let mut trailer = self.encode_to_vec();
        trailer.extend((trailer.len() as u32).to_be_bytes());
        let mut checksum = Digest::new(CrcAlgorithm::Crc32Iscsi);
        parts.iter().for_each(|part| checksum.update(part));
        checksum.update(&trailer);
        trailer.extend((checksum.finalize() as u32).to_be_bytes());
        parts.push(trailer.into());
    }

    /// Verifies all bytes of an object, and returns its index.
    pub fn verify(id: ObjectId, object: &[u8]) -> Result<Self> {
        let damaged = |why| BackupError::damaged(&id.name(), why);
        let checked = object
            .split_last_chunk()
            .filter(|(rest, checksum)| crc32_iscsi(rest).to_be_bytes() == **checksum);
        let (rest, _) = checked.ok_or_else(|| damaged("has a wrong checksum"))?;
        let index = rest.split_last_chunk().and_then(|(rest, size)| {
            let position = rest.len().checked_sub(u32::from_be_bytes(*size) as usize)?;
            Self::decode(&rest[position..]).ok()
        });
        index
            .filter(|index| index.object == id)
            .ok_or_else(|| damaged("is not the expected object"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flipped_cut_or_renamed_object_is_damaged() {
        let id = ObjectId { number: 7, random: 1 };
        let runs = [(PartitionId::new(3, 0), Run::default())];
        let index = ObjectIndex::new("store".to_owned(), id, &runs, &[(3, "a.b.c".to_owned())].into());
        let mut parts = vec![Bytes::from_static(b"records")];
        index.append_to(&mut parts);
        let object = parts.concat();
        assert_eq!(ObjectIndex::verify(id, &object), Ok(index));
        assert!(ObjectIndex::verify(ObjectId::default(), &object).is_err());
        for at in 0..object.len() {
            let mut flipped = object.clone();
            flipped[at] ^= 1;
            assert!(ObjectIndex::verify(id, &flipped).is_err(), "byte {at}");
            assert!(ObjectIndex::verify(id, &object[..at]).is_err(), "byte {at}");
        }
    }

    #[test]
    fn a_run_may_begin_within_a_gap() {
        let chunk = Chunk::of(&Vec::from_iter(StampedBatch::fillers(Offset(0)..Offset(9), 1))).unwrap();
        let run = Run {
            from: 4,
            to: 9,
            bytes: chunk.bytes.len() as u64,
            checksum: crc32_iscsi(&chunk.bytes),
            ..Run::default()
        };
        assert_eq!(run.batches(chunk.bytes).unwrap()[0].base_offset, Offset(4));
    }
}
