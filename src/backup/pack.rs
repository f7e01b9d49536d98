//! Packs the runs of many partitions into few objects, and writes the objects to the bucket.

use crate::Backup;
use crate::bucket::{Bucket, WriteMode};
use crate::error::{BackupError, Result};
use crate::generated::{ObjectId, ObjectIndex, PartitionUpdate, Run, UploadContext};
use crate::object::Chunk;
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use futures::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use storage::ids::PartitionId;
use storage::tasks;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

const MIN_PACK_BYTES: u64 = 32 << 10;
const FIRST_PACK_BYTES: u64 = 1 << 20;
const MAX_PACK_BYTES: u64 = 8 << 20;
/// The upload of one object should take no longer than this. If it does, later objects are made smaller.
const WRITE_TIME: Duration = Duration::from_secs(5);
/// How long the deletion of an unused object may take. The clean-up later deletes any object that remains.
const DELETE_TIME: Duration = Duration::from_secs(1);
const PARALLEL_DELETES: usize = 16;

/// The target size, in bytes, of the objects that this member uploads. It adapts to the measured upload speed, so that
/// no write times out.
pub(crate) struct PackSize(AtomicU64);

impl Default for PackSize {
    fn default() -> Self {
        Self(AtomicU64::new(FIRST_PACK_BYTES))
    }
}

impl PackSize {
    fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    fn note_write(&self, bytes: u64, time: Duration) {
        let fitting = (bytes as f64 * WRITE_TIME.div_duration_f64(time)) as u64;
        if time > WRITE_TIME {
            self.0.fetch_min(fitting.max(MIN_PACK_BYTES), Relaxed);
        } else {
            // Raise the size of future objects, but not beyond eight times the size of this write. A small write may
            // have been quick only because it fitted into a buffer, which says little about the link's speed.
            self.0.fetch_max(fitting.min(8 * bytes).min(MAX_PACK_BYTES), Relaxed);
        }
    }

    fn note_failure(&self) {
        self.0.store(MIN_PACK_BYTES.max(self.get() / 2), Relaxed);
    }
}

/// The limits on writing data objects to the bucket during one upload.
#[derive(Clone, Copy)]
pub(crate) struct WriteLimits {
    /// The maximum number of concurrent writes. The packer holds these objects in memory, plus the object that it is
    /// filling.
    pub parallel: usize,
    pub attempts: usize,
}

pub(crate) struct Packer<'c> {
    bucket: Bucket,
    size: Arc<PackSize>,
    store: String,
    context: &'c UploadContext,
    limits: WriteLimits,
    /// The id of the object that is being filled. `runs`, `parts` and `bytes` hold its backup runs, its content and its
    /// size.
    object: ObjectId,
    runs: Vec<(PartitionId, Run)>,
    parts: Vec<Bytes>,
    bytes: u64,
    /// The running checksum of the last backup run in the object that is being filled.
    checksum: Digest,
    writes: JoinSet<Result<(ObjectId, u64)>>,
    begun: BTreeSet<ObjectId>,
    /// The objects that were written successfully, each with the size in bytes of the backup runs in it.
    durable: BTreeMap<ObjectId, u64>,
    /// The error of a failed write. No write begins after a failure.
    failure: Option<BackupError>,
}

impl<'c> Packer<'c> {
    /// Creates a packer. Fails unless this member's bucket has the backup leader's last manifest. This check detects a
    /// member that was started with a different `--bucket`.
    pub async fn open(backup: &Backup, context: &'c UploadContext, limits: WriteLimits) -> Result<Self> {
        let bucket = backup.bucket()?.clone();
        let member = backup.name_of(backup.broker.node());
        context
            .confirmed
            .expect_in(&bucket)
            .await
            .map_err(|error| match error {
                BackupError::Damaged { .. } => {
                    BackupError::Unavailable(format!("{member} may have a different --bucket: {error}"))
                }
                error => BackupError::Unavailable(format!("{member}: {error}")),
            })?;
        Ok(Self {
            bucket,
            size: backup.pack_size.clone(),
            store: backup.store_id(),
            context,
            limits,
            object: ObjectId {
                number: context.confirmed.number + 1,
                random: rand::random(),
            },
            runs: Vec::new(),
            parts: Vec::new(),
            bytes: 0,
            checksum: Digest::new(CrcAlgorithm::Crc32Iscsi),
            writes: JoinSet::new(),
            begun: BTreeSet::new(),
            durable: BTreeMap::new(),
            failure: None,
        })
    }

    /// How many bytes of batches the caller should pass to the next call of `push`.
    pub fn chunk_bytes(&self) -> usize {
        (self.size.get() / 8) as usize
    }

    /// Fails if an earlier write to the bucket has failed.
    pub fn check(&self) -> Result<()> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Adds `chunk`, a sequence of record batches, to the last backup run of `update`, or to a new run. Do not put the
    /// runs into a manifest until [`Self::confirm`] has checked that they are in the bucket.
    pub async fn push(&mut self, update: &mut PartitionUpdate, chunk: Chunk) -> Result<()> {
        self.check()?;
        let open = update
            .runs
            .pop_if(|run| run.object == self.object && run.to == chunk.offsets.start);
        if open.is_some() {
            self.runs.pop();
        } else {
            self.checksum.reset();
        }
        let mut run = open.unwrap_or_else(|| Run {
            from: chunk.offsets.start,
            object: self.object,
            position: self.bytes,
            uploaded_ms: self.context.elapsed_ms,
            ..Run::default()
        });
        self.checksum.update(&chunk.bytes);
        self.bytes += chunk.bytes.len() as u64;
        self.parts.push(chunk.bytes);
        run.to = chunk.offsets.end;
        run.bytes = self.bytes - run.position;
        run.checksum = self.checksum.finalize() as u32;
        run.has_gaps |= chunk.gaps.is_some();
        run.last = chunk.last;
        update.runs.push(run);
        self.runs.push((update.partition(), run));
        if self.bytes >= self.size.get() {
            self.seal().await;
        }
        Ok(())
    }

    /// Finishes the object that is being filled, and starts its upload in the background.
    pub async fn seal(&mut self) {
        self.wait_for_writes(self.limits.parallel - 1).await;
        if self.bytes == 0 || self.failure.is_some() {
            return;
        }
        let object = self.object;
        let bytes = std::mem::take(&mut self.bytes);
        let mut parts = std::mem::take(&mut self.parts);
        ObjectIndex::new(self.store.clone(), object, &self.runs, &self.context.names).append_to(&mut parts);
        let written = write(
            self.bucket.clone(),
            self.size.clone(),
            object,
            parts,
            self.limits.attempts,
        );
        tasks::spawn_in(&mut self.writes, "backup-upload", async move {
            written.await.map(|()| (object, bytes))
        });
        self.begun.insert(object);
        self.runs.clear();
        self.object.random = rand::random();
    }

    /// Writes the object that is being filled, and waits until all writes have ended.
    pub async fn flush(&mut self) {
        self.seal().await;
        self.wait_for_writes(0).await;
    }

    /// Removes from `runs` the first backup run whose object was not written to the bucket, and all runs after it.
    /// Fails if any run is removed. Call this after [`Self::flush`].
    pub fn confirm(&self, runs: &mut Vec<Run>) -> Result<()> {
        for (at, run) in runs.iter_mut().enumerate() {
            let Some(bytes) = self.durable.get(&run.object) else {
                runs.truncate(at);
                return self.check();
            };
            run.object_bytes = *bytes;
        }
        Ok(())
    }

    /// Deletes the objects of this packer that none of `updates` refers to. Otherwise an upload that keeps failing
    /// would fill the bucket. Objects whose writes failed are deleted too, because they may have reached the bucket
    /// anyway.
    pub async fn delete_unused(mut self, updates: &[PartitionUpdate]) {
        for run in updates.iter().flat_map(|update| &update.runs) {
            self.begun.remove(&run.object);
        }
        let deletions = stream::iter(self.begun).map(|object| timeout(DELETE_TIME, self.bucket.delete(object.name())));
        let mut deletions = deletions.buffered(PARALLEL_DELETES);
        while let Some(Ok(_)) = deletions.next().await {}
    }

    async fn wait_for_writes(&mut self, left: usize) {
        while self.writes.len() > left
            && let Some(ended) = self.writes.join_next().await
        {
            match ended.map_err(BackupError::unavailable).flatten() {
                Ok((object, bytes)) => {
                    self.durable.insert(object, bytes);
                }
                Err(error) => self.failure = Some(error),
            }
        }
    }
}

async fn write(
    bucket: Bucket,
    size: Arc<PackSize>,
    object: ObjectId,
    parts: Vec<Bytes>,
    attempts: usize,
) -> Result<()> {
    let mut result = Ok(());
    for _ in 0..attempts {
        let begun = Instant::now();
        match bucket.put(&object.name(), parts.clone(), WriteMode::Overwrite).await {
            Ok(_) => {
                size.note_write(parts.iter().map(|part| part.len() as u64).sum(), begun.elapsed());
                return Ok(());
            }
            Err(error) => result = Err(error),
        }
        size.note_failure();
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_of_objects_follows_the_bandwidth_and_not_the_latency() {
        let size = PackSize::default();
        size.note_write(100, Duration::from_secs(1));
        assert_eq!(size.get(), FIRST_PACK_BYTES);
        size.note_write(FIRST_PACK_BYTES, Duration::ZERO);
        assert_eq!(size.get(), MAX_PACK_BYTES);
        size.note_write(MAX_PACK_BYTES, 8 * WRITE_TIME);
        assert_eq!(size.get(), MAX_PACK_BYTES / 8);
    }
}
