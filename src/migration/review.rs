//! Tries a migration on a copy of the catalog. The migration requests `Plan`, `Declare` and `Finish` all run this
//! trial, so they report the same problems.

use crate::{MigrationService, Result, acls, blocking, defaults, ended};
use auth::Permissions;
use auth::group_names::{full_name, is_full_name};
use auth::topic_names::{INTERNAL_TOPICS, TopicNames, TopicPath, is_part};
use broker::VERBATIM_COMMITS_VERSION;
use cluster::catalog::{
    CatalogCommand, CatalogState, KafkaSource, MAX_GROUP_ID, MigratingTopic, MigrationCommand, Scope, Topic, TopicSpec,
};
use kafka::KafkaConfig;
use migration_api::{Bounds, Findings, MigrationError, MigrationScope, Source, SourceTopic};
use std::collections::BTreeMap;
use std::sync::Arc;
use storage::ids::{DatabaseId, TopicId};
use uuid::Uuid;

/// The highest offset that a migrated partition may have. Offsets without records are stored as fillers, so this bounds
/// the number of fillers that a gap needs.
const MAX_OFFSET: i64 = 1 << 46;

/// The database into which the topics are migrated.
pub(crate) struct Destination {
    pub namespace: String,
    pub database: String,
}

impl Destination {
    pub fn new(scope: &MigrationScope, names: &TopicNames) -> Result<Self> {
        let default = names.default_prefix().unwrap_or_else(|| "main.main.".to_owned());
        let name = scope
            .database
            .as_deref()
            .unwrap_or_else(|| default.trim_end_matches('.'));
        match name.split_once('.') {
            Some((namespace, database)) if is_part(namespace) && is_part(database) => Ok(Self {
                namespace: namespace.to_owned(),
                database: database.to_owned(),
            }),
            _ => Err(MigrationError::Invalid(format!(
                "`{name:.200}` is not a database; write <namespace>.<database>, such as main.main"
            ))),
        }
    }

    pub fn id(&self, state: &CatalogState) -> Option<DatabaseId> {
        Some(state.database(&self.namespace, &self.database)?.id)
    }

    /// How to interpret the topic names in Kafka's ACLs: as plain names, so that `*` and prefixes match only topics of
    /// the destination database.
    pub fn names(&self) -> TopicNames {
        TopicNames::plain(Some((self.namespace.clone(), self.database.clone())))
    }

    /// The prefix of the full names of this database's topics: `<namespace>.<database>.`.
    pub fn prefix(&self) -> String {
        format!("{}.{}.", self.namespace, self.database)
    }
}

/// The result of a dry run of a migration, made on a clone of the catalog's state.
pub(crate) struct Review {
    pub source: Arc<Source>,
    pub destination: Destination,
    /// The scope to which the migrated consumer groups belong.
    pub group_scope: Scope,
    /// The topics that still have to be migrated, or are being migrated.
    pub topics: Vec<MigratingTopic>,
    /// The grants that replace Kafka's ACLs, each with a line for the audit log.
    pub grants: Vec<(String, CatalogCommand)>,
    pub findings: Findings,
    /// Each warning about a setting, with the names of its topics.
    setting_warnings: BTreeMap<String, Vec<String>>,
}

impl MigrationService {
    pub(crate) async fn plan(&self, state: Arc<CatalogState>, source: Source) -> Result<Findings> {
        let mut review = self.review(state.clone(), source).await?;
        let config = self.kafka.clone();
        blocking(move || {
            let lines = defaults::differences(&review, &config, &state);
            review.findings.differs.extend(lines);
            let lines = acls::earlier_grants(&review, &state);
            review.findings.differs.extend(lines);
            Ok(review.findings)
        })
        .await
    }

    pub(crate) async fn review(&self, state: Arc<CatalogState>, source: Source) -> Result<Review> {
        let config = self.kafka.clone();
        let now_ms = self.broker.now_ms();
        blocking(move || Review::new(CatalogState::clone(&state), &config, Arc::new(source), now_ms)).await
    }
}

/// The scope to which consumer groups belong after a migration into `database`. With `--kafka-plain-names`, the scope
/// is `database`. Otherwise it is the default database of Kafka clients, or the whole store if they have none.
pub(crate) fn group_scope_for(state: &CatalogState, names: &TopicNames, database: DatabaseId) -> Scope {
    match names.plain_database() {
        Some(_) if names.default_database(state) != Some(database) => Scope::Database(database),
        _ => names.group_scope_for(state, Scope::Store),
    }
}

/// Whether `topic` was migrated, or is migrating, from the Kafka cluster with the id `cluster`.
pub(crate) fn is_from(topic: &Topic, cluster: &str) -> bool {
    topic.migrated_from.as_ref().is_some_and(|from| from.cluster == cluster)
}

impl Review {
    fn new(mut state: CatalogState, config: &KafkaConfig, source: Arc<Source>, now_ms: i64) -> Result<Self> {
        if source.scope.cluster == config.cluster_id {
            let why = "[kafka] names the store itself; set bootstrap.servers to the old cluster";
            return Err(MigrationError::Invalid(why.to_owned()));
        }
        let names = &config.names;
        let destination = Destination::new(&source.scope, names)?;
        let define = state.commands_to_define(&destination.namespace, &destination.database);
        let defined = state.apply(CatalogCommand::Batch(define));
        defined.map_err(|error| MigrationError::Invalid(error.to_string()))?;
        let database = destination.id(&state).ok_or_else(ended)?;
        let mut review = Self {
            source: source.clone(),
            destination,
            group_scope: group_scope_for(&state, names, database),
            topics: Vec::new(),
            grants: Vec::new(),
            findings: Findings::default(),
            setting_warnings: BTreeMap::new(),
        };
        for topic in &source.topics {
            review.try_topic(&mut state, config, topic, now_ms)?;
        }
        for (warning, topics) in &review.setting_warnings {
            let noun = if topics.len() == 1 { "topic" } else { "topics" };
            let line = format!("{noun} {}: {warning}", topics.join(", "));
            review.findings.differs.push(line);
        }
        // Convert the ACLs only while some topic is not fully migrated. Otherwise a late retry of the request could
        // restore a grant that an operator has revoked since.
        if !review.topics.is_empty() || review.is_blocked() {
            review.check_names(&state, names);
            acls::review(&mut review, state, names, database);
        }
        Ok(review)
    }

    pub fn is_blocked(&self) -> bool {
        !self.findings.blocks.is_empty()
    }

    fn try_topic(
        &mut self,
        state: &mut CatalogState,
        config: &KafkaConfig,
        topic: &SourceTopic,
        now_ms: i64,
    ) -> Result<()> {
        let Destination { namespace, database } = &self.destination;
        let name = &topic.name;
        let cluster = &self.source.scope.cluster;
        let present = state.declared_topic(namespace, database, name);
        if let Some(why) = obstacle(topic, present, cluster, &config.names) {
            self.findings.blocks.push(format!("topic {name}: {why}"));
            return Ok(());
        }
        if present.is_some_and(|present| !present.is_restoring) {
            return Ok(());
        }
        let path = TopicPath {
            namespace,
            database,
            topic: name,
        };
        if let Err(why) = config.names.check_new(state, &Permissions::new(state, None), path) {
            self.findings.blocks.push(format!("topic {name}: {why}"));
            return Ok(());
        }
        if is_stale(topic, present) {
            return Err(ended());
        }
        let replication = state.namespace(namespace).and_then(|row| row.replication);
        let (settings, warnings) = kafka::adopt_settings(&topic.settings, config, state, replication);
        for warning in warnings {
            self.setting_warnings.entry(warning).or_default().push(name.clone());
        }
        let migrating = MigratingTopic {
            path: [namespace.clone(), database.clone(), name.clone()],
            spec: TopicSpec {
                partitions: topic.partitions.len() as u32,
                ..settings
            },
            source: KafkaSource {
                cluster: cluster.clone(),
                uuid: topic.uuid,
                round_ms: self.source.started_ms,
                offsets: topic.partitions.iter().map(|bounds| bounds.start..bounds.end).collect(),
            },
            known: topic.known.map(TopicId),
            starts_anew: topic.starts_anew,
            spare_uuid: Uuid::new_v4(),
            now_ms,
        };
        match state.apply(MigrationCommand::Declare(Box::new(migrating.clone())).into()) {
            Ok(_) => self.topics.push(migrating),
            Err(error) => self.findings.blocks.push(format!("topic {name}: {error}")),
        }
        Ok(())
    }

    /// Adds a message to the migration's report for each case in which clients must use different topic or group names
    /// than in Kafka.
    fn check_names(&mut self, state: &CatalogState, names: &TopicNames) {
        let Findings { blocks, differs } = &mut self.findings;
        let prefix = self.destination.prefix();
        let database = prefix.trim_end_matches('.');
        if names.default_prefix().as_ref() != Some(&prefix) {
            differs.push(match names.plain_database() {
                Some(_) => format!("database {database}: only users declared ON it can access the topics and groups"),
                None => format!(
                    "database {database}: topics are named {prefix}<topic>, and groups {}; to keep the names, \
                     start the members with --kafka-plain-names",
                    full_name(state, self.group_scope, "<group>")
                ),
            });
        }
        for (group, offsets) in &self.source.groups {
            if state.store_version() < VERBATIM_COMMITS_VERSION && offsets.iter().any(|found| found.offset < 0) {
                blocks.push(format!(
                    "group {group:.200}: its negative committed offset needs store version {VERBATIM_COMMITS_VERSION}; \
                     complete the store's upgrade, or reset the group in Kafka"
                ));
            }
            if group.len() > MAX_GROUP_ID {
                blocks.push(format!(
                    "group {group:.200}: its id has more than {MAX_GROUP_ID} bytes; give its consumers a shorter one, \
                     and delete the group in Kafka"
                ));
            } else if is_full_name(group) {
                let name = full_name(state, self.group_scope, group);
                differs.push(format!(
                    "group {group}: its id looks like a full name; set group.id to {name}"
                ));
            }
        }
    }
}

/// Why a topic can't be migrated, and how to fix that. `present` is the store's topic of the same name, if any.
fn obstacle(topic: &SourceTopic, present: Option<&Arc<Topic>>, cluster: &str, names: &TopicNames) -> Option<String> {
    if let Some(present) = present {
        let name = present.full_name();
        let is_ours = is_from(present, cluster);
        let is_same = is_ours
            && present
                .migrated_from
                .as_ref()
                .is_some_and(|from| from.uuid == topic.uuid);
        if present.is_restoring && !is_ours {
            return Some(format!(
                "another restore or migration has taken the name {name}; leave the topic out, or run CANCEL RESTORE"
            ));
        }
        if !present.is_restoring && !is_same {
            return Some(format!(
                "the name {name} is taken; drop the store's topic, leave this one out, or migrate to another database"
            ));
        }
    }
    if INTERNAL_TOPICS.contains(&topic.name.as_str()) {
        return Some("it holds Kafka's own state; leave it out".to_owned());
    }
    if names.plain_database().is_none() && !is_part(&topic.name) {
        return Some("no client could use this name; start the members with --kafka-plain-names".to_owned());
    }
    let is_valid = |bounds: &Bounds| (0..=bounds.end).contains(&bounds.start) && bounds.end <= MAX_OFFSET;
    let Bounds { start, end } = topic.partitions.iter().find(|bounds| !is_valid(bounds))?;
    Some(format!(
        "the offsets {start} to {end} are not within 0 to {MAX_OFFSET}; leave the topic out"
    ))
}

/// Whether the migrator's request is based on an outdated view of the migration, for example because the store's copy
/// of the topic has been discarded since. `hidden` is the store's unfinished copy of the topic, if any.
fn is_stale(topic: &SourceTopic, hidden: Option<&Arc<Topic>>) -> bool {
    match topic.known {
        Some(known) if hidden.is_none_or(|hidden| hidden.id.0 != known) => true,
        Some(_) if topic.starts_anew => false,
        _ => hidden
            .and_then(|hidden| hidden.migrated_from.as_ref())
            .is_some_and(|from| from.uuid != topic.uuid || from.offsets.len() > topic.partitions.len()),
    }
}
