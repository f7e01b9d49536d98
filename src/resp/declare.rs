//! Changes the catalog for Redis clients, and creates the topics of new streams.

use crate::call::RespCall;
use crate::errors::RespError;
use crate::keys::{Key, shown};
use auth::topic_names::INTERNAL_TOPICS;
use auth::{Action, permissions_of};
use cluster::catalog::{CatalogCommand, TopicSpec};
use ql::ErrorKind;
use ql::exec::{check_writable, retry_without_leader, with_commit_timeout};
use uuid::Uuid;

/// Proposes a command on behalf of the client's user, and writes `audit_line` to the audit log.
pub(crate) async fn declare(call: &RespCall<'_>, command: CatalogCommand, audit_line: String) -> Result<(), RespError> {
    let broker = &call.shared.broker;
    let by = permissions_of(&call.shared.view(), &call.peer.subject())?.user().into();
    let command = command.on_behalf_of(Some(by));
    let entry = call.begin_audit(audit_line)?;
    let propose = || async { Ok(with_commit_timeout(broker, broker.declarations.declare(command.clone())).await??) };
    let declared = retry_without_leader(broker, propose).await;
    entry.finish(&declared, |error| matches!(error, ErrorKind::OutcomeUnknown(_)));
    Ok(declared.map(drop)?)
}

/// Declares the topic of a key with one partition, if the caller has the permission. Fails if the database would then
/// have more than `max_topics` topics.
pub(crate) async fn create_stream(call: &RespCall<'_>, key: &[u8], max_topics: Option<u32>) -> Result<(), RespError> {
    let mut command = define_topic(call, key)?;
    if let Some(max) = max_topics {
        command = CatalogCommand::WithTopicLimit {
            max,
            command: Box::new(command),
        };
    }
    declare(call, command, format!("{}: MKSTREAM {}", call.row.name, shown(key))).await
}

fn define_topic(call: &RespCall<'_>, raw: &[u8]) -> Result<CatalogCommand, RespError> {
    call.topic(Action::Create, raw)?;
    check_writable(&call.shared.broker)?;
    let key = Key::parse(raw);
    // Refuse a key with a partition suffix. Otherwise the key `jobs/0` would create a stream with another name, `jobs`.
    if key.partition.is_some() {
        return Err(RespError::invalid(format!(
            "{} names a partition of a topic that does not exist; declare it with DEFINE TOPIC, or use : in place of /",
            shown(raw)
        )));
    }
    if INTERNAL_TOPICS.contains(&&*key.name) {
        return Err(RespError::invalid(format!(
            "Kafka reserves the name {}; choose another key",
            key.name
        )));
    }
    let view = call.shared.view();
    let creator = permissions_of(&view, &call.peer.subject())?;
    let names = call.shared.config.names.for_caller(&view, &creator);
    let full = names.in_existing_database(&view, &key.name);
    let path = full.map_or_else(|| names.parse(&view, &key.name), Ok)?;
    let checked = call.shared.config.names.check_new(&view, &creator, path);
    checked.map_err(|why| RespError::invalid(why.to_string()))?;
    let mut commands = Vec::new();
    // With plain names, the default database is created automatically on first use. Any other database must already
    // exist.
    let plain = names.plain_database();
    if plain.is_some_and(|plain| plain.0 == path.namespace && plain.1 == path.database) {
        commands = view.commands_to_define(path.namespace, path.database);
    }
    commands.push(CatalogCommand::DefineTopic {
        namespace: path.namespace.to_owned(),
        database: path.database.to_owned(),
        name: path.topic.to_owned(),
        if_not_exists: true,
        spec: TopicSpec {
            partitions: 1,
            ..TopicSpec::default()
        },
        uuid: Uuid::new_v4(),
        now_ms: call.shared.broker.now_ms(),
    });
    Ok(CatalogCommand::Batch(commands))
}
