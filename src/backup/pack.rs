//! Puts the runs of many partitions into few objects, and writes those.

use crate::bucket::{Bucket, WriteMode};
use crate::error::{BackupError, Result};
use crate::manifest::{BatchStamp, ObjectId, PartitionUpdate, Run};
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use std::collections::BTreeMap;
use std::ops::Range;
use storage::tasks;
use tokio::task::JoinSet;

/// An object is written once it has this size.
const PACK_BYTES: u64 = 8 << 20;

/// Consecutive batches of a log, encoded.
pub(crate) struct LogChunk {
    pub bytes: Bytes,
    /// Empty if it has no batch.
    pub offsets: Range<i64>,
    pub log_start: i64,
    pub has_gaps: bool,
    pub last: Option<BatchStamp>,
}

pub(crate) struct Packer {
    bucket: Bucket,
    uploaded_ms: i64,
    max_writes: usize,
    /// The object that is being filled, its content and its size.
    object: ObjectId,
    parts: Vec<Bytes>,
    bytes: u64,
    /// Of the last run.
    checksum: Digest,
    sizes: BTreeMap<ObjectId, u64>,
    writes: JoinSet<Result<bool>>,
}

impl Packer {
    /// `number`: that of the next manifest. The packer holds `max_writes` objects, and the one that it fills.
    pub fn new(bucket: Bucket, number: u64, uploaded_ms: i64, max_writes: usize) -> Self {
        Self {
            bucket,
            uploaded_ms,
            max_writes,
            object: ObjectId {
                number,
                random: rand::random(),
            },
            parts: Vec::new(),
            bytes: 0,
            checksum: Digest::new(CrcAlgorithm::Crc32Iscsi),
            sizes: BTreeMap::new(),
            writes: JoinSet::new(),
        }
    }

    /// Adds a chunk to the last of a partition's runs, or to a new one. After an error, no run of this packer may be used.
    pub async fn push(&mut self, runs: &mut Vec<Run>, chunk: LogChunk) -> Result<()> {
        let open = runs.pop_if(|run| run.object == self.object && run.to == chunk.offsets.start);
        let mut run = open.unwrap_or_else(|| {
            self.checksum.reset();
            Run {
                from: chunk.offsets.start,
                object: self.object,
                position: self.bytes,
                uploaded_ms: self.uploaded_ms,
                ..Run::default()
            }
        });
        self.checksum.update(&chunk.bytes);
        self.bytes += chunk.bytes.len() as u64;
        self.parts.push(chunk.bytes);
        run.to = chunk.offsets.end;
        run.bytes = self.bytes - run.position;
        run.checksum = self.checksum.finalize() as u32;
        run.has_gaps |= chunk.has_gaps;
        run.last = chunk.last;
        runs.push(run);
        if self.bytes >= PACK_BYTES {
            self.write().await?;
        }
        Ok(())
    }

    /// Waits until all objects are durable, and enters their sizes into the runs.
    pub async fn finish(mut self, updates: &mut [PartitionUpdate]) -> Result<()> {
        if self.bytes > 0 {
            self.write().await?;
        }
        self.wait_for_writes(0).await?;
        for run in updates.iter_mut().flat_map(|update| &mut update.runs) {
            run.object_bytes = self.sizes[&run.object];
        }
        Ok(())
    }

    async fn write(&mut self) -> Result<()> {
        self.wait_for_writes(self.max_writes - 1).await?;
        let bucket = self.bucket.clone();
        let name = self.object.name();
        let parts = std::mem::take(&mut self.parts);
        tasks::spawn_in(&mut self.writes, "backup-upload", async move {
            bucket.put(&name, parts, WriteMode::Overwrite).await
        });
        self.sizes.insert(self.object, std::mem::take(&mut self.bytes));
        self.object.random = rand::random();
        Ok(())
    }

    async fn wait_for_writes(&mut self, left: usize) -> Result<()> {
        while self.writes.len() > left
            && let Some(ended) = self.writes.join_next().await
        {
            if !ended.map_err(BackupError::unavailable)?? {
                return Err(BackupError::unavailable(
                    "the bucket refused an object because of a conflict",
                ));
            }
        }
        Ok(())
    }
}
