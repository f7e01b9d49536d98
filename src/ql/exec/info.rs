//! The INFO FOR statements.

use super::super::ast::Info;
use super::super::error::ErrorKind;
use super::super::value::Value;
use super::OBJECT_BYTES;
use super::backups::info_backup;
use super::clients::{info_clients, rows_per_member};
use super::diagnostics::info_diagnostics;
use super::grant_notes::effective_permissions;
use super::grants::describe_grants;
use super::health::info_health;
use super::history;
use super::load::info_load;
use super::permissions::StatementPermissions;
use super::queues::info_queues;
use super::quotas::info_quotas;
use super::setup::export;
use super::topics::{info_topic, info_topics};
use super::{Engine, ScriptSession};
use auth::{AccessTarget, Action};
use cluster::catalog::ResourceKind;
use cluster::catalog::identifier::Identifier;
use cluster::catalog::{Acknowledge, CatalogState, KafkaAddress, User};
use std::time::Duration;

/// Where Kafka clients connect to this node.
pub struct KafkaListener {
    pub name: Option<String>,
    /// `None` if the node listens on all its addresses, and advertises none.
    pub host: Option<String>,
    pub port: u16,
    pub is_tls: bool,
}

/// An address in the catalog overrides the node's own, as it does for Kafka clients.
fn describe_listener(engine: &Engine, state: &CatalogState) -> Option<Value> {
    let listener = engine.kafka_listener.get()?;
    let member = state.member(engine.settings.node);
    let (host, port) = match member.map(|member| member.declared_kafka(listener.name.as_deref())) {
        Some(KafkaAddress::At((host, port))) => (Some(host.as_str()), *port),
        _ => (listener.host.as_deref(), listener.port),
    };
    Some(Value::object([
        ("host", host.into()),
        ("name", listener.name.as_deref().into()),
        ("port", u32::from(port).into()),
        ("tls", Value::Bool(listener.is_tls)),
    ]))
}

fn names<'a>(names: impl Iterator<Item = &'a String>) -> Value {
    Value::Array(names.map(|name| Value::String(name.clone())).collect())
}

/// Converts milliseconds to a TessariQL duration.
pub(super) fn duration(ms: Option<u64>) -> Value {
    ms.map(|ms| Value::Duration(Duration::from_millis(ms))).into()
}

/// Estimates how many catalog objects the response to `info` will show, so that memory can be reserved for them. Groups
/// and readers are not counted: their memory is reserved when they are fetched.
fn declared_objects(info: &Info, permissions: &StatementPermissions<'_>) -> usize {
    // For the memory estimate, this many partitions count as one object. Partitions are cheap, because a list of topics
    // shows only their number.
    const PARTITIONS_PER_OBJECT: usize = 4;
    let state = permissions.state;
    let topics = || {
        state
            .topics()
            .filter(|topic| permissions.is_selected(topic) && permissions.sees(AccessTarget::Topic(topic)))
    };
    let of_user = |user: &User| 1 + user.grants.iter().count() / 2;
    match info {
        Info::Store => state.namespaces().count() / 2,
        Info::Namespace => permissions
            .selected_namespace()
            .map_or(0, |namespace| state.databases(namespace.id).count()),
        Info::Database => topics().count() / 2,
        Info::Topics => topics()
            .map(|topic| 1 + topic.partitions.len() / PARTITIONS_PER_OBJECT)
            .sum(),
        Info::Topic(name) => permissions
            .topic(name, Action::Describe)
            .map_or(0, |topic| topic.partitions.len()),
        Info::Node | Info::Health => state.members().count(),
        Info::History if permissions.sees(AccessTarget::Store) => state.members().count() * history::SAMPLES,
        // Each member reports its clients, and its links to all others.
        Info::Load => state.members().count() * (rows_per_member(None) + state.members().count()),
        // It reserves all its memory itself, because only a script's first reservation can wait.
        Info::Diagnostics => 0,
        Info::Quotas => state.quotas().count(),
        Info::Clients(limit) => state.members().count() * rows_per_member(*limit),
        Info::Users => state
            .users()
            .filter(|user| permissions.administers(user))
            .map(|user| of_user(user))
            .sum(),
        Info::User(name) => permissions.own_user(name).map_or(0, of_user),
        Info::Setup => {
            let seen = state
                .topics()
                .filter(|topic| permissions.sees(AccessTarget::Topic(topic)));
            seen.count() + declared_objects(&Info::Users, permissions)
        }
        Info::History | Info::Backup(_) | Info::Groups | Info::Group(_) | Info::Queues => 0,
    }
}

/// Whether `info` is a short report that finds the cause of a flood. It must not queue for memory behind that flood.
pub(super) fn is_urgent(info: &Info, permissions: &StatementPermissions<'_>) -> bool {
    let is_short = match info {
        Info::Load => true,
        Info::Clients(limit) => rows_per_member(*limit) <= rows_per_member(None),
        _ => false,
    };
    is_short && permissions.sees(AccessTarget::Store)
}

/// Runs an INFO FOR statement. The result has only what the caller may see.
pub(super) async fn info(
    engine: &Engine,
    info: Info,
    permissions: &StatementPermissions<'_>,
) -> Result<Value, ErrorKind> {
    let Engine {
        broker,
        settings,
        groups,
        members,
        ..
    } = engine;
    if !is_urgent(&info, permissions) {
        let bytes = OBJECT_BYTES * declared_objects(&info, permissions);
        permissions.memory.reserve(bytes).await?;
    }
    Ok(match info {
        Info::Store => {
            let plain = permissions.own_names().plain_database().cloned();
            let plain = plain.map(|(namespace, database)| format!("{namespace}.{database}"));
            let namespaces = permissions.state.namespaces();
            let seen = namespaces.filter(|one| permissions.sees(AccessTarget::Namespace(one)));
            Value::object([
                ("default_retain", duration(permissions.state.default_retain_ms())),
                ("kafka_listener", describe_listener(engine, permissions.state).into()),
                ("kafka_plain_names", plain.into()),
                ("namespaces", names(seen.map(|namespace| &namespace.name))),
                ("node", settings.node.to_string().into()),
                ("version", env!("CARGO_PKG_VERSION").into()),
            ])
        }
        Info::Namespace => {
            let namespace = permissions.selected_namespace()?;
            let acknowledge = match namespace.acknowledge {
                Acknowledge::Majority => "majority",
                Acknowledge::Leader => "leader",
            };
            let databases = permissions.state.databases(namespace.id);
            let seen = databases.filter(|one| permissions.sees(AccessTarget::Database(one)));
            Value::object([
                ("acknowledge", acknowledge.into()),
                ("databases", names(seen.map(|database| &database.name))),
                ("default_retain", duration(namespace.default_retain_ms)),
                ("name", namespace.name.as_str().into()),
                ("replication", namespace.replication.map(u32::from).into()),
            ])
        }
        Info::Database => {
            let (namespace, database) = permissions.selected_database()?;
            let topics = permissions.state.topics_in(database.id);
            let seen = topics.filter(|one| permissions.sees(AccessTarget::Topic(one)));
            Value::object([
                ("name", database.name.as_str().into()),
                ("namespace", namespace.name.as_str().into()),
                ("topics", names(seen.map(|topic| &topic.name))),
            ])
        }
        Info::Topic(name) => {
            let topic = permissions.topic(&name, Action::Describe)?;
            info_topic(broker, topic, engine.writer.max_message_bytes(topic), permissions).await?
        }
        Info::Topics => info_topics(broker, permissions).await?,
        Info::Node => {
            permissions.may(Action::Describe, AccessTarget::Store, "the store")?;
            members.info_node(permissions.state, broker.routes())
        }
        Info::Health => info_health(engine, permissions).await,
        Info::Load => info_load(engine, permissions).await,
        Info::History => {
            permissions.may(Action::Describe, AccessTarget::Store, "the store")?;
            engine.history.info()
        }
        Info::Diagnostics => info_diagnostics(engine, permissions).await?,
        Info::Backup(at) => info_backup(engine, at, permissions).await?,
        Info::Quotas => {
            permissions.may(Action::Describe, AccessTarget::Store, "the store")?;
            info_quotas(permissions.state, &broker.storage_use())
        }
        Info::Setup => export(permissions).await,
        Info::Users => {
            permissions.administers_users("users")?;
            let users = permissions.state.users().filter(|user| permissions.administers(user));
            Value::Array(users.map(|user| describe_user(user, permissions.state, None)).collect())
        }
        Info::User(name) => {
            let user = permissions.own_user(&name)?;
            describe_user(
                user,
                permissions.state,
                Some(effective_permissions(user, permissions.state)),
            )
        }
        Info::Clients(limit) => info_clients(&engine.reports, limit, permissions).await,
        Info::Queues => info_queues(broker, permissions, None).await?,
        Info::Groups => groups.info_groups(permissions).await?,
        Info::Group(name) => groups.info_group(&name, permissions).await?,
    })
}

/// Describes a user, without the password hash. Scopes and topics are printed in the syntax of the `ON` clause.
fn describe_user(user: &User, view: &CatalogState, may: Option<Value>) -> Value {
    let ScriptSession { namespace, database } = ScriptSession::of(user, view);
    let on = namespace.map(|namespace| match database {
        Some(database) => format!("{}.{}", Identifier(&namespace), Identifier(&database)),
        None => Identifier(&namespace).to_string(),
    });
    Value::object([
        ("grants", describe_grants(user, ResourceKind::Topic)),
        ("group_grants", describe_grants(user, ResourceKind::Group)),
        ("store_grants", describe_grants(user, ResourceKind::Store)),
        ("may", may.into()),
        ("old_password", user.old_hash.as_ref().map(|_| Value::Bool(true)).into()),
        ("name", user.name.as_str().into()),
        (
            "no_password",
            (!user.has_password()).then_some(Value::Bool(true)).into(),
        ),
        ("on", on.into()),
        ("role", <&str>::from(user.role).into()),
        ("subject", user.subject.clone().into()),
    ])
}
