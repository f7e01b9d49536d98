//! Reads the committed offsets of readers and queues for a backup round. If a range can't be read, the round goes on
//! without the offsets that this range stores.

use super::current_catalog;
use crate::Backup;
use crate::error::{BackupError, Result};
use crate::generated::{Manifest, PartitionLag, QueueStart, ReaderList, ReaderQuery, SavedReader};
use crate::restore_point::RestorePoint;
use broker::ConsumerOffsets;
use broker::queues::{Inspection, QueueError, QueuePartition};
use cluster::catalog::{CatalogState, RestoreState, ScopeKey, Topic};
use futures::future::{join, join_all};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::{RangeId, TopicId};
use tokio::time::timeout;

#[derive(Default)]
pub(super) struct RoundOffsets {
    /// The readers that may have changed since the last complete backup round. A deleted reader has an entry without
    /// offsets.
    readers: BTreeMap<(ScopeKey, String), ConsumerOffsets>,
    /// The first unfinished offset of each queue partition; `None` if it could not be read.
    queues: Vec<(QueuePartition, Option<i64>)>,
    /// The scope keys of the group scopes whose readers could not be read.
    pub failed_group_scopes: Vec<u32>,
    pub problem: Option<String>,
}

impl RoundOffsets {
    /// Reads the committed offsets, and then the current catalog. Starts over if a restore has ended meanwhile, because
    /// the restore point would otherwise have the restored topics without their groups.
    pub async fn read_with_catalog(
        backup: &Backup,
        mut before: Arc<CatalogState>,
        point: &RestorePoint,
        query: ReaderQuery,
        failed: &BTreeSet<RangeId>,
    ) -> Result<(Self, Arc<CatalogState>)> {
        let last_done = |catalog: &CatalogState| {
            let done = catalog.restores().filter(|restore| restore.state == RestoreState::Done);
            // To detect that a restore or a migration has finished, the loop below compares two values: the id of the
            // last finished restore, and the list of migrated topics. Migrations need a whole list, because their
            // topics go live in any order.
            let migrated = catalog.topics().filter(|topic| topic.migrated_from.is_some());
            let last = done.filter(|restore| restore.spec.cluster.is_none()).last();
            (
                last.map(|restore| restore.spec.id),
                Vec::from_iter(migrated.map(|topic| topic.id)),
            )
        };
        loop {
            let committed_offsets = Self::read(backup, &before, point, query, failed).await;
            let after = current_catalog(backup).await?;
            if last_done(&after) == last_done(&before) {
                return Ok((committed_offsets, after));
            }
            before = after;
        }
    }

    /// Reads the committed offsets of readers and queues. Sends `query` to each coordinator range, except those in
    /// `failed`, which have already failed in this backup round.
    pub async fn read(
        backup: &Backup,
        catalog: &CatalogState,
        point: &RestorePoint,
        query: ReaderQuery,
        failed: &BTreeSet<RangeId>,
    ) -> Self {
        let group_scopes = group_scopes_by_range(catalog);
        let lists = join_all(
            group_scopes
                .keys()
                .map(|range| read_readers(backup, *range, query, failed)),
        );
        let queues = queues_by_range(catalog).into_iter();
        let queues = join_all(queues.map(|(range, targets)| read_queues(backup, range, targets, failed)));
        let (lists, queues) = join(lists, queues).await;
        let mut committed_offsets = Self {
            queues: queues.concat(),
            ..Self::default()
        };
        if committed_offsets.failed_queues().next().is_some() {
            committed_offsets.problem = Some("the leader of a queue does not respond".to_owned());
        }
        for (group_scopes, list) in group_scopes.values().zip(lists) {
            if let Err(error) = list.and_then(|list| committed_offsets.add_readers(point, group_scopes, list)) {
                committed_offsets
                    .failed_group_scopes
                    .extend(group_scopes.iter().map(|group_scope| group_scope.0));
                committed_offsets.problem = Some(error.to_string());
            }
        }
        committed_offsets
    }

    fn add_readers(&mut self, point: &RestorePoint, group_scopes: &BTreeSet<ScopeKey>, list: ReaderList) -> Result<()> {
        let mut readers = BTreeMap::new();
        if list.is_all {
            let saved = point
                .readers
                .keys()
                .filter(|(group_scope, _)| group_scopes.contains(group_scope));
            readers.extend(saved.map(|key| (key.clone(), ConsumerOffsets::default())));
        }
        for saved in list.readers {
            let reader = ConsumerOffsets::decode(&saved.row).map_err(BackupError::unavailable)?;
            readers.insert((ScopeKey(saved.database), saved.name), reader);
        }
        self.readers.extend(readers);
        Ok(())
    }

    /// For each group scope that this backup round could not read, falls back to the committed offsets in `restored`.
    /// These are the offsets that newly restored topics got from the backup.
    pub fn adopt(&mut self, point: &RestorePoint, restored: Vec<((ScopeKey, String), ConsumerOffsets)>) {
        for (key, restored) in restored {
            if self.failed_group_scopes.contains(&key.0.0) {
                let saved = point.readers.get(&key).unwrap_or(&restored);
                let reader = self.readers.entry(key).or_insert_with(|| saved.clone());
                reader.committed_offsets.extend(restored.committed_offsets);
            }
        }
    }

    /// The partitions with a queue that could not be read.
    pub fn failed_queues(&self) -> impl Iterator<Item = PartitionLag> {
        let failed = self.queues.iter().filter(|(_, start)| start.is_none());
        failed.map(|(target, _)| PartitionLag {
            topic: target.topic,
            index: target.index,
            ..PartitionLag::default()
        })
    }

    /// Adds the committed offsets that differ from those in `point` to the manifest `changes`.
    ///
    /// `waiting` lists the topics whose namespace has records that are not backed up yet. In these topics, a saved
    /// offset may decrease but not advance. Otherwise, after a restore, a client could skip input records although the
    /// output that it produced from them is missing.
    pub fn add_to(
        self,
        changes: &mut Manifest,
        point: &RestorePoint,
        catalog: &CatalogState,
        waiting: &BTreeSet<TopicId>,
    ) {
        let entering: BTreeSet<TopicId> = waiting
            .iter()
            .filter_map(|id| catalog.topic_by_id(*id))
            .filter(|topic| brings_offsets(topic, point))
            .map(|topic| topic.id)
            .collect();
        for (key, mut reader) in self.readers {
            let saved = point.readers.get(&key);
            reader.committed_offsets.retain(|id, committed| {
                if !waiting.contains(&id.topic) {
                    return true;
                }
                let Some(earlier) = saved.and_then(|saved| saved.committed_offsets.get(id)) else {
                    return entering.contains(&id.topic);
                };
                if earlier.offset <= committed.offset {
                    committed.clone_from(earlier);
                }
                true
            });
            if saved.map_or_else(|| !reader.is_empty(), |saved| *saved != reader) {
                let (scope, name) = key;
                changes.readers.push(SavedReader {
                    database: scope.0,
                    name,
                    row: reader.encode().into(),
                });
            }
        }
        for (target, start) in self.queues {
            let topic = target.partition().topic;
            let Some((queue, start)) = catalog.queue(topic, target.queue()).zip(start) else {
                continue;
            };
            let saved = point.queue_start(queue, target.index);
            let offset = if waiting.contains(&topic) {
                start.min(saved)
            } else {
                start
            };
            // If any declaration has changed, save the queue's offset even if it is the same as before. A restore point
            // forgets a queue's earlier offsets when the queue's declaration changes.
            if offset != saved || changes.declarations.is_some() {
                changes.queue_starts.push(QueueStart { target, offset });
            }
        }
    }
}

/// Whether a restored or migrated topic came with committed offsets that the restore point still lacks. The backup
/// saves such offsets at once. It does not wait for the namespace's records to be backed up, as it normally does,
/// because the first upload of a migrated topic may take hours.
fn brings_offsets(topic: &Topic, point: &RestorePoint) -> bool {
    if !point.has_topic(topic) {
        return topic.restored_from.is_some() || topic.migrated_from.is_some();
    }
    // The topic is already in the restore point, but its committed offsets may be missing because a coordinator did not
    // respond. That can happen only to a migrated topic. For a restored topic, the backup falls back to the offsets
    // that the topic was restored with.
    topic.migrated_from.is_some() && point.may_lack_all_offsets(topic.id)
}

fn group_scopes_by_range(catalog: &CatalogState) -> BTreeMap<RangeId, BTreeSet<ScopeKey>> {
    let mut group_scopes: BTreeMap<RangeId, BTreeSet<ScopeKey>> = BTreeMap::new();
    for group_scope in catalog.scopes().map(|group_scope| group_scope.key()) {
        if let Some(range) = catalog.coordinator_range(group_scope) {
            group_scopes.entry(range).or_default().insert(group_scope);
        }
    }
    group_scopes
}

fn queues_by_range(catalog: &CatalogState) -> BTreeMap<RangeId, Vec<QueuePartition>> {
    let mut targets: BTreeMap<RangeId, Vec<QueuePartition>> = BTreeMap::new();
    for queue in catalog.queues() {
        let Some(topic) = catalog.topic_by_id(queue.topic) else {
            continue;
        };
        for index in queue.partitions(topic) {
            if let Some(range) = topic.partitions.get(index as usize) {
                targets
                    .entry(*range)
                    .or_default()
                    .push(QueuePartition::new(queue, index));
            }
        }
    }
    targets
}

async fn read_readers(
    backup: &Backup,
    range: RangeId,
    query: ReaderQuery,
    failed: &BTreeSet<RangeId>,
) -> Result<ReaderList> {
    if failed.contains(&range) {
        return Err(BackupError::Unavailable(format!("range {range} does not respond")));
    }
    let query = ReaderQuery {
        range: range.0,
        ..query
    };
    backup.call(backup.leader_of(range).await?, query).await
}

/// Reads the first unfinished offset of each queue partition in a range. Dropped queues are left out.
async fn read_queues(
    backup: &Backup,
    range: RangeId,
    targets: Vec<QueuePartition>,
    failed: &BTreeSet<RangeId>,
) -> Vec<(QueuePartition, Option<i64>)> {
    let mut windows = Vec::new();
    if !failed.contains(&range) {
        let inspected = backup.broker.queues.inspect(&targets, Inspection::default());
        windows = timeout(backup.broker.timing().synced_response(), inspected)
            .await
            .unwrap_or_default();
    }
    let mut windows = windows.into_iter();
    let starts = targets.into_iter().filter_map(|target| match windows.next() {
        Some(Ok(window)) => Some((target, Some(window.summary.start))),
        Some(Err(QueueError::Dropped)) => None,
        Some(Err(_)) | None => Some((target, None)),
    });
    starts.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use broker::CommittedOffset;
    use cluster::catalog::{KafkaSource, SavedCatalog};
    use storage::ids::PartitionId;

    fn reader(group_scope: u32, topics: &[u64]) -> ((ScopeKey, String), ConsumerOffsets) {
        let committed = |topic: &u64| (PartitionId::new(*topic, 0), CommittedOffset::default());
        let reader = ConsumerOffsets {
            committed_offsets: topics.iter().map(committed).collect(),
            ..ConsumerOffsets::default()
        };
        ((ScopeKey(group_scope), "billing".to_owned()), reader)
    }

    #[test]
    fn a_restored_topic_has_its_committed_offsets_even_if_their_coordinator_is_silent() {
        let mut point = RestorePoint::default();
        point.readers.extend([reader(1, &[7])]);
        let mut committed_offsets = RoundOffsets {
            failed_group_scopes: vec![1, 2],
            ..RoundOffsets::default()
        };
        committed_offsets.adopt(&point, vec![reader(1, &[8]), reader(2, &[8]), reader(3, &[8])]);
        assert_eq!(committed_offsets.readers, [reader(1, &[7, 8]), reader(2, &[8])].into());
    }

    /// Topic 7 was declared in the store, and topic 8 was migrated from Kafka.
    fn catalog() -> SavedCatalog {
        let source = KafkaSource {
            cluster: "old".to_owned(),
            uuid: Default::default(),
            round_ms: 0,
            offsets: Vec::new(),
        };
        let topics = [(7, None), (8, Some(Arc::new(source)))].map(|(id, migrated_from)| Topic {
            id: TopicId(id),
            name: id.to_string(),
            migrated_from,
            ..Topic::default()
        });
        SavedCatalog::default().with_topics(topics.into_iter())
    }

    /// The topics whose first committed offsets a round saves while both topics wait.
    fn saved_while_waiting(point: &RestorePoint) -> Vec<u64> {
        let committed_offsets = RoundOffsets {
            readers: [reader(1, &[7, 8])].into(),
            ..RoundOffsets::default()
        };
        let mut changes = Manifest::default();
        committed_offsets.add_to(&mut changes, point, &catalog(), &[TopicId(7), TopicId(8)].into());
        let rows = changes.readers.iter();
        rows.flat_map(|saved| ConsumerOffsets::decode(&saved.row).unwrap().committed_offsets)
            .map(|(id, _)| id.topic.0)
            .collect()
    }

    #[test]
    fn a_migrated_topic_enters_a_partial_restore_point_with_its_committed_offsets() {
        assert_eq!(saved_while_waiting(&RestorePoint::default()), [8]);
    }

    #[test]
    fn migrated_committed_offsets_count_as_missing_until_their_coordinator_responds() {
        let mut point = RestorePoint {
            declarations: catalog(),
            ..RestorePoint::default()
        };
        let migrated = point.declarations.topic_by_id(TopicId(8)).unwrap().clone();
        assert!(!point.has_old_offsets(&migrated));
        assert!(saved_while_waiting(&point).is_empty(), "a new group waits");
        point.lags.group_scopes = vec![1];
        assert!(point.has_old_offsets(&migrated));
        assert_eq!(saved_while_waiting(&point), [8]);
    }
}
