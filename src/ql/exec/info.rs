//! The INFO FOR statements.

use super::super::ast::{Info, TopicName};
use super::super::error::ErrorKind;
use super::super::print_statement::privilege_names;
use super::super::value::Value;
use super::health::info_health;
use super::quotas::info_quotas;
use super::rights::Rights;
use super::topics::{info_topic, info_topics};
use super::{Engine, ScriptSession};
use auth::{AccessTarget, Action};
use cluster::catalog::identifier::Identifier;
use cluster::catalog::{Acknowledge, CatalogState, User};
use std::time::Duration;

fn names<'a>(names: impl Iterator<Item = &'a String>) -> Value {
    Value::Array(names.map(|name| Value::String(name.clone())).collect())
}

/// Milliseconds as a duration.
pub(super) fn duration(ms: Option<u64>) -> Value {
    ms.map(|ms| Value::Duration(Duration::from_millis(ms))).into()
}

/// What the caller may know about an object.
pub(super) async fn info(engine: &Engine, info: Info, rights: &Rights<'_>) -> Result<Value, ErrorKind> {
    let Engine {
        broker,
        settings,
        groups,
        members,
        ..
    } = engine;
    Ok(match info {
        Info::Store => {
            let plain = rights.names.plain_database();
            let plain = plain.map(|(namespace, database)| format!("{namespace}.{database}"));
            let namespaces = rights.state.namespaces();
            let seen = namespaces.filter(|one| rights.sees(AccessTarget::Namespace(one)));
            Value::object([
                ("default_retain", duration(rights.state.default_retain_ms())),
                ("kafka_plain_names", plain.into()),
                ("namespaces", names(seen.map(|namespace| &namespace.name))),
                ("node", settings.node.to_string().into()),
                ("version", env!("CARGO_PKG_VERSION").into()),
            ])
        }
        Info::Namespace => {
            let namespace = rights.selected_namespace()?;
            let acknowledge = match namespace.acknowledge {
                Acknowledge::Majority => "majority",
                Acknowledge::Leader => "leader",
            };
            let databases = rights.state.databases(namespace.id);
            let seen = databases.filter(|one| rights.sees(AccessTarget::Database(one)));
            Value::object([
                ("acknowledge", acknowledge.into()),
                ("databases", names(seen.map(|database| &database.name))),
                ("default_retain", duration(namespace.default_retain_ms)),
                ("name", namespace.name.as_str().into()),
                ("replication", namespace.replication.map(u32::from).into()),
            ])
        }
        Info::Database => {
            let (namespace, database) = rights.selected_database()?;
            let topics = rights.state.topics_in(database.id);
            let seen = topics.filter(|one| rights.sees(AccessTarget::Topic(one)));
            Value::object([
                ("name", database.name.as_str().into()),
                ("namespace", namespace.name.as_str().into()),
                ("topics", names(seen.map(|topic| &topic.name))),
            ])
        }
        Info::Topic(name) => {
            let topic = rights.topic(&name, Action::Describe)?;
            info_topic(broker, topic, engine.writer.max_message_bytes(topic), rights).await?
        }
        Info::Topics => info_topics(broker, rights).await?,
        Info::Node => {
            rights.may(Action::Describe, AccessTarget::Store, "the store")?;
            members.info_node(rights.state, broker.routes())
        }
        Info::Health => info_health(broker, members, groups, rights).await,
        Info::Quotas => {
            rights.may(Action::Describe, AccessTarget::Store, "the store")?;
            info_quotas(rights.state)
        }
        Info::Users => {
            rights.administers_users("users")?;
            let users = rights.state.users().filter(|user| rights.administers(user));
            Value::Array(users.map(|user| describe_user(user, rights.state)).collect())
        }
        Info::User(name) => describe_user(rights.own_user(&name)?, rights.state),
        Info::Groups => groups.info_groups(rights).await?,
        Info::Group(name) => groups.info_group(&name, rights).await?,
    })
}

/// Information about a user, without the hash. Scopes and topics are printed as the `ON` clause takes them.
fn describe_user(user: &User, view: &CatalogState) -> Value {
    let ScriptSession { namespace, database } = ScriptSession::of(user, view);
    let on = namespace.map(|namespace| match database {
        Some(database) => format!("{}.{}", Identifier(&namespace), Identifier(&database)),
        None => Identifier(&namespace).to_string(),
    });
    let grants = user.grants.iter().filter_map(|(id, privileges)| {
        let topic = view.topic_by_id(*id)?;
        let name = TopicName {
            database: Some((topic.namespace_name.clone(), topic.database_name.clone())),
            name: topic.name.clone(),
        };
        let privileges = privilege_names(*privileges).map(Value::from);
        Some((name.to_string(), Value::Array(privileges.collect())))
    });
    Value::object([
        ("grants", user.granted.then(|| Value::object(grants)).into()),
        ("name", user.name.as_str().into()),
        ("on", on.into()),
        ("role", <&str>::from(user.role).into()),
    ])
}
