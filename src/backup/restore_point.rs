//! A restore point: the state that results from a full manifest and the later manifests applied to it.

use crate::declarations;
use crate::error::{BackupError, Result};
use crate::generated::{Adoption, ClosedTopic, Lags, PartitionAddress, UploadTask};
use crate::manifest::{
    DroppedTopic, FullManifest, Header, Manifest, ObjectId, PartitionUpdate, QueueStart, Run, SavedReader,
    manifest_name,
};
use crate::status::Contents;
use broker::AppendClockRow;
use broker::ConsumerOffsets;
use broker::queues::QueuePartition;
use cluster::catalog::{Queue, SavedCatalog, ScopeKey, Topic};
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::{PartitionId, TopicId};

/// Maximum number of dropped topics that a restore point lists, so that a restore can find them by name. To restore a
/// topic that no longer fits in the list, the operator must give a time before its drop.
const MAX_DROPPED: usize = 10_000;

#[derive(Clone, Default)]
pub(crate) struct RestorePoint {
    pub header: Header,
    pub declarations: SavedCatalog,
    /// The partitions that have ever stored a record.
    pub partitions: BTreeMap<PartitionId, SavedPartition>,
    /// The committed offsets of each reader. They may refer to topics that the restore point lacks.
    pub readers: BTreeMap<(ScopeKey, String), ConsumerOffsets>,
    /// The first unfinished offset of each queue partition. Without an entry, the start offset from the queue's
    /// declaration applies.
    pub queue_starts: BTreeMap<QueuePartition, i64>,
    /// The full manifests that have not expired, oldest first.
    pub kept: Vec<FullManifest>,
    /// The topics that were dropped, but can still be restored from earlier restore points. The oldest comes first.
    pub dropped: Vec<DroppedTopic>,
    pub closed: BTreeMap<TopicId, ClosedTopic>,
    pub lags: Lags,
    /// The objects from which topics were restored. The backup of a restored topic reuses these objects instead of
    /// uploading the records again, so they must outlive their original restore point. An entry is removed once the
    /// oldest retained manifest has the restored topic.
    pub adoptions: Vec<Adoption>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct SavedPartition {
    pub start: i64,
    /// The saved backup runs, in offset order. The first run may begin before `start`, the saved log start. There is a
    /// gap between two runs if records were deleted before the backup could save them. The gap remains until `start`
    /// advances past it.
    pub runs: Vec<Run>,
    /// How often the whole partition was uploaded again since this restore point was loaded. A background re-upload is
    /// discarded as outdated if this count changes while it runs.
    pub replacements: u64,
    /// The state of the clock that gives the partition's records their append times, as of the saved end offset or a
    /// little later. The ids of Redis entries depend on it.
    pub clock: AppendClockRow,
    /// Set only for compacted topics: the offset up to which the log was already compacted when the backup runs were
    /// read from it. Below this offset, the log had each key only once.
    pub compacted_end: Option<i64>,
}

impl UploadTask {
    /// Creates the task to upload a partition's unsaved records. `saved` is what the backup already has of the
    /// partition.
    pub(crate) fn new(topic: &Topic, partition: PartitionAddress, saved: Option<&SavedPartition>) -> Self {
        let start = saved.map_or(0, |saved| saved.start);
        let compacted_end = saved.and_then(|saved| saved.compacted_end);
        Self {
            partition,
            saved_start: start,
            saved_end: saved.map_or(0, SavedPartition::end),
            last: saved.and_then(|saved| saved.runs.last()?.last),
            compacted_end: compacted_end.or_else(|| topic.cleanup.policy.compacts().then_some(0)),
            start,
            needs_comparison: None,
        }
    }
}

impl SavedPartition {
    pub fn end(&self) -> i64 {
        self.runs.last().map_or(self.start, |run| run.to)
    }

    pub fn bytes(&self) -> u64 {
        self.runs.iter().map(|run| run.bytes).sum()
    }

    /// The update that, when applied to an empty restore point, recreates this partition.
    pub fn to_update(&self, id: PartitionId) -> PartitionUpdate {
        PartitionUpdate {
            topic: id.topic.0,
            index: id.index,
            start: self.start,
            runs: self.runs.clone(),
            clock: self.clock.clone(),
            compacted_end: self.compacted_end,
            ..PartitionUpdate::default()
        }
    }

    fn apply(&mut self, update: &PartitionUpdate) {
        // Keep the saved append clock (the state that assigns append times) if the update replaces only older offsets.
        // Such an update comes from a background re-upload, and its clock may be outdated.
        if update.replaces_to >= self.end() {
            self.clock = update.clock.clone();
        }
        let first = self.runs.partition_point(|run| run.to <= update.replaces_from);
        let kept = self.runs.partition_point(|run| run.to <= update.replaces_to).max(first);
        // If the update replaces only the first part of an existing backup run, trim that part from the run. Do not
        // trim if the replaced offsets end at or before the log start: that offset may lie inside a batch, and a run
        // must begin at a batch boundary.
        if update.replaces_to > update.start
            && let Some(overlapped) = self.runs.get_mut(kept)
        {
            overlapped.from = overlapped.from.max(update.replaces_to);
        }
        self.runs.splice(first..kept, update.runs.iter().copied());
        self.start = update.start;
        self.compacted_end = update.compacted_end;
        self.runs
            .drain(..self.runs.partition_point(|run| run.to <= update.start));
        self.replacements += u64::from(update.is_whole());
    }
}

impl RestorePoint {
    /// Applies the next manifest. After an error, the restore point is unchanged.
    pub fn apply(&mut self, manifest: &Manifest) -> Result<()> {
        let name = manifest_name(manifest.header.number);
        let unreadable = |why: String| BackupError::Invalid(format!("{name} may be of a newer version: {why}"));
        let declarations = manifest.declarations.as_deref().map(declarations::decode).transpose();
        let declarations = declarations.map_err(|error| unreadable(error.to_string()))?;
        let readers: std::result::Result<Vec<_>, _> = manifest
            .readers
            .iter()
            .map(|saved| ConsumerOffsets::decode(&saved.row))
            .collect();
        let readers = readers.map_err(|error| unreadable(error.to_string()))?;

        if manifest.header.base == manifest.header.number {
            *self = Self {
                kept: manifest.kept.clone(),
                dropped: manifest.dropped.clone(),
                ..Self::default()
            };
        }
        self.apply_closed(manifest);
        if let Some(declarations) = declarations {
            self.declare(declarations);
        }
        manifest.partitions.iter().for_each(|update| self.update(update));
        for (saved, reader) in manifest.readers.iter().zip(readers) {
            let key = (ScopeKey(saved.database), saved.name.clone());
            if reader.is_empty() {
                self.readers.remove(&key);
            } else {
                self.readers.insert(key, reader);
            }
        }
        self.queue_starts
            .extend(manifest.queue_starts.iter().map(|start| (start.target, start.offset)));
        self.lags = manifest.lags.clone();
        self.adoptions.extend_from_slice(&manifest.adoptions);
        self.header = manifest.header.clone();
        Ok(())
    }

    /// The first unfinished offset of a queue in a partition.
    pub fn queue_start(&self, queue: &Queue, index: u32) -> i64 {
        self.queue_starts
            .get(&QueuePartition::new(queue, index))
            .copied()
            .unwrap_or_else(|| queue.start(index))
    }

    /// Replaces the declarations, and forgets what belongs to dropped topics and databases.
    fn declare(&mut self, declarations: SavedCatalog) {
        let before = std::mem::replace(&mut self.declarations, declarations);
        let gone: Vec<_> = before.topics().filter(|topic| !self.has_topic(topic)).collect();
        let ids: BTreeSet<_> = gone.iter().map(|topic| topic.id).collect();
        self.partitions.retain(|id, _| !ids.contains(&id.topic));
        self.queue_starts.retain(|target, _| {
            let topic = target.partition().topic;
            let queue = self.declarations.queue(topic, target.queue());
            self.closed.contains_key(&topic) || (queue.is_some() && queue == before.queue(topic, target.queue()))
        });
        self.readers.retain(|(scope, _), reader| {
            reader.committed_offsets.retain(|id, _| !ids.contains(&id.topic));
            !reader.is_empty() && self.declarations.has_scope(scope.scope())
        });
        self.dropped.extend(gone.iter().map(|topic| DroppedTopic {
            name: topic.full_name(),
            manifest: self.header.number,
            time_ms: self.header.time_ms,
            closed: None,
        }));
        self.dropped.drain(..self.dropped.len().saturating_sub(MAX_DROPPED));
    }

    /// Whether the restore point has `topic`. Compares the uuid as well as the id, because a store that was restarted
    /// from an old copy of its data directory can assign the same id to another topic.
    pub fn has_topic(&self, topic: &Topic) -> bool {
        self.declarations
            .topic_by_id(topic.id)
            .is_some_and(|saved| saved.uuid == topic.uuid)
            || self.closed_topic(topic).is_some()
    }

    pub fn update(&mut self, update: &PartitionUpdate) {
        let id = update.partition();
        if self.declarations.topic_by_id(id.topic).is_some() || self.closed.contains_key(&id.topic) {
            self.partitions.entry(id).or_default().apply(update);
        }
    }

    /// The number of the oldest manifest that has not expired. It is a full manifest.
    pub fn oldest_manifest(&self) -> u64 {
        self.kept.first().map_or(self.header.base, |oldest| oldest.number)
    }

    pub fn runs(&self) -> impl Iterator<Item = &Run> {
        self.partitions.values().flat_map(|partition| &partition.runs)
    }

    pub fn runs_of(&self, topic: TopicId) -> impl Iterator<Item = &Run> {
        let ids = PartitionId::new(topic.0, 0)..=PartitionId::new(topic.0, u32::MAX);
        self.partitions.range(ids).flat_map(|(_, partition)| &partition.runs)
    }

    /// The objects that the restore point needs, each with the total size in bytes of all backup runs in it.
    pub fn objects(&self) -> BTreeMap<ObjectId, u64> {
        self.runs().map(|run| (run.object, run.object_bytes)).collect()
    }

    /// Returns this restore point as a full manifest, which needs no earlier one. Later manifests will describe their
    /// changes on top of it.
    pub fn make_full(&mut self) -> Manifest {
        let Header {
            number,
            time_ms,
            clock_ms,
            elapsed_ms,
            ..
        } = self.header;
        self.header.base = number;
        self.kept.push(FullManifest {
            number,
            time_ms,
            clock_ms,
            elapsed_ms,
        });
        self.dropped.retain(|topic| topic.manifest >= self.kept[0].number);
        self.adoptions
            .retain(|adoption| adoption.manifest > self.kept[0].number);
        let partitions = self.partitions.iter().map(|(id, partition)| partition.to_update(*id));
        let readers = self.readers.iter().map(|((scope, name), reader)| SavedReader {
            database: scope.0,
            name: name.clone(),
            row: reader.encode().into(),
        });
        Manifest {
            header: self.header.clone(),
            declarations: Some(declarations::encode(&self.declarations)),
            partitions: partitions.collect(),
            readers: readers.collect(),
            queue_starts: self
                .queue_starts
                .iter()
                .map(|(&target, &offset)| QueueStart { target, offset })
                .collect(),
            kept: self.kept.clone(),
            dropped: self.dropped.clone(),
            lags: self.lags.clone(),
            adoptions: self.adoptions.clone(),
            released: Vec::new(),
            closed: self.closed.values().cloned().collect(),
        }
    }

    pub fn contents(&self) -> Contents {
        let runs: usize = self.partitions.values().map(|partition| partition.runs.len()).sum();
        Contents {
            manifest: self.header.number,
            oldest_ms: self.kept.first().map(|oldest| oldest.time_ms),
            newest_ms: self.header.complete_ms,
            bytes: self.runs().map(|run| run.bytes).sum(),
            topics: self.declarations.topics().map(|topic| topic.full_name()).collect(),
            dropped: self.dropped_topics(),
            index_bytes: Some((runs * size_of::<Run>()) as u64),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(partition: &mut SavedPartition, start: i64, replaces_from: i64, offsets: &[i64]) -> Vec<(i64, i64)> {
        let runs = offsets.windows(2).map(|pair| Run {
            from: pair[0],
            to: pair[1],
            ..Run::default()
        });
        partition.apply(&PartitionUpdate {
            start,
            replaces_from,
            replaces_to: offsets[offsets.len() - 1],
            runs: runs.collect(),
            ..PartitionUpdate::default()
        });
        partition.runs.iter().map(|run| (run.from, run.to)).collect()
    }

    #[test]
    fn runs_stay_consecutive_through_merges_trims_and_whole_uploads() {
        let partition = &mut SavedPartition::default();
        apply(partition, 0, 0, &[0, 2, 4, 6]);
        apply(partition, 0, 6, &[6, 10]);
        assert_eq!(apply(partition, 0, 2, &[2, 6]), [(0, 2), (2, 6), (6, 10)]);
        assert_eq!(apply(partition, 3, 10, &[10]), [(2, 6), (6, 10)]);
        assert_eq!(apply(partition, 3, i64::MIN, &[3, 8]), [(3, 8), (8, 10)]);
        assert_eq!(apply(partition, 15, 10, &[15]), []);
        assert_eq!((partition.end(), partition.replacements), (15, 1));
    }

    #[test]
    fn a_rewrite_of_deleted_offsets_does_not_cut_a_batch_of_the_next_run() {
        let partition = &mut SavedPartition::default();
        apply(partition, 0, 0, &[0, 4, 10]);
        assert_eq!(apply(partition, 7, 0, &[7]), [(4, 10)]);
    }
}
