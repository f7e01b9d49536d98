//! Dropped topics whose logs are kept until the backup has saved them.
//!
//! A kept topic has no name any more, and no request finds it. But its partitions still belong to their ranges, so
//! these ranges are reassigned and split as before, and are not removed as empty. The tenant is charged for the topic's
//! catalog rows until the topic is finally deleted.

use super::CatalogState;
use super::charges::row_bytes;
use crate::accounts::Charge;
use crate::group_settings::GroupSettings;
use crate::model::{Database, Namespace, Scope, Topic};
use crate::queues::Queue;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use storage::ids::{RangeId, TopicId};
use storage::planted::{self, Bug};

/// The store version from which a dropped topic is kept even if a coordinator range is lost.
const LOST_COORDINATOR_VERSION: u32 = 2;

/// A dropped topic that stays on disk until the backup has saved it. It holds copies of the catalog rows that the
/// backup needs with it, such as its queues, because the originals may be dropped first.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KeptTopic {
    /// The topic's row at the time of the drop. Splits still update the ranges in this row.
    pub topic: Arc<Topic>,
    pub namespace: Arc<Namespace>,
    pub database: Arc<Database>,
    pub queues: Vec<Arc<Queue>>,
    /// The settings of the share groups that have a queue on the topic.
    pub group_settings: Vec<((Scope, String), GroupSettings)>,
    /// The coordinator ranges of the topic's namespace and of the store, unless they are lost.
    coordinators: BTreeSet<RangeId>,
    pub(super) charge: Charge,
}

impl KeptTopic {
    /// The ranges that hold the topic's records, and the ranges that hold the committed offsets of its namespace's
    /// groups and of the store-wide groups.
    pub fn ranges(&self) -> BTreeSet<RangeId> {
        self.topic
            .partitions
            .iter()
            .chain(&self.coordinators)
            .copied()
            .collect()
    }
}

impl CatalogState {
    /// The dropped topics that wait for the backup, the oldest first.
    pub fn kept_topics(&self) -> impl Iterator<Item = &Arc<KeptTopic>> {
        self.backup.kept.values()
    }

    /// Looks up a dropped topic that waits for the backup.
    pub fn kept_topic(&self, id: TopicId) -> Option<&Arc<KeptTopic>> {
        self.backup.kept.get(&id)
    }

    /// Looks up a topic that is either declared, or dropped and kept for the backup.
    pub fn stored_topic(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.topic_by_id(id)
            .or_else(|| self.kept_topic(id).map(|kept| &kept.topic))
    }

    /// Whether a topic was dropped and is not kept, so that its logs may be deleted.
    pub fn is_deleted(&self, id: TopicId) -> bool {
        self.was_dropped(id) && self.kept_topic(id).is_none()
    }

    /// Whether [`Self::is_deleted`] holds for each of these ids.
    pub fn are_deleted(&self, ids: RangeInclusive<TopicId>) -> bool {
        self.was_dropped(*ids.end())
            && self.topics_by_id.range(ids.clone()).next().is_none()
            && self.backup.kept.range(ids).next().is_none()
    }

    /// Handles a topic that is being dropped. If the backup is on and the topic is not being restored, keeps the topic
    /// until the backup has saved it. Otherwise removes its partitions from their ranges.
    pub(super) fn keep_or_unplace(&mut self, topic: &Arc<Topic>) {
        let Some(kept) = self.row_to_keep(topic) else {
            self.unplace(topic);
            return;
        };
        // Mark the coordinator ranges that hold the topic's committed offsets as in use. Otherwise, dropping the
        // namespace would remove its coordinator range before the backup has saved those offsets.
        for range in &kept.coordinators {
            self.change_range(*range, |row| row.coordinated_namespaces += 1);
        }
        self.charges.add(kept.charge);
        self.backup.kept.insert(topic.id, Arc::new(kept));
    }

    fn row_to_keep(&self, topic: &Arc<Topic>) -> Option<KeptTopic> {
        if !self.backup.is_on || topic.is_restoring || planted::has(Bug::DropsUnsaved) {
            return None;
        }
        let queues: Vec<_> = self.queues_of(topic.id).cloned().collect();
        let groups = queues
            .iter()
            .filter_map(|queue| Some((queue.share_group_scope()?, queue.group.to_string())));
        let group_settings: Vec<_> = groups
            .filter_map(|key| self.group_settings.get(&key).cloned().map(|settings| (key, settings)))
            .collect();
        let (account, bytes) = self.topic_charge(topic);
        let group_scopes = self.scopes_around(Scope::Database(topic.database));
        let is_intact = |range| self.range(range).is_some_and(|row| !self.is_lost(row));
        let kept = KeptTopic {
            topic: topic.clone(),
            namespace: self.namespace_by_id(topic.namespace)?.clone(),
            database: self.database_by_id(topic.database)?.clone(),
            coordinators: group_scopes
                .filter_map(|group_scope| self.coordinator_range(group_scope.key()))
                .filter(|range| is_intact(*range) || self.store_version < LOST_COORDINATOR_VERSION)
                .collect(),
            charge: (account, bytes + row_bytes(&(&queues, &group_settings))),
            group_settings,
            queues,
        };
        kept.ranges().into_iter().all(is_intact).then_some(kept)
    }

    /// Handles the loss of a range. Releases the kept topics that had records in it. Those that had only committed
    /// offsets there stay, so that the backup still saves their records.
    pub(super) fn stop_keeping_in(&mut self, lost: RangeId) {
        if self.store_version >= LOST_COORDINATOR_VERSION {
            let coordinated = self.kept_topics().filter(|kept| kept.coordinators.contains(&lost));
            for mut kept in Vec::from_iter(coordinated.cloned()) {
                Arc::make_mut(&mut kept).coordinators.remove(&lost);
                self.backup.kept.insert(kept.topic.id, kept);
                self.release_coordinator(lost);
            }
        }
        self.release_kept(|kept| kept.ranges().contains(&lost));
    }

    /// Releases the kept topics for which `matches` is true, so that their logs can be deleted.
    pub(super) fn release_kept(&mut self, matches: impl Fn(&KeptTopic) -> bool) {
        let released: Vec<_> = self.kept_topics().filter(|kept| matches(kept)).cloned().collect();
        for kept in released {
            self.backup.kept.remove(&kept.topic.id);
            self.charges.remove(kept.charge);
            self.unplace(&kept.topic);
            for range in &kept.coordinators {
                self.release_coordinator(*range);
            }
        }
    }

    /// Ends one kept topic's use of a coordinator range.
    fn release_coordinator(&mut self, range: RangeId) {
        self.change_range(range, |row| {
            row.coordinated_namespaces = row.coordinated_namespaces.saturating_sub(1)
        });
    }

    /// Replaces the row of a topic that is declared or kept.
    pub(super) fn put_stored_topic(&mut self, topic: Topic) {
        if let Some(kept) = self.backup.kept.get_mut(&topic.id) {
            Arc::make_mut(kept).topic = Arc::new(topic);
        } else {
            self.put_topic(topic);
        }
    }

    fn unplace(&mut self, topic: &Topic) {
        for range in &topic.partitions {
            self.change_range(*range, |row| row.partitions = row.partitions.saturating_sub(1));
        }
    }
}
