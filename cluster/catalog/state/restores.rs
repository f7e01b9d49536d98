//! Restores in the catalog's state. The namespaces, databases and users of the backup are matched with this store's by
//! name. Missing ones are created with new ids, and existing ones are not changed.
//!
//! Restored topics, users and groups count against their tenant's share of the catalog. But they are never refused for
//! lack of capacity, because they did fit when they were saved.

use super::CatalogState;
use crate::backup::{BackupCommand, Restore, RestoreSpec, RestoreState};
use crate::command::CatalogCommand;
use crate::error::{CatalogError, ObjectKind};
use crate::group_settings::GroupSettings;
use crate::model::{RestoreSource, Scope, Topic, User};
use crate::names::check_name;
use crate::queues::Queue;
use crate::restore_report::RestoreReport;
use std::sync::Arc;
use storage::ids::{TopicId, UserId};
use uuid::Uuid;

/// The maximum number of restores that the catalog lists. A new restore replaces the oldest restore that has ended.
const MAX_RESTORES: usize = 32;

impl CatalogState {
    pub(super) fn apply_backup_command(&mut self, command: BackupCommand) -> Result<(), CatalogError> {
        match command {
            BackupCommand::NoteRestorePoint(time_ms) => self.backup.noted_restore_point_ms = Some(time_ms),
            BackupCommand::Schedule(schedule) => {
                self.backup.is_on = schedule.is_some();
                self.backup.schedule = schedule.unwrap_or(self.backup.schedule);
                if schedule.is_none() {
                    self.release_kept(|_| true);
                }
            }
            BackupCommand::Release(topics) => self.release_kept(|kept| topics.contains(&kept.topic.id)),
            BackupCommand::Migration(command) => self.apply_migration(command)?,
            BackupCommand::BeginRestore { spec, saved, report } => self.begin_restore(spec, &saved, report)?,
            BackupCommand::SkipDamaged { id, report } => {
                if let Some(restore) = self.add_to_report(id, report) {
                    // The restore has skipped damaged objects in the bucket, so the restored topics no longer match
                    // those objects. Clear `restored_from`, so that the backup uploads the topics again instead of
                    // reusing the objects.
                    self.change_restored(&restore, |topic| topic.restored_from = None)?;
                }
            }
            BackupCommand::FinishRestore {
                id,
                saved,
                queues,
                groups,
                report,
            } => {
                if self.add_to_report(id, report).is_some() {
                    let differences = self.restore_users(&saved);
                    self.add_to_report(id, RestoreReport::new(Vec::new(), differences));
                }
                if let Some(restore) = self.end_restore(id, RestoreState::Done) {
                    self.restore_settings(&saved);
                    self.restore_groups(groups, queues);
                    self.change_restored(&restore, |topic| topic.is_restoring = false)?;
                }
            }
            BackupCommand::AbortRestore { id, why } => {
                if let Some(restore) = self.end_restore(id, RestoreState::Failed(why)) {
                    for (_, topic) in &restore.topics {
                        self.drop_topic(*topic)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn begin_restore(&mut self, spec: RestoreSpec, saved: &Self, report: RestoreReport) -> Result<(), CatalogError> {
        if self.restores().any(|restore| restore.spec.id == spec.id) {
            return Ok(());
        }
        if spec.topic.is_none()
            && let Some(topic) = self.topics.values().next()
        {
            let has = if topic.is_restoring { "is restoring" } else { "has" };
            return Err(CatalogError::InvalidValue(format!(
                "RESTORE STORE needs a store without topics, and this one {has} {}",
                topic.full_name()
            )));
        }
        self.free_restore_slot()?;
        if saved.store != self.store {
            self.first_producer_id = self.first_producer_id.max(spec.min_producer_id);
        }
        self.next.producer_id = self.next.producer_id.max(spec.min_producer_id);
        self.restore_containers(saved)?;
        let mut topics = Vec::new();
        for topic in saved.topics() {
            let source = (saved.store == self.store).then_some(RestoreSource {
                manifest: spec.manifest,
                checksum: spec.checksum,
                topic: topic.id,
            });
            topics.push((topic.id, self.declare_restored(topic, &spec, source)?));
        }
        let state = RestoreState::Running;
        self.backup.restores.push(Arc::new(Restore {
            spec,
            topics,
            state,
            report,
        }));
        Ok(())
    }

    pub(super) fn free_restore_slot(&mut self) -> Result<(), CatalogError> {
        if self.backup.restores.len() == MAX_RESTORES {
            let ended = self
                .restores()
                .position(|restore| restore.state != RestoreState::Running);
            let full =
                || CatalogError::InvalidValue(format!("{MAX_RESTORES} restores are running; wait for one to end"));
            self.backup.restores.remove(ended.ok_or_else(full)?);
        }
        Ok(())
    }

    fn restore_containers(&mut self, saved: &Self) -> Result<(), CatalogError> {
        for namespace in saved.namespaces() {
            if self.namespace(&namespace.name).is_none() {
                self.apply_command(CatalogCommand::DefineNamespace {
                    name: namespace.name.clone(),
                    if_not_exists: false,
                    replication: namespace.replication,
                    acknowledge: namespace.acknowledge,
                })?;
                self.set_default_retention(Some(namespace.name.clone()), namespace.default_retain_ms)?;
            }
            for database in saved.databases(namespace.id) {
                self.define_if_missing(&namespace.name, &database.name)?;
            }
        }
        Ok(())
    }

    pub(super) fn define_if_missing(&mut self, namespace: &str, database: &str) -> Result<(), CatalogError> {
        let commands = self.commands_to_define(namespace, database);
        self.apply_command(CatalogCommand::Batch(commands)).map(drop)
    }

    fn declare_restored(
        &mut self,
        saved: &Topic,
        spec: &RestoreSpec,
        source: Option<RestoreSource>,
    ) -> Result<TopicId, CatalogError> {
        check_name(ObjectKind::Topic, &saved.name)?;
        self.define_if_missing(&saved.namespace_name, &saved.database_name)?;
        let database = self.find_database(&saved.namespace_name, &saved.database_name)?.clone();
        if self.topics.contains_key(&(database.id, saved.name.clone())) {
            return Err(CatalogError::NameTaken {
                kind: ObjectKind::Topic,
                name: saved.name.clone(),
            });
        }
        let mut topic = Topic {
            id: TopicId(self.next.topic),
            namespace: database.namespace,
            database: database.id,
            partitions: Vec::new(),
            is_restoring: true,
            restored_from: source,
            ..saved.clone()
        };
        self.next.topic += 1;
        // A topic that is restored under another name gets a new uuid. Connectors identify a topic by its uuid, and
        // must not mistake the copy for the original.
        let is_copy = spec
            .topic
            .as_ref()
            .is_some_and(|original| *original != topic.full_name());
        if is_copy || self.topics_by_uuid.contains_key(&topic.uuid) {
            topic.uuid = spec.id;
        }
        self.place_new_topic(&mut topic, saved.partitions.len() as u32);
        for range in &topic.partitions {
            self.raise_min_term(*range, spec.min_term);
        }
        Ok(self.put_topic(topic).id)
    }

    fn running_restore(&mut self, id: Uuid) -> Option<&mut Arc<Restore>> {
        let mut restores = self.backup.restores.iter_mut();
        restores.find(|restore| restore.spec.id == id && restore.state == RestoreState::Running)
    }

    /// Adds entries to the report of a running restore, and returns the restore. `None` if no such restore is running.
    fn add_to_report(&mut self, id: Uuid, report: RestoreReport) -> Option<Arc<Restore>> {
        let restore = self.running_restore(id)?;
        Arc::make_mut(restore).report.add(report);
        Some(restore.clone())
    }

    /// Ends a running restore with `state`, and returns the restore as it was before. `None` if no such restore is
    /// running.
    fn end_restore(&mut self, id: Uuid, state: RestoreState) -> Option<Arc<Restore>> {
        let restore = self.running_restore(id)?;
        let ended = Restore {
            spec: restore.spec.clone(),
            topics: Vec::new(),
            state,
            report: restore.report.clone(),
        };
        Some(std::mem::replace(restore, Arc::new(ended)))
    }

    fn change_restored(&mut self, restore: &Restore, change: fn(&mut Topic)) -> Result<(), CatalogError> {
        for (_, id) in &restore.topics {
            let mut topic = Topic::clone(self.find_topic(*id)?);
            change(&mut topic);
            self.put_topic(topic);
        }
        Ok(())
    }

    /// Adds the restored group settings and queues. Skips the groups whose group scope was dropped after the command
    /// was proposed.
    fn restore_groups(&mut self, groups: Vec<((Scope, String), GroupSettings)>, queues: Vec<Queue>) {
        for (key, settings) in groups {
            if self.has_scope(key.0) && !self.group_settings.contains_key(&key) {
                self.charges.add(self.row_charge(key.0, &(&key, &settings)));
                self.group_settings.insert(key, settings);
            }
        }
        for mut queue in queues {
            if queue
                .share_group_scope()
                .is_none_or(|group_scope| self.has_scope(group_scope))
            {
                queue.account = self.queue_account(&queue);
                self.queues.add(queue);
            }
        }
    }

    /// Returns a sentence for each user that differs from the saved one.
    fn restore_users(&mut self, saved: &Self) -> Vec<String> {
        let mut differences = Vec::new();
        for user in saved.users() {
            if self.user(&user.name).is_none()
                && let Some(scope) = self.same_scope(saved, user.scope)
            {
                let mut subject = user.subject.clone();
                if let Some(taken) = subject.take_if(|subject| self.user_with_subject(subject).is_some()) {
                    differences.push(format!("user {}: another user has its subject {taken}", user.name));
                }
                let user = User {
                    id: UserId(self.next.user),
                    scope,
                    subject,
                    ..User::clone(user)
                };
                self.next.user += 1;
                self.charges.add(self.user_charge(&user));
                self.users.insert(user.name.clone(), Arc::new(user));
            }
        }
        differences
    }

    fn restore_settings(&mut self, saved: &Self) {
        // This pattern lists every field, so that adding one fails to compile until you decide whether to restore it.
        let Self {
            default_retain_ms,
            keeps_store_groups,
            quotas,
            // These fields are handled by other steps of the restore.
            store: _,
            namespaces: _,
            databases: _,
            topics: _,
            group_settings: _,
            queues: _,
            users: _,
            next: _,
            // A backup does not hold these fields.
            incarnation: _,
            store_version: _,
            is_version_held: _,
            members: _,
            banned: _,
            ranges: _,
            retired_term: _,
            given_up: _,
            reassignments: _,
            backup: _,
            dropped: _,
            has_changed_users: _,
            authentication_history: _,
            first_producer_id: _,
            version: _,
            permissions_version: _,
            // These fields are derived from other fields, or temporary.
            namespace_names: _,
            databases_by_id: _,
            topics_by_id: _,
            topics_by_uuid: _,
            charges: _,
            avoided: _,
            avoided_ranges: _,
        } = saved;
        self.default_retain_ms = self.default_retain_ms.or(*default_retain_ms);
        self.keeps_store_groups |= keeps_store_groups;
        for (entity, rates) in quotas {
            self.quotas.entry(entity.clone()).or_insert_with(|| rates.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{PasswordHash, Role, ScopeName};

    fn with_subjects(users: &[(&str, &str)]) -> CatalogState {
        let mut state = CatalogState::default();
        for (name, subject) in users {
            let subject = Some((*subject).to_owned());
            let (scope, hash) = (ScopeName::Store, PasswordHash::none());
            let defined = state.define_user((*name).to_owned(), false, &scope, Role::None, hash, subject);
            defined.unwrap();
        }
        state
    }

    #[test]
    fn a_restore_leaves_a_subject_with_its_user_and_reports_that() {
        let mut state = with_subjects(&[("new", "CN=a")]);
        let differences = state.restore_users(&with_subjects(&[("old", "CN=a"), ("other", "CN=b")]));
        assert_eq!(differences, ["user old: another user has its subject CN=a"]);
        let subjects = Vec::from_iter(state.users().map(|user| user.subject.as_deref()));
        assert_eq!(subjects, [Some("CN=a"), None, Some("CN=b")]);
    }
}
