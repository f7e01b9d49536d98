//! Moves from Kafka in the catalog's state. A move changes only hidden topics that it has declared.

use super::CatalogState;
use crate::catalog::backup::{Restore, RestoreSpec, RestoreState};
use crate::catalog::error::CatalogError;
use crate::catalog::model::Topic;
use crate::catalog::move_in::{KafkaSource, MoveInCommand, MovingTopic};
use crate::catalog::{RestoreReport, TopicChange};
use std::sync::Arc;
use storage::ids::TopicId;

impl CatalogState {
    /// The topics that come from Kafka, hidden or served.
    pub fn moved_topics(&self) -> impl Iterator<Item = (&Arc<Topic>, &KafkaSource)> {
        let topics = self.topics.values();
        topics.filter_map(|topic| Some((topic, topic.moved_from.as_deref()?)))
    }

    /// The topic that has taken a name, even if it is hidden.
    pub fn declared_topic(&self, namespace: &str, database: &str, name: &str) -> Option<&Arc<Topic>> {
        let database = self.database(namespace, database)?;
        self.topics.get(&(database.id, name.to_owned()))
    }

    /// A hidden topic of a move.
    pub fn moving_topic(&self, id: TopicId) -> Option<(&Arc<Topic>, &KafkaSource)> {
        let topic = self.topic_by_id(id).filter(|topic| topic.is_restoring)?;
        Some((topic, topic.moved_from.as_deref()?))
    }

    pub(super) fn apply_move_in(&mut self, command: MoveInCommand) -> Result<(), CatalogError> {
        match command {
            MoveInCommand::Declare(moving) => self.declare_moving(*moving)?,
            MoveInCommand::NoteRound { topic, started_ms } => {
                let (mut topic, mut source) = self.copy_of_moving(topic)?;
                source.round_ms = source.round_ms.max(started_ms);
                topic.moved_from = Some(Arc::new(source));
                self.put_topic(topic);
            }
            MoveInCommand::Discard(id) => {
                let (_, source) = self.copy_of_moving(id)?;
                self.drop_topic(id)?;
                let why = "the mover has discarded its last topic".to_owned();
                self.leave_move(&source.cluster, id, RestoreState::Failed(why));
            }
            MoveInCommand::Finish { topic: id, offsets } => {
                let (mut topic, source) = self.copy_of_moving(id)?;
                if source.offsets != offsets {
                    return Err(changed());
                }
                topic.is_restoring = false;
                self.put_topic(topic);
                self.leave_move(&source.cluster, id, RestoreState::Done);
            }
        }
        Ok(())
    }

    fn copy_of_moving(&self, id: TopicId) -> Result<(Topic, KafkaSource), CatalogError> {
        let (topic, source) = self.moving_topic(id).ok_or_else(changed)?;
        Ok((Topic::clone(topic), source.clone()))
    }

    fn declare_moving(&mut self, moving: MovingTopic) -> Result<(), CatalogError> {
        let [namespace, database, name] = &moving.path;
        let present = self.declared_topic(namespace, database, name).map(|topic| topic.id);
        if moving.known.is_some() && moving.known != present {
            return Err(changed());
        }
        let Some(id) = present else {
            return self.add_moving(moving);
        };
        let (_, before) = self.copy_of_moving(id)?;
        if before.cluster != moving.source.cluster {
            return Err(changed());
        }
        if moving.starts_anew && moving.known.is_some() {
            self.drop_topic(id)?;
            self.leave_move(&before.cluster, id, RestoreState::Running);
            return self.add_moving(moving);
        }
        self.continue_moving(id, &before, moving)
    }

    fn add_moving(&mut self, moving: MovingTopic) -> Result<(), CatalogError> {
        let [namespace, database, name] = &moving.path;
        // Connectors recognise a topic by its uuid.
        let mut uuid = moving.source.uuid;
        if uuid.is_nil() || self.topics_by_uuid.contains_key(&uuid) {
            uuid = moving.spare_uuid;
        }
        let id = TopicId(self.next.topic);
        let if_not_exists = false;
        let spec = moving.spec.clone();
        self.define_if_missing(namespace, database)?;
        self.define_topic(
            namespace,
            database,
            name.clone(),
            if_not_exists,
            spec,
            uuid,
            moving.now_ms,
        )?;
        if let Some(restore) = self.running_move(&moving.source.cluster) {
            restore.topics.push((id, id));
        } else {
            self.free_restore_slot()?;
            self.backup.restores.push(Arc::new(Restore {
                spec: RestoreSpec {
                    id: moving.spare_uuid,
                    cluster: Some(moving.source.cluster.clone()),
                    point_ms: moving.now_ms,
                    ..RestoreSpec::default()
                },
                topics: vec![(id, id)],
                state: RestoreState::Running,
                report: RestoreReport::default(),
            }));
        }
        self.put_moving(id, moving)
    }

    /// Offsets never fall, because a write up to the earlier ones may still be on its way.
    fn continue_moving(
        &mut self,
        id: TopicId,
        before: &KafkaSource,
        mut moving: MovingTopic,
    ) -> Result<(), CatalogError> {
        let source = &mut moving.source;
        if source.uuid != before.uuid {
            return Err(changed());
        }
        if source.offsets.len() != before.offsets.len() {
            self.alter_topic(id, vec![TopicChange::Partitions(moving.spec.partitions)])?;
        }
        source.round_ms = before.round_ms;
        for (now, before) in source.offsets.iter_mut().zip(&before.offsets) {
            *now = now.start.max(before.start)..now.end.max(before.end);
        }
        self.put_moving(id, moving)
    }

    fn put_moving(&mut self, id: TopicId, moving: MovingTopic) -> Result<(), CatalogError> {
        moving.spec.cleanup.check()?;
        let mut topic = Topic {
            is_restoring: true,
            moved_from: Some(Arc::new(moving.source)),
            ..Topic::clone(self.find_topic(id)?)
        };
        topic.set_settings(moving.spec);
        self.check_capacity_for(&topic)?;
        self.put_topic(topic);
        Ok(())
    }

    fn running_move(&mut self, cluster: &str) -> Option<&mut Restore> {
        let mut restores = self.backup.restores.iter_mut();
        restores
            .find(|restore| restore.state == RestoreState::Running && restore.spec.cluster.as_deref() == Some(cluster))
            .map(Arc::make_mut)
    }

    /// Takes a topic out of its restore. `if_last`: the state of a restore that has no other topic.
    fn leave_move(&mut self, cluster: &str, id: TopicId, if_last: RestoreState) {
        if let Some(restore) = self.running_move(cluster) {
            restore.topics.retain(|(_, topic)| *topic != id);
            if restore.topics.is_empty() {
                restore.state = if_last;
            }
        }
    }
}

fn changed() -> CatalogError {
    CatalogError::InvalidValue("another mover or a statement has changed the topic; repeat the command".to_owned())
}
