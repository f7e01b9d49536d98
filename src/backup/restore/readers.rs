//! Gives readers, consumer groups and queues their positions in the topics of a restore.

use super::COMMAND_TIMEOUT;
use crate::Backup;
use crate::error::{Result, within};
use crate::point::{Point, SavedPartition};
use broker::{Position, StoredReader};
use cluster::catalog::{Account, CatalogState, GroupRecord, Queue, QueueKind, Restore, Scope};
use consumer_groups::group_of_reader;
use futures::TryStreamExt;
use futures::stream::FuturesUnordered;
use std::collections::BTreeMap;
use storage::ids::{DatabaseId, PartitionId, TopicId, UserId};

const PARALLEL_READERS: usize = 256;

/// Returns the catalog's records for the groups, and the queues.
pub(super) async fn restore(
    backup: &Backup,
    restore: &Restore,
    point: &Point,
) -> Result<(Vec<GroupRecord>, Vec<Queue>)> {
    let catalog = backup.broker.catalog().view();
    let users = point
        .declarations
        .users()
        .filter_map(|saved| Some((saved.id, catalog.user(&saved.name)?.id)));
    let mapping = Mapping {
        point,
        catalog: &catalog,
        topics: restore.topics.iter().copied().collect(),
        users: users.collect(),
    };
    let mut records = Vec::new();
    let mut running = FuturesUnordered::new();
    for ((saved_database, name), reader) in &point.readers {
        let positions = mapping.positions(reader, backup.broker.now_ms());
        let Some(topic) = positions.first().and_then(|(id, _)| catalog.topic_by_id(id.topic)) else {
            continue;
        };
        let database = match group_of_reader(name) {
            Some(group) => mapping.place_group(group, *saved_database, topic.database, &mut records),
            None => topic.database,
        };
        if running.len() == PARALLEL_READERS {
            running.try_next().await?;
        }
        let stored =
            backup
                .broker
                .archive
                .restore_positions(database, name.clone(), mapping.account(reader.account), positions);
        running.push(within(COMMAND_TIMEOUT, name, stored));
    }
    running.try_collect::<()>().await?;
    let queues = point
        .declarations
        .queues()
        .filter_map(|saved| mapping.queue(saved, &mut records))
        .collect();
    Ok((records, queues))
}

/// Translates the ids of a point to those of the store.
struct Mapping<'r> {
    point: &'r Point,
    catalog: &'r CatalogState,
    topics: BTreeMap<TopicId, TopicId>,
    users: BTreeMap<UserId, UserId>,
}

impl Mapping<'_> {
    fn scope(&self, saved: Scope) -> Option<Scope> {
        self.catalog.same_scope(&self.point.declarations, saved)
    }

    /// The tenant pays in place of a user that the store does not have yet.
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

    /// They count as committed now, so that they do not expire at once.
    fn positions(&self, reader: &StoredReader, now_ms: i64) -> Vec<(PartitionId, Position)> {
        let positions = reader.positions.iter().filter_map(|(id, saved)| {
            let topic = *self.topics.get(&id.topic)?;
            let end = self.point.partitions.get(id).map_or(0, SavedPartition::end);
            let position = Position {
                offset: saved.offset.min(end),
                // The restored log knows only the epochs that still have records.
                leader_epoch: -1,
                commit_ms: now_ms,
                ..saved.clone()
            };
            Some((PartitionId { topic, ..*id }, position))
        });
        positions.collect()
    }

    /// The queue begins with its first unfinished records. `None` if its topic is not restored.
    fn queue(&self, saved: &Queue, records: &mut Vec<GroupRecord>) -> Option<Queue> {
        let topic = self.catalog.topic_by_id(*self.topics.get(&saved.topic)?)?;
        let start = |index| {
            let stored = self.point.partitions.get(&PartitionId {
                topic: saved.topic,
                index,
            });
            self.point
                .queue_start(saved, index)
                .min(stored.map_or(0, SavedPartition::end))
        };
        let mut queue = Queue {
            topic: topic.id,
            starts: (0..saved.partitions(topic).end).map(start).collect(),
            stream_start: saved
                .stream_start
                .filter(|stream| start(stream.partition) == saved.start(stream.partition)),
            account: self.account(saved.account),
            ..saved.clone()
        };
        if let QueueKind::Share(database) = &mut queue.kind {
            *database = self.place_group(&saved.group, *database, topic.database, records);
        }
        Some(queue)
    }

    /// The database of a group: where its users find it now, or else where it was, or else that of its topic. Adds its
    /// records to `records`.
    fn place_group(
        &self,
        group: &str,
        saved: DatabaseId,
        of_topic: DatabaseId,
        records: &mut Vec<GroupRecord>,
    ) -> DatabaseId {
        let own = self
            .point
            .declarations
            .records_of_group(group)
            .filter(|record| record.database == saved);
        let own: Vec<_> = own
            .filter_map(|record| Some((self.scope(record.scope)?, record.account)))
            .collect();
        let current = own
            .iter()
            .find_map(|(scope, _)| self.catalog.group_database(*scope, group));
        let database = current
            .or_else(|| self.scope(Scope::Database(saved))?.database())
            .unwrap_or(of_topic);
        let reaching = own
            .into_iter()
            .filter(|(scope, _)| self.catalog.is_within(Scope::Database(database), *scope));
        records.extend(reaching.map(|(scope, account)| GroupRecord {
            group: group.into(),
            scope,
            database,
            account: self.account(account),
            removal: None,
        }));
        database
    }
}
