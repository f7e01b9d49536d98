//! Gives readers, consumer groups and queues their positions in the topics of a restore.

use super::COMMAND_TIMEOUT;
use crate::Backup;
use crate::error::{Result, within};
use crate::point::{Point, SavedPartition};
use broker::{Position, StoredReader};
use cluster::catalog::{Account, CatalogState, Queue, QueueKind, Restore, Scope, Topic};
use consumer_groups::group_of_reader;
use futures::TryStreamExt;
use futures::stream::FuturesUnordered;
use std::collections::BTreeMap;
use storage::ids::{PartitionId, TopicId, UserId};

const PARALLEL_READERS: usize = 256;

/// Returns the queues.
pub(super) async fn restore(backup: &Backup, restore: &Restore, point: &Point) -> Result<Vec<Queue>> {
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
    let mut running = FuturesUnordered::new();
    for ((saved_database, name), reader) in &point.readers {
        let positions = mapping.positions(reader, backup.broker.now_ms());
        let mut saved_topics = reader.positions.keys().map(|id| id.topic);
        let Some((saved_topic, topic)) = saved_topics.find_map(|id| Some((id, mapping.topic(id)?))) else {
            continue;
        };
        let home = match group_of_reader(name) {
            Some(group) => mapping.home(group, Scope::of_storage_id(*saved_database), saved_topic),
            None => Some(Scope::Database(topic.database)),
        };
        let Some(database) = home.map(Scope::storage_id) else {
            continue;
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
        .filter_map(|saved| mapping.queue(saved))
        .collect();
    Ok(queues)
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

    fn topic(&self, saved: TopicId) -> Option<&Topic> {
        self.catalog
            .topic_by_id(*self.topics.get(&saved)?)
            .map(|topic| &**topic)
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
    fn queue(&self, saved: &Queue) -> Option<Queue> {
        let topic = self.topic(saved.topic)?;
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
        match &mut queue.kind {
            QueueKind::Share(home) => *home = self.home(&saved.group, *home, saved.topic)?,
            QueueKind::Message { rules, .. } => {
                // Dead letters stay in the database of their topic, which may be another one now.
                if let Some(letters) = &mut rules.dead_letters {
                    letters.path[0].clone_from(&topic.namespace_name);
                    letters.path[1].clone_from(&topic.database_name);
                    letters.name = letters.path.join(".");
                }
            }
        }
        Some(queue)
    }

    /// The home of the same name. If the store has none, the groups of a topic's own database and namespace follow the
    /// topic to its new name. Other groups have ended with their homes.
    fn home(&self, group: &str, saved: Scope, saved_topic: TopicId) -> Option<Scope> {
        if let Some(home) = self.scope(saved) {
            return Some(home);
        }
        let before = self.point.declarations.topic_by_id(saved_topic)?;
        let now = self.topic(saved_topic)?;
        match saved {
            Scope::Database(id) if id == before.database => Some(Scope::Database(now.database)),
            Scope::Namespace(id) if id == before.namespace => Some(Scope::Namespace(now.namespace)),
            _ => {
                tracing::warn!(group, "a group is not restored, because its database is not declared");
                None
            }
        }
    }
}
