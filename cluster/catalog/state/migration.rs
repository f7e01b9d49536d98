//! Migrations from Kafka in the catalog's state. A migration changes only the hidden topics that it has declared.

use super::CatalogState;
use crate::backup::{Restore, RestoreSpec, RestoreState};
use crate::error::CatalogError;
use crate::migration::{KafkaSource, MigratingTopic, MigrationCommand};
use crate::model::Topic;
use crate::{RestoreReport, TopicChange};
use std::sync::Arc;
use storage::ids::TopicId;

impl CatalogState {
    /// The topics that are migrated from Kafka, including those that are still hidden from clients because their
    /// migration is not finished.
    pub fn migrated_topics(&self) -> impl Iterator<Item = (&Arc<Topic>, &KafkaSource)> {
        let topics = self.topics.values();
        topics.filter_map(|topic| Some((topic, topic.migrated_from.as_deref()?)))
    }

    /// Looks up a topic by name, even if a restore or a migration still hides the topic.
    pub fn declared_topic(&self, namespace: &str, database: &str, name: &str) -> Option<&Arc<Topic>> {
        let database = self.database(namespace, database)?;
        self.topics.get(&(database.id, name.to_owned()))
    }

    /// Looks up a topic that a migration still hides, and returns it with its source in Kafka.
    pub fn migrating_topic(&self, id: TopicId) -> Option<(&Arc<Topic>, &KafkaSource)> {
        let topic = self.topic_by_id(id).filter(|topic| topic.is_restoring)?;
        Some((topic, topic.migrated_from.as_deref()?))
    }

    pub(super) fn apply_migration(&mut self, command: MigrationCommand) -> Result<(), CatalogError> {
        match command {
            MigrationCommand::Declare(migrating) => self.declare_migrating(*migrating)?,
            MigrationCommand::NoteRound { topic, started_ms } => {
                let (mut topic, mut source) = self.copy_of_migrating(topic)?;
                source.round_ms = source.round_ms.max(started_ms);
                topic.migrated_from = Some(Arc::new(source));
                self.put_topic(topic);
            }
            MigrationCommand::Discard(id) => {
                let (_, source) = self.copy_of_migrating(id)?;
                self.drop_topic(id)?;
                let why = "the migrator has discarded its last topic".to_owned();
                self.leave_migration(&source.cluster, id, RestoreState::Failed(why));
            }
            MigrationCommand::Finish { topic: id, offsets } => {
                let (mut topic, source) = self.copy_of_migrating(id)?;
                if source.offsets != offsets {
                    return Err(changed());
                }
                topic.is_restoring = false;
                self.put_topic(topic);
                self.leave_migration(&source.cluster, id, RestoreState::Done);
            }
        }
        Ok(())
    }

    fn copy_of_migrating(&self, id: TopicId) -> Result<(Topic, KafkaSource), CatalogError> {
        let (topic, source) = self.migrating_topic(id).ok_or_else(changed)?;
        Ok((Topic::clone(topic), source.clone()))
    }

    fn declare_migrating(&mut self, migrating: MigratingTopic) -> Result<(), CatalogError> {
        let [namespace, database, name] = &migrating.path;
        let present = self.declared_topic(namespace, database, name).map(|topic| topic.id);
        if migrating.known.is_some() && migrating.known != present {
            return Err(changed());
        }
        let Some(id) = present else {
            return self.add_migrating(migrating);
        };
        let (_, before) = self.copy_of_migrating(id)?;
        if before.cluster != migrating.source.cluster {
            return Err(changed());
        }
        if migrating.starts_anew && migrating.known.is_some() {
            self.drop_topic(id)?;
            self.leave_migration(&before.cluster, id, RestoreState::Running);
            return self.add_migrating(migrating);
        }
        self.continue_migrating(id, &before, migrating)
    }

    fn add_migrating(&mut self, migrating: MigratingTopic) -> Result<(), CatalogError> {
        let [namespace, database, name] = &migrating.path;
        // Give the new topic the id that it has in Kafka if possible, so that connectors recognise it as the same
        // topic.
        let mut uuid = migrating.source.uuid;
        if uuid.is_nil() || self.topics_by_uuid.contains_key(&uuid) {
            uuid = migrating.spare_uuid;
        }
        let id = TopicId(self.next.topic);
        let if_not_exists = false;
        let spec = migrating.spec.clone();
        self.define_if_missing(namespace, database)?;
        self.define_topic(
            namespace,
            database,
            name.clone(),
            if_not_exists,
            spec,
            uuid,
            migrating.now_ms,
        )?;
        if let Some(restore) = self.running_migration(&migrating.source.cluster) {
            restore.topics.push((id, id));
        } else {
            self.free_restore_slot()?;
            self.backup.restores.push(Arc::new(Restore {
                spec: RestoreSpec {
                    id: migrating.spare_uuid,
                    cluster: Some(migrating.source.cluster.clone()),
                    point_ms: migrating.now_ms,
                    ..RestoreSpec::default()
                },
                topics: vec![(id, id)],
                state: RestoreState::Running,
                report: RestoreReport::default(),
            }));
        }
        self.put_migrating(id, migrating)
    }

    /// Updates the settings and offsets of a topic that is being migrated. The recorded start and end offsets of a
    /// partition are only ever raised, because another migrator may still rely on the values that were recorded before.
    fn continue_migrating(
        &mut self,
        id: TopicId,
        before: &KafkaSource,
        mut migrating: MigratingTopic,
    ) -> Result<(), CatalogError> {
        let source = &mut migrating.source;
        if source.uuid != before.uuid {
            return Err(changed());
        }
        if source.offsets.len() != before.offsets.len() {
            self.alter_topic(id, vec![TopicChange::Partitions(migrating.spec.partitions)])?;
        }
        source.round_ms = before.round_ms;
        for (now, before) in source.offsets.iter_mut().zip(&before.offsets) {
            *now = now.start.max(before.start)..now.end.max(before.end);
        }
        self.put_migrating(id, migrating)
    }

    fn put_migrating(&mut self, id: TopicId, migrating: MigratingTopic) -> Result<(), CatalogError> {
        migrating.spec.cleanup.check()?;
        let mut topic = Topic {
            is_restoring: true,
            migrated_from: Some(Arc::new(migrating.source)),
            ..Topic::clone(self.find_topic(id)?)
        };
        topic.set_settings(migrating.spec);
        self.check_capacity_for(&topic)?;
        self.put_topic(topic);
        Ok(())
    }

    fn running_migration(&mut self, cluster: &str) -> Option<&mut Restore> {
        let mut restores = self.backup.restores.iter_mut();
        restores
            .find(|restore| restore.state == RestoreState::Running && restore.spec.cluster.as_deref() == Some(cluster))
            .map(Arc::make_mut)
    }

    /// Removes a topic from the restore that tracks its migration. If it was the last topic, the restore ends with the
    /// state `if_last`.
    fn leave_migration(&mut self, cluster: &str, id: TopicId, if_last: RestoreState) {
        if let Some(restore) = self.running_migration(cluster) {
            restore.topics.retain(|(_, topic)| *topic != id);
            if restore.topics.is_empty() {
                restore.state = if_last;
            }
        }
    }
}

fn changed() -> CatalogError {
    CatalogError::InvalidValue("another migrator or a statement has changed the topic; repeat the command".to_owned())
}
