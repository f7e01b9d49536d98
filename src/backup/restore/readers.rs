//! Gives readers, consumer groups and queues their committed offsets and settings in the topics of a restore.

use super::differences::group_name;
use crate::Backup;
use crate::error::{Result, within};
use crate::restore_point::{RestorePoint, SavedPartition};
use broker::{CommittedOffset, ConsumerOffsets};
use cluster::catalog::{
    Account, CatalogState, DeadLetterTopic, Gaps, GroupSettings, Queue, QueueKind, Restore, Scope, ScopeKey,
    SettingValue, Topic,
};
use consumer_groups::group_of_reader;
use futures::TryStreamExt;
use futures::stream::FuturesUnordered;
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::{PartitionId, TopicId, UserId};

const PARALLEL_READERS: usize = 256;

/// The queues and group settings that are added to the catalog at the end of a restore. They use the ids of the live
/// store, not the ids in the backup.
#[derive(Default)]
pub(super) struct RestoredGroups {
    pub queues: Vec<Queue>,
    pub settings: BTreeMap<(Scope, String), GroupSettings>,
    pub differences: Vec<String>,
}

/// Stores the restore point's committed offsets. Returns its queues and group settings, which the caller must add to
/// the catalog.
pub(super) async fn restore(backup: &Backup, restore: &Restore, point: &RestorePoint) -> Result<RestoredGroups> {
    let catalog = backup.broker.catalog().view();
    let mut mapping = Mapping::new(&restore.topics, point, &catalog);
    mapping.is_whole_store = restore.spec.topic.is_none();
    let mut running = FuturesUnordered::new();
    for ((saved_scope, name), reader) in &point.readers {
        let Some(scope) = mapping.add_reader(*saved_scope, name, reader) else {
            continue;
        };
        if running.len() == PARALLEL_READERS {
            running.try_next().await?;
        }
        let committed_offsets = mapping.committed_offsets(name, reader, backup.broker.now_ms());
        let account = mapping.account(reader.account);
        let stored = backup
            .broker
            .backup
            .restore_offsets(scope, name.clone(), account, committed_offsets);
        running.push(within(backup.broker.timing().failover(), name, stored));
    }
    running.try_collect::<()>().await?;
    for saved in point.declarations.queues() {
        let queue = mapping.queue(saved);
        mapping.restored.queues.extend(queue);
    }
    if mapping.is_whole_store {
        for (group_scope, group) in point.declarations.groups_with_settings() {
            mapping.add_group(group, *group_scope, None);
        }
    }
    Ok(mapping.restored)
}

/// The committed offsets that a restore gives to a topic, keyed by the group scope and the name of each reader. `topic`
/// is the pair of the topic's id in the restore point and its id in the store.
pub(crate) fn restored_readers(
    point: &RestorePoint,
    topic: (TopicId, TopicId),
    catalog: &CatalogState,
) -> Vec<((ScopeKey, String), ConsumerOffsets)> {
    let mut mapping = Mapping::new(&[topic], point, catalog);
    let mut readers = Vec::new();
    for ((saved_scope, name), saved) in &point.readers {
        if let Some(scope) = mapping.add_reader(*saved_scope, name, saved) {
            let mut reader = saved.clone();
            reader.committed_offsets = mapping
                .committed_offsets(name, saved, point.header.time_ms)
                .into_iter()
                .collect();
            reader.account = mapping.account(saved.account);
            readers.push(((scope, name.clone()), reader));
        }
    }
    readers
}

/// The consumer groups that have committed offsets in any of `topics` in the restore point, with their group scopes in
/// `catalog`.
pub(super) fn groups_in(
    point: &RestorePoint,
    topics: &BTreeSet<TopicId>,
    catalog: &CatalogState,
) -> BTreeSet<(Scope, String)> {
    let mut groups = BTreeSet::new();
    for ((scope, name), reader) in &point.readers {
        if let Some(group) = group_of_reader(name)
            && reader.committed_offsets.keys().any(|id| topics.contains(&id.topic))
            && let Some(group_scope) = catalog.same_scope(&point.declarations, scope.scope())
        {
            groups.insert((group_scope, group.to_owned()));
        }
    }
    groups
}

/// A topic as it is in the restore point (`before`), and as it is in the store (`now`).
#[derive(Clone, Copy)]
struct TopicPair<'r> {
    before: &'r Topic,
    now: &'r Topic,
}

/// Translates the ids of a restore point to the ids of the store, and notes the differences for the restore's report.
struct Mapping<'r> {
    point: &'r RestorePoint,
    catalog: &'r CatalogState,
    is_whole_store: bool,
    topics: BTreeMap<TopicId, TopicId>,
    users: BTreeMap<UserId, UserId>,
    restored: RestoredGroups,
}

impl<'r> Mapping<'r> {
    fn new(topics: &[(TopicId, TopicId)], point: &'r RestorePoint, catalog: &'r CatalogState) -> Self {
        let users = point
            .declarations
            .users()
            .filter_map(|saved| Some((saved.id, catalog.user(&saved.name)?.id)));
        Self {
            point,
            catalog,
            is_whole_store: false,
            topics: topics.iter().copied().collect(),
            users: users.collect(),
            restored: RestoredGroups::default(),
        }
    }

    fn note(&mut self, difference: String) {
        self.restored.differences.push(difference);
    }

    fn scope(&self, saved: Scope) -> Option<Scope> {
        self.catalog.same_scope(&self.point.declarations, saved)
    }

    fn topic(&self, saved: TopicId) -> Option<TopicPair<'r>> {
        Some(TopicPair {
            before: self.point.declarations.topic_by_id(saved)?.as_ref(),
            now: self.catalog.topic_by_id(*self.topics.get(&saved)?)?.as_ref(),
        })
    }

    /// Translates an account from the backup's ids to the store's ids. If the store does not have the account's user
    /// yet, the result names only the user's database or namespace.
    fn account(&self, saved: Account) -> Account {
        let scope = saved
            .database
            .map(Scope::Database)
            .or_else(|| saved.namespace.map(Scope::Namespace));
        Account {
            user: saved.user.and_then(|id| self.users.get(&id).copied()),
            is_for_readers: saved.is_for_readers,
            ..self
                .catalog
                .scope_account(scope.and_then(|scope| self.scope(scope)).unwrap_or_default())
        }
    }

    fn end(&self, topic: TopicPair<'_>, index: u32) -> i64 {
        let id = PartitionId::new(topic.before.id.0, index);
        self.point.partitions.get(&id).map_or(0, SavedPartition::end)
    }

    /// The end of the gap that giving up a range has left before the restored records, if `offset` lies before it. The
    /// original partition reads from there at such an offset, but the restored one has no gap.
    fn behind_gap(&self, topic: TopicPair<'_>, index: u32, offset: i64) -> Option<i64> {
        let saved = self.point.partitions.get(&PartitionId::new(topic.before.id.0, index))?;
        let first = saved.start - saved.start % Gaps::STEP;
        (0..first).contains(&offset).then_some(first)
    }

    /// Limits an offset to the end of the restored partition, because a reader beyond the end would skip new records.
    fn limit_to_end(&mut self, reader: &str, topic: TopicPair<'_>, index: u32, offset: i64) -> i64 {
        let end = self.end(topic, index);
        if offset > end {
            self.note(format!(
                "{reader:.255} was at offset {offset} in partition {index} of {}, and is now at its end, {end}",
                topic.now.full_name()
            ));
        }
        offset.min(end)
    }

    /// Maps a reader's saved committed offsets to the restored topics. They count as committed at `now_ms`, so that
    /// they do not expire at once.
    fn committed_offsets(
        &mut self,
        name: &str,
        reader: &ConsumerOffsets,
        now_ms: i64,
    ) -> Vec<(PartitionId, CommittedOffset)> {
        let committed_offsets = reader.committed_offsets.iter().filter_map(|(id, saved)| {
            let topic = self.topic(id.topic)?;
            let mut committed = CommittedOffset {
                offset: self.limit_to_end(name, topic, id.index, saved.offset),
                // Drop the saved leader epoch. A consumer validates its offset by asking the broker where that epoch
                // ends. This could fail, because the restored log knows only the epochs that still have records.
                leader_epoch: -1,
                commit_ms: now_ms,
                ..saved.clone()
            };
            if let Some(first) = self.behind_gap(topic, id.index, saved.offset) {
                committed.offset = first;
                committed.metadata = Default::default();
            }
            Some((PartitionId::new(topic.now.id.0, id.index), committed))
        });
        committed_offsets.collect()
    }

    /// Translates a saved queue to the ids of this store. The restored queue restarts at its first unfinished records.
    /// Returns `None` if its topic or its group scope is not restored.
    fn queue(&mut self, saved: &Queue) -> Option<Queue> {
        let topic = self.topic(saved.topic)?;
        let mut queue = Queue {
            topic: topic.now.id,
            starts: Vec::new(),
            account: self.account(saved.account),
            ..saved.clone()
        };
        match &mut queue.kind {
            QueueKind::Share(group_scope) => *group_scope = self.add_group(&saved.group, *group_scope, Some(topic))?,
            QueueKind::Message { rules, .. } => {
                if let Some(dead_letters) = &mut rules.dead_letters {
                    self.move_dead_letters(&saved.group, dead_letters, topic);
                    self.check_dead_letters(&saved.group, dead_letters);
                }
            }
        }
        for index in 0..saved.partitions(topic.now).end {
            let start = self.point.queue_start(saved, index);
            let start = self.behind_gap(topic, index, start).unwrap_or(start);
            queue.starts.push(self.limit_to_end(&saved.group, topic, index, start));
        }
        queue.stream_start = saved
            .stream_start
            .filter(|stream| queue.start(stream.partition) == saved.start(stream.partition));
        if saved
            .partitions(topic.now)
            .any(|index| queue.start(index) < self.end(topic, index))
        {
            self.note(format!(
                "the queue {:.255} on {} restarts at its first unfinished records, without later acknowledgements, \
                 delays and delivery counts",
                saved.group,
                topic.now.full_name()
            ));
        }
        Some(queue)
    }

    /// If a queue's topic is restored into a different database, points the queue to the dead-letter topic of the same
    /// name in that database.
    fn move_dead_letters(&mut self, group: &str, dead_letters: &mut DeadLetterTopic, topic: TopicPair<'_>) {
        let TopicPair { before, now } = topic;
        if before.namespace_name != now.namespace_name || before.database_name != now.database_name {
            dead_letters.path[0].clone_from(&now.namespace_name);
            dead_letters.path[1].clone_from(&now.database_name);
            dead_letters.name = dead_letters.path.join(".");
            self.note(format!(
                "the dead letters of {group:.255} now go to {}",
                dead_letters.name
            ));
        }
    }

    fn check_dead_letters(&mut self, group: &str, dead_letters: &DeadLetterTopic) {
        let [namespace, database, name] = &dead_letters.path;
        if !self.is_whole_store && self.catalog.topic(namespace, database, name).is_none() {
            self.note(format!(
                "the dead-letter topic {namespace}.{database}.{name} of {group:.255} does not exist"
            ));
        }
    }

    /// Returns the key of the scope into which the reader is restored, or `None` if it is not restored. If the reader
    /// is a consumer group, also restores the group's settings.
    fn add_reader(&mut self, saved_scope: ScopeKey, name: &str, reader: &ConsumerOffsets) -> Option<ScopeKey> {
        let topic = reader.committed_offsets.keys().find_map(|id| self.topic(id.topic))?;
        let group_scope = match group_of_reader(name) {
            Some(group) => self.add_group(group, saved_scope.scope(), Some(topic))?,
            None => Scope::Database(topic.now.database),
        };
        Some(group_scope.key())
    }

    /// Restores the settings of a group. Returns the group scope that the group has after the restore.
    fn add_group(&mut self, group: &str, saved_group_scope: Scope, topic: Option<TopicPair<'_>>) -> Option<Scope> {
        let group_scope = self.group_scope(group, saved_group_scope, topic)?;
        let saved = self.point.declarations.group_settings(saved_group_scope, group);
        let present = self.catalog.group_settings(group_scope, group);
        if saved == present {
            return Some(group_scope);
        }
        // Whether the group's scope is still the one that was backed up, and was not dropped and recreated. If so, a
        // user has deliberately changed the group's settings since the backup, and restoring a topic must not undo
        // that.
        let has_lived_on = group_scope == saved_group_scope && self.catalog.store() == self.point.declarations.store();
        if !present.is_empty() || (has_lived_on && !self.is_whole_store) {
            self.note(format!(
                "the group {} keeps its current settings",
                group_name(self.catalog, group_scope, group)
            ));
            return Some(group_scope);
        }
        let mut settings = BTreeMap::clone(&saved);
        for value in settings.values_mut() {
            if let (SettingValue::Topic(dead_letters), Some(topic)) = (value, topic) {
                if self.scope(saved_group_scope).is_none() {
                    self.move_dead_letters(group, dead_letters, topic);
                }
                self.check_dead_letters(group, dead_letters);
            }
        }
        self.restored
            .settings
            .insert((group_scope, group.to_owned()), settings.into_iter().collect());
        Some(group_scope)
    }

    /// Finds the group scope of a restored group. `saved` is its group scope in the backup. The result is the scope
    /// with the same name in the current catalog. If there is none, but `saved` was the restored topic's database or
    /// namespace, the group moves to the topic's new database or namespace. Otherwise returns `None`, and the group is
    /// not restored.
    fn group_scope(&mut self, group: &str, saved: Scope, topic: Option<TopicPair<'_>>) -> Option<Scope> {
        if let Some(group_scope) = self.scope(saved) {
            return Some(group_scope);
        }
        let group_scope = topic.and_then(|TopicPair { before, now }| match saved {
            Scope::Database(id) if id == before.database => Some(Scope::Database(now.database)),
            Scope::Namespace(id) if id == before.namespace => Some(Scope::Namespace(now.namespace)),
            _ => None,
        });
        let name = group_name(&self.point.declarations, saved, group);
        self.note(match group_scope {
            Some(group_scope) => format!(
                "the group {name} is now {}",
                group_name(self.catalog, group_scope, group)
            ),
            None => format!("the group {name} is not restored, because its database or namespace is not declared"),
        });
        group_scope
    }
}
