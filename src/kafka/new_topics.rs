//! Creates topics for Kafka clients: on explicit request, or automatically on first use (`--kafka-auto-create`).
//!
//! As in Kafka, only a Metadata request creates a topic automatically, and only if the request allows it (KIP-361).
//! Kafka responds before the topic exists. Here the response already has the topic, so that the first write succeeds.

use super::access::Access;
use super::call::KafkaCall;
use super::errors::AdminError;
use auth::Action;
use auth::topic_names::{INTERNAL_TOPICS, TopicPath};
use cluster::catalog::{CatalogCommand, CatalogError, CatalogFailure, TopicSpec};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::TopicName;
use std::collections::{BTreeSet, HashMap};
use storage::clock::own_ms;
use tokio::time::timeout;
use uuid::Uuid;

/// Maximum number of missing topics that one Metadata request creates automatically. The others are created when the
/// client asks for them again.
const MAX_TOPICS_PER_REQUEST: usize = 100;

/// What to do if a topic exists already.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IfExists {
    Refuse,
    Keep,
}

/// Why topics were not created, by name.
pub(super) type NotCreated = HashMap<TopicName, ResponseError>;

/// Whether a topic may be declared at this path. That normally requires that its database exists. With plain names it
/// is always allowed, because their database is declared on demand.
pub(super) fn has_database(call: &KafkaCall, access: &Access<'_>, path: TopicPath<'_>) -> bool {
    call.shared.names.plain_database().is_some() || access.state().database(path.namespace, path.database).is_some()
}

/// Builds a batch of catalog commands that declares a topic. If the topic's namespace or database is missing, the batch
/// declares that first. The batch's last reply is the one for the topic.
///
/// The caller must have checked [`has_database`], and the permission to create the topic.
pub(super) fn define(access: &Access<'_>, path: TopicPath<'_>, spec: TopicSpec, if_exists: IfExists) -> CatalogCommand {
    let mut commands = access.state().commands_to_define(path.namespace, path.database);
    commands.push(CatalogCommand::DefineTopic {
        namespace: path.namespace.to_owned(),
        database: path.database.to_owned(),
        name: path.topic.to_owned(),
        if_not_exists: if_exists == IfExists::Keep,
        spec,
        uuid: Uuid::new_v4(),
        now_ms: own_ms(),
    });
    CatalogCommand::Batch(commands).on_behalf_of(Some(access.requester()))
}

/// Creates the missing topics among `names`, if the node's configuration and the caller's permissions allow it.
pub(super) async fn create_missing(call: &KafkaCall, mut names: BTreeSet<&TopicName>) -> NotCreated {
    let state = call.view();
    let config = &call.shared.config;
    let access = Access::new(call, &state);
    let is_missing = |name: &str| access.topic(Action::Describe, name) == Err(ResponseError::UnknownTopicOrPartition);
    names.retain(|name| !INTERNAL_TOPICS.contains(&name.as_str()) && is_missing(name));
    let Some(max) = config.auto_create_limit else {
        if let Some(name) = names.first() {
            log(call, name, "create it, or start the node with --kafka-auto-create");
        }
        return NotCreated::new();
    };
    let too_many = format!("its database has {max} topics or more: drop some, or raise --kafka-auto-create-limit");
    let mut not_created = NotCreated::new();
    let mut created = Vec::new();
    let mut commands = Vec::new();
    let mut counts = HashMap::new();
    for name in names {
        let path = access.parse(name).ok();
        let Some(path) = path.filter(|path| has_database(call, &access, *path)) else {
            log(
                call,
                name,
                "declare its database, or start the node with --kafka-plain-names",
            );
            continue;
        };
        let database = state
            .database(path.namespace, path.database)
            .map(|database| database.id);
        let count = counts
            .entry(database)
            .or_insert_with(|| database.map_or(0, |id| state.topics_in(id).count()));
        if !access.may_on_name(Action::Create, name) {
            let error = access.refused(Action::Create, name, ResponseError::TopicAuthorizationFailed);
            not_created.insert(name.clone(), error);
        } else if access.names.in_existing_database(access.state(), name).is_some() {
            log(
                call,
                name,
                "it begins with the name of a database; declare the topic, or create it with an admin client",
            );
        } else if let Err(why) = access.check_new(path) {
            log(call, name, &why.to_string());
            not_created.insert(name.clone(), ResponseError::TopicAuthorizationFailed);
        } else if *count >= max as usize {
            log(call, name, &too_many);
            not_created.insert(name.clone(), ResponseError::PolicyViolation);
        } else if created.len() < MAX_TOPICS_PER_REQUEST {
            let spec = TopicSpec {
                partitions: config.partitions,
                ..TopicSpec::default()
            };
            commands.push(define(&access, path, spec, IfExists::Keep));
            created.push(name);
            *count += 1;
        }
    }
    if created.is_empty() {
        return not_created;
    }
    if let Err(full) = auth::check_audit_capacity() {
        log(call, created[0], &full.to_string());
        return not_created;
    }
    let command = Box::new(CatalogCommand::Batch(commands));
    let declared = call
        .broker()
        .declarations
        .declare(CatalogCommand::WithTopicLimit { max, command });
    let full_names = created.iter().filter_map(|name| access.parse(name).ok());
    let entries: Vec<_> = full_names
        .map(|path| call.begin_audit(format_args!("create {path}")))
        .collect();
    let declared = timeout(call.broker().timing().failover(), declared).await;
    if let Ok(result) = &declared {
        entries
            .into_iter()
            .for_each(|entry| entry.finish(result, |failure| AdminError::from(failure.clone()).is_unknown()));
    }
    match declared {
        Ok(Ok(_)) => {
            tracing::info!(topics = ?created, remote = %call.peer.remote, "topics were created automatically")
        }
        // Other clients have created topics meanwhile, so these topics would exceed the limit for automatic creation.
        // The client's retry creates as many as still fit.
        Ok(Err(CatalogFailure::Refused(CatalogError::TooManyTopics { .. }))) => {}
        Ok(Err(error)) => log(call, created[0], &error.to_string()),
        Err(_) => log(call, created[0], "the catalog does not respond"),
    }
    not_created
}

/// Logs why a topic was not created, because clients show only an error code.
fn log(call: &KafkaCall, name: &str, why: &str) {
    call.shared.missing_topics_log.log_limited(|more| {
        let client = call.client_id.as_deref().unwrap_or_default();
        tracing::info!(name, ?client, remote = %call.peer.remote, more, "a client asks for a missing topic: {why}");
    });
}
