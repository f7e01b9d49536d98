//! Tracks which data is missing from a restore point because its backup round was incomplete.

use crate::generated::{Lags, NamespaceLag, PartitionLag};
use crate::restore_point::{RestorePoint, SavedPartition};
use cluster::catalog::{CatalogState, Scope, Topic};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::{PartitionId, TopicId};

/// A span of a partition's offsets whose records are missing from a restore point.
pub(crate) struct Lack {
    pub partition: u32,
    pub from: i64,
    /// The offset after the last missing offset, if it is known.
    pub to: Option<i64>,
    pub why: &'static str,
}

impl Lags {
    /// Lists the partitions and namespaces that the next restore point does not save completely. `point` is the
    /// previous restore point. `partitions` lists the partitions that this backup round left incomplete, and `now_ms`
    /// is on the backup's clock.
    ///
    /// A dropped topic does not mark its namespace as incomplete: the topic may never be saved completely, and a
    /// restored store does not contain it.
    pub(crate) fn after(
        point: &RestorePoint,
        catalog: &CatalogState,
        topics: &BTreeMap<TopicId, Arc<Topic>>,
        mut partitions: Vec<PartitionLag>,
        now_ms: i64,
    ) -> Self {
        partitions.retain(|lag| topics.contains_key(&TopicId(lag.topic)));
        partitions.sort_by_key(|lag| (lag.topic, lag.index, lag.end.is_none()));
        partitions.dedup_by_key(|lag| (lag.topic, lag.index));
        let mut namespaces = BTreeSet::new();
        for lag in &mut partitions {
            let topic = &topics[&TopicId(lag.topic)];
            let earlier = point.lags.of_topic(topic.id);
            lag.complete_ms = match earlier.binary_search_by_key(&lag.index, |earlier| earlier.index) {
                Ok(at) => earlier[at].complete_ms,
                Err(_) => point.has_topic(topic).then_some(point.header.time_ms),
            };
            if catalog.kept_topic(topic.id).is_none() {
                namespaces.insert(topic.namespace.0);
            }
        }
        let namespaces = namespaces.into_iter().map(|namespace| NamespaceLag {
            namespace,
            since_ms: point.lags.since_ms(namespace).unwrap_or(now_ms),
        });
        Self {
            partitions,
            namespaces: namespaces.collect(),
            group_scopes: Vec::new(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.partitions.is_empty() && self.group_scopes.is_empty()
    }

    /// The partitions of a topic that are not saved up to their ends.
    pub fn of_topic(&self, topic: TopicId) -> &[PartitionLag] {
        let from = self.partitions.partition_point(|lag| lag.topic < topic.0);
        let to = self.partitions.partition_point(|lag| lag.topic <= topic.0);
        &self.partitions[from..to]
    }

    pub fn has_topic(&self, topic: TopicId) -> bool {
        !self.of_topic(topic).is_empty()
    }

    /// Since when the namespace has had partitions that are not completely saved; `None` if it has none. The time is on
    /// the backup's clock, which counts only the time in which a backup leader runs.
    pub fn since_ms(&self, namespace: u32) -> Option<i64> {
        let lag = self.namespaces.iter().find(|lag| lag.namespace == namespace);
        lag.map(|lag| lag.since_ms)
    }
}

impl RestorePoint {
    /// Returns a time such that the restore point has all of the topic's records that were written before it. `None` if
    /// no backup round has saved the topic completely.
    pub fn complete_ms(&self, topic: &Topic) -> Option<i64> {
        let times = self.lags.of_topic(topic.id).iter().map(|lag| lag.complete_ms);
        times.min().unwrap_or(Some(self.header.time_ms))
    }

    /// The spans of `topic`'s offsets that existed in the store, but are missing from this restore point.
    pub fn lacks(&self, topic: &Topic) -> Vec<Lack> {
        let id = |index| PartitionId::new(topic.id.0, index);
        let mut lacks = Vec::new();
        for (id, saved) in self.partitions.range(id(0)..=id(u32::MAX)) {
            let mut next = saved.start;
            for run in &saved.runs {
                if run.from > next {
                    let why = "they were deleted before the backup could save them";
                    lacks.push(Lack {
                        partition: id.index,
                        from: next,
                        to: Some(run.from),
                        why,
                    });
                }
                next = run.to;
            }
        }
        for lag in self.lags.of_topic(topic.id) {
            let from = self.partitions.get(&id(lag.index)).map_or(0, SavedPartition::end);
            let why = match lag.end {
                Some(end) if end <= from => continue,
                Some(_) => "the backup had not saved them yet",
                None => "the partition was unreachable or deleted before the backup read its end",
            };
            lacks.push(Lack {
                partition: lag.index,
                from,
                to: lag.end,
                why,
            });
        }
        lacks
    }

    /// Whether the backup may have missed every committed offset of `topic`. That is the case if the restore point has
    /// no committed offset for the topic, and the backup also failed to read the offsets of at least one group scope.
    pub fn may_lack_all_offsets(&self, topic: TopicId) -> bool {
        let ids = || PartitionId::new(topic.0, 0)..=PartitionId::new(topic.0, u32::MAX);
        let mut committed_offsets = self
            .readers
            .values()
            .flat_map(|reader| reader.committed_offsets.range(ids()));
        !self.lags.group_scopes.is_empty() && committed_offsets.next().is_none()
    }

    /// Whether this restore point may lack some committed offsets of `topic`, or may hold values that are older than
    /// the point's own time.
    pub fn has_old_offsets(&self, topic: &Topic) -> bool {
        let own_group_scopes = [Scope::Store, Scope::Namespace(topic.namespace)].map(Scope::key);
        let mut unread = self
            .readers
            .iter()
            .filter(|((group_scope, _), _)| self.lags.group_scopes.contains(&group_scope.0));
        self.lags.since_ms(topic.namespace.0).is_some()
            || own_group_scopes
                .iter()
                .any(|group_scope| self.lags.group_scopes.contains(&group_scope.0))
            || unread.any(|(_, reader)| reader.committed_offsets.keys().any(|id| id.topic == topic.id))
            || self.may_lack_all_offsets(topic.id)
    }
}
