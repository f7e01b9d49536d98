//! The catalog's state. It uses persistent (structurally shared) maps, so a clone is cheap, and does not see later
//! changes.

use super::accounts::Charges;
use super::authentication_history::AuthenticationHistory;
use super::backup::BackupState;
use super::command::{CatalogCommand, CatalogReply, ScopeName};
use super::error::{CatalogError, ObjectKind};
use super::group_settings::GroupSettings;
use super::member::Member;
use super::model::{Acknowledge, Database, Namespace, RangeRow, Scope, ScopeKey, Topic, User};
use super::names::check_name;
use super::quotas::{QuotaEntity, QuotaRates};
use super::reassignments::ReassignmentSettings;
use dropped::Dropped;
use imbl::{OrdMap, OrdSet};
use queues::DeclaredQueues;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use storage::ids::{BrokerId, DatabaseId, NamespaceId, NodeId, RangeId, TopicId};
use uuid::Uuid;

mod charges;
mod content;
mod departures;
mod dropped;
mod groups;
mod invariants;
mod kept;
mod members;
mod migration;
mod pool;
mod queues;
mod racks;
mod recovery;
mod restores;
mod retention;
mod rows;
mod saved;
mod scopes;
mod splits;
mod spreading;
mod topics;

pub use charges::MAX_DECLARED_BYTES;
pub use kept::KeptTopic;
pub use pool::MAX_REPLICAS;
pub use racks::Candidate;
pub(crate) use recovery::RECOVERY_VERSION;
pub use rows::Rows;
pub use saved::{SavedCatalog, SavedRows};
pub use splits::SKIPPED_TERMS;

/// The maximum number of partitions of a topic.
pub const MAX_PARTITIONS: u32 = 100_000;

/// The content of the catalog: all declarations of the store.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CatalogState {
    store: Option<Uuid>,
    /// The id of the store's current incarnation. It is `None` until a forced recovery sets it.
    incarnation: Option<Uuid>,
    pub(super) store_version: u32,
    pub(super) is_version_held: bool,
    /// The default retention of new topics in milliseconds, unless the topic or its namespace has its own setting.
    default_retain_ms: Option<u64>,
    /// See [`Self::keeps_store_groups`].
    keeps_store_groups: bool,
    members: OrdMap<BrokerId, Arc<Member>>,
    banned: OrdSet<NodeId>,
    namespaces: OrdMap<String, Arc<Namespace>>,
    namespace_names: OrdMap<NamespaceId, String>,
    databases: OrdMap<(NamespaceId, String), Arc<Database>>,
    databases_by_id: OrdMap<DatabaseId, Arc<Database>>,
    topics: OrdMap<(DatabaseId, String), Arc<Topic>>,
    topics_by_id: OrdMap<TopicId, Arc<Topic>>,
    topics_by_uuid: OrdMap<Uuid, Arc<Topic>>,
    ranges: OrdMap<RangeId, Arc<RangeRow>>,
    /// The highest Raft term of all empty ranges that were removed as unneeded. A dropped topic that was on such a
    /// range may later be recreated on another range. The other range's term must then exceed this one, so that clients
    /// never see the leader epoch fall.
    retired_term: u64,
    /// The ranges that operators have given up. An entry stays, because a member with a replica may return at any time.
    given_up: OrdSet<RangeId>,
    reassignments: ReassignmentSettings,
    pub(super) backup: BackupState,
    group_settings: OrdMap<(Scope, String), GroupSettings>,
    queues: DeclaredQueues,
    dropped: Dropped,
    pub(super) users: OrdMap<String, Arc<User>>,
    /// The memory that each tenant's declarations use.
    pub(super) charges: Charges,
    /// Whether a statement has ever declared or changed a user. Creating the initial owner from a node's configuration
    /// does not set this flag.
    has_changed_users: bool,
    pub(super) quotas: OrdMap<QuotaEntity, QuotaRates>,
    pub(super) authentication_history: AuthenticationHistory,
    pub(super) next: NextIds,
    first_producer_id: i64,
    version: u64,
    /// The catalog version at which users or their permissions last changed.
    pub(super) permissions_version: u64,
    /// The members that new partitions avoid. Set only while [`CatalogCommand::Avoiding`] is applied.
    avoided: Vec<NodeId>,
    /// The ranges that new partitions avoid. Set only while [`CatalogCommand::Avoiding`] is applied.
    avoided_ranges: Vec<RangeId>,
}

/// The next id for each kind of object. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct NextIds {
    namespace: u32,
    database: u32,
    topic: u64,
    broker: i32,
    range: u32,
    producer_id: i64,
    pub(super) user: u64,
}

impl Default for NextIds {
    fn default() -> Self {
        Self {
            namespace: 1,
            database: 1,
            topic: 1,
            broker: 1,
            range: 1,
            producer_id: 1000,
            user: 1,
        }
    }
}

/// How far a replica of the catalog has advanced: its catalog version, and the version of its last change of
/// permissions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CatalogProgress {
    /// See [`CatalogState::version`].
    pub version: u64,
    /// The catalog version at which users or their permissions last changed.
    pub permissions_version: u64,
}

impl CatalogState {
    /// The catalog version and the permissions version that this replica has reached.
    pub fn progress(&self) -> CatalogProgress {
        CatalogProgress {
            version: self.version(),
            permissions_version: self.permissions_version,
        }
    }

    /// The catalog's version, which grows with every change. It is not the [store version](Self::store_version).
    pub fn version(&self) -> u64 {
        self.version
    }

    /// An exclusive upper bound on all producer ids that were allocated so far.
    pub fn next_producer_id(&self) -> i64 {
        self.next.producer_id
    }

    /// The lowest producer id that this store allocates. A client with a lower id got it from another store, such as
    /// the one that this store was restored from.
    pub fn first_producer_id(&self) -> i64 {
        self.first_producer_id
    }

    /// The store's id. `None` until the store is initialized.
    pub fn store(&self) -> Option<Uuid> {
        self.store
    }

    /// The id by which members recognise their store. It equals [`Self::store`] until a forced recovery begins a new
    /// incarnation. Members of different incarnations treat each other as members of different stores.
    pub fn incarnation(&self) -> Option<Uuid> {
        self.incarnation.or(self.store)
    }

    /// All namespaces, sorted by name.
    pub fn namespaces(&self) -> impl Iterator<Item = &Arc<Namespace>> {
        self.namespaces.values()
    }

    pub fn namespace(&self, name: &str) -> Option<&Arc<Namespace>> {
        self.namespaces.get(name)
    }

    pub fn namespace_by_id(&self, id: NamespaceId) -> Option<&Arc<Namespace>> {
        self.namespaces.get(self.namespace_names.get(&id)?)
    }

    pub fn database_by_id(&self, id: DatabaseId) -> Option<&Arc<Database>> {
        self.databases_by_id.get(&id)
    }

    /// The member's name, or its node id if it has none.
    pub fn member_name(&self, node: NodeId) -> String {
        let name = self.member(node).and_then(|member| member.name.clone());
        name.unwrap_or_else(|| node.to_string())
    }

    /// The databases of a namespace, sorted by name.
    pub fn databases(&self, namespace: NamespaceId) -> impl Iterator<Item = &Arc<Database>> {
        self.databases
            .range((namespace, String::new())..)
            .take_while(move |(k, _)| k.0 == namespace)
            .map(|(_, d)| d)
    }

    pub fn database(&self, namespace: &str, name: &str) -> Option<&Arc<Database>> {
        let namespace = self.namespaces.get(namespace)?;
        self.databases.get(&(namespace.id, name.to_owned()))
    }

    /// The commands that declare a database and its namespace. Commands for objects that exist already are left out.
    pub fn commands_to_define(&self, namespace: &str, database: &str) -> Vec<CatalogCommand> {
        let mut commands = Vec::new();
        if self.namespace(namespace).is_none() {
            commands.push(CatalogCommand::DefineNamespace {
                name: namespace.to_owned(),
                if_not_exists: true,
                replication: None,
                acknowledge: Acknowledge::default(),
            });
        }
        if self.database(namespace, database).is_none() {
            commands.push(CatalogCommand::DefineDatabase {
                namespace: namespace.to_owned(),
                name: database.to_owned(),
                if_not_exists: true,
            });
        }
        commands
    }

    /// All topics that clients can see, sorted by database and name. Topics that are being restored or migrated are
    /// left out.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.values().filter(is_served)
    }

    /// All topics that clients can see, the oldest first. Topics that are being restored or migrated are left out.
    pub fn topics_by_age(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics_by_id.values().filter(is_served)
    }

    /// The topics of a database that clients can see, sorted by name. Topics that are being restored or migrated are
    /// left out.
    pub fn topics_in(&self, database: DatabaseId) -> impl Iterator<Item = &Arc<Topic>> {
        self.declared_topics_in(database).filter(is_served)
    }

    /// Like [`Self::topics_in`], but includes the topics that are being restored.
    fn declared_topics_in(&self, database: DatabaseId) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics
            .range((database, String::new())..)
            .take_while(move |(k, _)| k.0 == database)
            .map(|(_, t)| t)
    }

    /// Looks up a topic by name. A topic that is being restored is not found.
    pub fn topic(&self, namespace: &str, database: &str, name: &str) -> Option<&Arc<Topic>> {
        let database = self.database(namespace, database)?;
        self.topics.get(&(database.id, name.to_owned())).filter(is_served)
    }

    /// Looks up a topic by id, even if the topic is being restored.
    pub fn topic_by_id(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.topics_by_id.get(&id)
    }

    /// Whether the topic with this id existed and was dropped. False for a new topic that this state has not seen yet.
    pub fn was_dropped(&self, id: TopicId) -> bool {
        id.0 < self.next.topic && !self.topics_by_id.contains_key(&id)
    }

    /// Looks up a topic by the topic id that Kafka clients know. A topic that is being restored is not found.
    pub fn topic_by_uuid(&self, uuid: Uuid) -> Option<&Arc<Topic>> {
        self.topics_by_uuid.get(&uuid).filter(is_served)
    }

    /// The data ranges.
    pub fn ranges(&self) -> impl Iterator<Item = &Arc<RangeRow>> {
        self.ranges.values()
    }

    pub fn reassignments(&self) -> ReassignmentSettings {
        self.reassignments
    }

    /// Whether this state and `other` have the same topics. One state must be a later version of the other. The check
    /// only compares pointers, so it is cheap, but it may return false although the topics are equal.
    pub fn has_topics_of(&self, other: &CatalogState) -> bool {
        self.topics.ptr_eq(&other.topics)
    }

    /// Whether this state and `other` have the same databases. Like [`Self::has_topics_of`], it only compares pointers,
    /// so it may report a change where there is none.
    pub fn has_databases_of(&self, other: &CatalogState) -> bool {
        self.databases.ptr_eq(&other.databases)
    }

    /// Whether this state and `other` have the same users and permissions. Like [`Self::has_topics_of`], it only
    /// compares pointers, so it may report a change where there is none.
    pub fn has_users_of(&self, other: &CatalogState) -> bool {
        self.users.ptr_eq(&other.users)
    }

    /// Applies one command. If it is refused, the state does not change.
    pub fn apply(&mut self, command: CatalogCommand) -> Result<CatalogReply, CatalogError> {
        // A read barrier must not raise the catalog's version. A new version would wake all watchers of the catalog,
        // and make the next checkpoint write the whole catalog.
        if let CatalogCommand::ReadBarrier = command {
            return Ok(CatalogReply::Done);
        }
        let is_from_settings = matches!(command, CatalogCommand::DefineUser { only_first: true, .. });
        let mut next = self.clone();
        let reply = next.apply_command(command)?;
        next.check_owner_left(self)?;
        next.version += 1;
        if !next.has_users_of(self) && next.users != self.users {
            next.permissions_version = next.version;
            next.has_changed_users |= !is_from_settings;
        }
        if storage::CHECKS_INVARIANTS {
            next.assert_invariants(self);
        }
        *self = next;
        Ok(reply)
    }

    fn apply_command(&mut self, command: CatalogCommand) -> Result<CatalogReply, CatalogError> {
        match command {
            CatalogCommand::InitializeStore { store, producers_from } => {
                if let (None, Some(first)) = (self.store, producers_from) {
                    self.next.producer_id = first.max(self.next.producer_id);
                    self.first_producer_id = self.next.producer_id;
                }
                return Ok(CatalogReply::Store(*self.store.get_or_insert(store)));
            }
            CatalogCommand::ReadBarrier => {}
            CatalogCommand::JoinNode { node } => return self.join(node).map(CatalogReply::Broker),
            CatalogCommand::DefineNamespace {
                name,
                if_not_exists,
                replication,
                acknowledge,
            } => {
                check_name(ObjectKind::Namespace, &name)?;
                if self.namespaces.contains_key(&name) {
                    return name_taken(ObjectKind::Namespace, name, if_not_exists);
                }
                check_replication(replication)?;
                let row = Namespace {
                    id: NamespaceId(self.next.namespace),
                    name: name.clone(),
                    replication,
                    acknowledge,
                    default_retain_ms: None,
                    coordinator: self.pick_coordinator_range(replication)?,
                    has_replicated_groups: self.has_recovery_commands(),
                };
                self.next.namespace = next_scope_id(self.next.namespace)?;
                self.admit(self.container_charge(Scope::Store))?;
                self.namespace_names.insert(row.id, name.clone());
                self.namespaces.insert(name, Arc::new(row));
                self.place_store_groups();
            }
            CatalogCommand::AlterNamespace {
                name,
                replication,
                acknowledge,
            } => {
                let mut row = (**self.find_namespace(&name)?).clone();
                row.replication = replication.unwrap_or(row.replication);
                check_replication(row.replication)?;
                row.acknowledge = acknowledge.unwrap_or(row.acknowledge);
                self.namespaces.insert(name, Arc::new(row));
            }
            CatalogCommand::SetDefaultRetention { namespace, ms } => self.set_default_retention(namespace, ms)?,
            CatalogCommand::DropNamespace { name } => self.drop_namespace(&name)?,
            CatalogCommand::DefineDatabase {
                namespace,
                name,
                if_not_exists,
            } => {
                check_name(ObjectKind::Database, &name)?;
                let namespace = self.find_namespace(&namespace)?.id;
                let key = (namespace, name.clone());
                if self.databases.contains_key(&key) {
                    return name_taken(ObjectKind::Database, name, if_not_exists);
                }
                let id = DatabaseId(self.next.database);
                self.next.database = next_scope_id(self.next.database)?;
                self.admit(self.container_charge(Scope::Namespace(namespace)))?;
                let row = Arc::new(Database { id, namespace, name });
                self.databases.insert(key, row.clone());
                self.databases_by_id.insert(id, row);
            }
            CatalogCommand::DropDatabase { namespace, name } => self.drop_database(&namespace, name)?,
            CatalogCommand::DefineTopic {
                namespace,
                database,
                name,
                if_not_exists,
                spec,
                uuid,
                now_ms,
            } => return self.define_topic(&namespace, &database, name, if_not_exists, spec, uuid, now_ms),
            CatalogCommand::AlterTopic { topic, changes } => return self.alter_topic(topic, changes),
            CatalogCommand::DropTopic { topic } => return self.drop_topic(topic),
            CatalogCommand::AlterGroup { scope, group, changes } => self.alter_group(&scope, group, changes)?,
            CatalogCommand::KeepStoreGroups { namespace, database } => self.keep_store_groups(&namespace, database)?,
            CatalogCommand::DefineQueue(queue) => return self.define_queue(*queue),
            CatalogCommand::DefineQueueOnNewTopic { topic, mut queue } => {
                let row = self.topic_by_uuid(topic);
                queue.topic = row.ok_or_else(|| unknown(ObjectKind::Topic, topic))?.id;
                return self.define_queue(*queue);
            }
            CatalogCommand::AlterQueues { topic, group, changes } => self.alter_queues(topic, &group, &changes)?,
            CatalogCommand::DropQueues(ids) => self.drop_queues(ids),
            CatalogCommand::OnBehalfOf { by, command } if self.has_same_permissions(by) => {
                return self.apply_command(*command);
            }
            CatalogCommand::OnBehalfOf { .. } => return Err(CatalogError::RequesterChanged),
            CatalogCommand::Avoiding {
                members,
                ranges,
                command,
            } => {
                self.avoided = members;
                self.avoided_ranges = ranges;
                let reply = self.apply_command(*command);
                self.avoided.clear();
                self.avoided_ranges.clear();
                return reply;
            }
            CatalogCommand::WithTopicLimit { max, command } => return self.apply_with_topic_limit(max, *command),
            CatalogCommand::AllocateProducerIds { count } => {
                let first = self.next.producer_id;
                self.next.producer_id = first
                    .checked_add(i64::from(count))
                    .ok_or_else(|| CatalogError::InvalidValue("no producer ids are left".into()))?;
                return Ok(CatalogReply::ProducerIds(first));
            }
            CatalogCommand::AllocateProducerIdsFrom { min_id, count } => {
                self.next.producer_id = self.next.producer_id.max(min_id);
                return self.apply_command(CatalogCommand::AllocateProducerIds { count });
            }
            CatalogCommand::DefineUser { only_first: true, .. } if !self.is_open() => {}
            CatalogCommand::DefineUser {
                name,
                if_not_exists,
                scope,
                role,
                hash,
                subject,
                ..
            } => return self.define_user(name, if_not_exists, &scope, role, hash, subject),
            CatalogCommand::AlterUser { user, change } => self.alter_user(&user, change)?,
            CatalogCommand::DropUser { user } => self.drop_user(&user)?,
            CatalogCommand::Grant { user, grants } => {
                grants.into_iter().try_for_each(|grant| self.grant(&user, grant))?
            }
            CatalogCommand::Revoke { user, grants } => {
                grants.into_iter().try_for_each(|grant| self.revoke(&user, grant))?
            }
            CatalogCommand::AlterQuota { entity, changes } => self.alter_quota(entity, changes)?,
            CatalogCommand::CountWrongPassword { guess, name, now_ms } => {
                self.authentication_history.count(&name, guess, now_ms)
            }
            CatalogCommand::ForgetWrongPasswords { name } => self.authentication_history.forget(&name),
            CatalogCommand::RecordAuthentication { name, address, now_ms } => {
                self.authentication_history.record(&name, address, now_ms)
            }
            CatalogCommand::CountWrongPasswordFrom {
                guess,
                name,
                address,
                now_ms,
            } => self.authentication_history.count_from(&name, address, guess, now_ms),
            CatalogCommand::Backup(command) => self.apply_backup_command(*command)?,
            CatalogCommand::Member(command) => return self.change_members(command),
            CatalogCommand::Batch(commands) => {
                let replies = commands.into_iter().map(|command| self.apply_command(command));
                return replies.collect::<Result<_, _>>().map(CatalogReply::Together);
            }
        }
        Ok(CatalogReply::Done)
    }

    fn find_namespace(&self, name: &str) -> Result<&Arc<Namespace>, CatalogError> {
        let row = self.namespaces.get(name);
        row.ok_or_else(|| unknown(ObjectKind::Namespace, name))
    }

    fn find_database(&self, namespace: &str, name: &str) -> Result<&Arc<Database>, CatalogError> {
        let namespace = self.find_namespace(namespace)?;
        let row = self.databases.get(&(namespace.id, name.to_owned()));
        row.ok_or_else(|| unknown(ObjectKind::Database, name))
    }

    pub(super) fn find_topic(&self, id: TopicId) -> Result<&Arc<Topic>, CatalogError> {
        let row = self.topics_by_id.get(&id);
        row.ok_or_else(|| unknown(ObjectKind::Topic, id))
    }

    pub(super) fn find_scope(&self, scope: &ScopeName) -> Result<Scope, CatalogError> {
        Ok(match scope {
            ScopeName::Store => Scope::Store,
            ScopeName::Namespace(name) => Scope::Namespace(self.find_namespace(name)?.id),
            ScopeName::Database { namespace, name } => Scope::Database(self.find_database(namespace, name)?.id),
        })
    }

    fn drop_database(&mut self, namespace: &str, name: String) -> Result<(), CatalogError> {
        let row = self.find_database(namespace, &name)?.clone();
        let topics = self.declared_topics_in(row.id).map(|topic| &topic.name);
        check_empty(ObjectKind::Database, &name, ObjectKind::Topic, topics)?;
        let users = self.users_on(Scope::Database(row.id));
        check_empty(ObjectKind::Database, &name, ObjectKind::User, users)?;
        self.end_groups_of(Scope::Database(row.id));
        self.charges
            .remove(self.container_charge(Scope::Namespace(row.namespace)));
        self.databases.remove(&(row.namespace, name));
        self.databases_by_id.remove(&row.id);
        Ok(())
    }

    fn drop_namespace(&mut self, name: &str) -> Result<(), CatalogError> {
        let row = self.find_namespace(name)?.clone();
        let databases = self.databases(row.id).map(|database| &database.name);
        check_empty(ObjectKind::Namespace, name, ObjectKind::Database, databases)?;
        let users = self.users_on(Scope::Namespace(row.id));
        check_empty(ObjectKind::Namespace, name, ObjectKind::User, users)?;
        self.end_groups_of(Scope::Namespace(row.id));
        self.namespaces.remove(name);
        self.namespace_names.remove(&row.id);
        self.change_range(row.coordinator, |range| {
            range.coordinated_namespaces = range.coordinated_namespaces.saturating_sub(1);
        });
        self.place_store_groups();
        self.charges.remove(self.container_charge(Scope::Store));
        Ok(())
    }
}

/// Returns the namespace or database id after `id`. Fails if `id` has reached 2³¹, because [`Scope::key`] can't encode
/// such ids.
fn next_scope_id(id: u32) -> Result<u32, CatalogError> {
    if id >= ScopeKey::STORE.0 {
        return Err(CatalogError::InvalidValue(
            "no ids for namespaces or databases are left".into(),
        ));
    }
    Ok(id + 1)
}

fn is_served(topic: &&Arc<Topic>) -> bool {
    !topic.is_restoring
}

pub(super) fn unknown(kind: ObjectKind, name: impl ToString) -> CatalogError {
    let name = name.to_string();
    CatalogError::Unknown { kind, name }
}

pub(super) fn name_taken(kind: ObjectKind, name: String, if_not_exists: bool) -> Result<CatalogReply, CatalogError> {
    if !if_not_exists {
        return Err(CatalogError::NameTaken { kind, name });
    }
    Ok(CatalogReply::Done)
}

fn check_replication(replication: Option<u8>) -> Result<(), CatalogError> {
    match replication {
        Some(n) if n == 0 || n > MAX_REPLICAS => Err(CatalogError::InvalidValue(format!(
            "replication factor {n} must be between 1 and {MAX_REPLICAS}"
        ))),
        _ => Ok(()),
    }
}

fn check_empty<'a>(
    kind: ObjectKind,
    name: &str,
    inside: ObjectKind,
    mut names: impl Iterator<Item = &'a String>,
) -> Result<(), CatalogError> {
    let Some(first) = names.next() else { return Ok(()) };
    let count = 1 + names.count();
    Err(CatalogError::NotEmpty {
        kind,
        name: name.to_owned(),
        count,
        inside,
        first: first.clone(),
    })
}

#[cfg(test)]
mod tests;
