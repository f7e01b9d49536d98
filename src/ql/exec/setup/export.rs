//! INFO FOR SETUP: the declarations that the caller may see, as a setup.

use crate::ast::{
    Administration, Credential, Declaration, Grant, GrantTarget, NamespaceSettings, QueueAction, QueueClauses,
    QueueStatement, Statement, TopicName,
};
use crate::exec::grants::target;
use crate::exec::permissions::StatementPermissions;
use crate::exec::queues::may_see;
use crate::topic_clauses::{COMPRESSION, TopicClauses, TopicSettings};
use crate::value::Value;
use auth::{AccessTarget, Action};
use cluster::catalog::{
    CatalogState, Namespace, Operation, QueueRules, QuotaKind, Resource, ScopeName, Topic, TopicChange, User,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::DatabaseId;
use tokio::task::consume_budget;

/// Prints the setup. Its order depends only on names, and each object follows those that it refers to.
pub(in crate::exec) async fn export(permissions: &StatementPermissions<'_>) -> Value {
    let state = permissions.state;
    let mut paragraphs = Vec::new();
    if permissions.access.covers(AccessTarget::Store) {
        let ms = state.default_retain_ms();
        paragraphs.push(format!("{};\n", Declaration::DefaultRetention { namespace: None, ms }));
    }
    let mut namespaces = Vec::from_iter(state.namespaces());
    namespaces.retain(|one| permissions.sees(AccessTarget::Namespace(one)));
    for namespace in namespaces {
        paragraphs.push(lines(namespace_statements(namespace, permissions)));
        let mut databases = Vec::from_iter(state.databases(namespace.id));
        databases.retain(|one| permissions.sees(AccessTarget::Database(one)));
        for database in databases {
            let name = database.name.clone();
            let if_not_exists = false;
            paragraphs.push(format!("{};\n", Declaration::DefineDatabase { if_not_exists, name }));
            let mut queues = Vec::new();
            for topic in visible_topics(database.id, permissions) {
                paragraphs.push(topic_text(topic, permissions));
                for (group, rules) in declared_queues(topic, permissions) {
                    let is_fit = (rules.dead_letters.as_ref()).is_none_or(|to| to.find(state, topic.id).is_ok());
                    let mut clauses = queue_clauses(rules);
                    clauses.dead_letters.take_if(|_| !is_fit);
                    queues.push(queue_statement(topic, group, QueueAction::Define(clauses)));
                }
                consume_budget().await;
            }
            paragraphs.push(lines(queues));
        }
    }
    let mut users = Vec::from_iter(state.users().filter(|user| permissions.administers(user)));
    // The first user of a store must be able to administer it.
    users.sort_by_key(|user| !(user.owns_store() && user.has_password()));
    let mut namesakes = BTreeMap::new();
    for user in &users {
        *namesakes.entry(password_parameter(user)).or_insert(0) += 1;
    }
    for user in users {
        let mut parameter = password_parameter(user);
        // `a-b` and `a.b` must not get the same password.
        if namesakes[&parameter] > 1 {
            parameter += "_x";
            parameter.extend(user.name.bytes().map(|byte| format!("{byte:02x}")));
        }
        paragraphs.push(lines(user_statements(user, parameter, state)));
        consume_budget().await;
    }
    if permissions.sees(AccessTarget::Store) {
        let quotas = state
            .quotas()
            .filter(|(entity, _)| entity.scope.is_none() || state.quota_scope(entity).is_some());
        paragraphs.push(lines(quotas.map(|(entity, rates)| {
            let storage = entity.scope.is_some().then_some(QuotaKind::Storage);
            let kinds = [QuotaKind::Write, QuotaKind::Read].into_iter().chain(storage);
            Statement::Administer(Administration::AlterQuota {
                entity: entity.clone(),
                changes: kinds.map(|kind| (kind, rates.get(&kind).copied())).collect(),
            })
        })));
    }
    paragraphs.retain(|paragraph| !paragraph.is_empty());
    paragraphs.join("\n").into()
}

pub(super) fn visible_topics<'v>(database: DatabaseId, permissions: &StatementPermissions<'v>) -> Vec<&'v Arc<Topic>> {
    let topics = permissions.state.topics_in(database);
    topics
        .filter(|topic| permissions.sees(AccessTarget::Topic(topic)))
        .collect()
}

fn lines(statements: impl IntoIterator<Item = Statement>) -> String {
    statements.into_iter().map(|one| one.to_string() + ";\n").collect()
}

/// A team's setup lacks the settings of the enclosing namespace, so that it stays valid when others change them.
fn namespace_statements(namespace: &Namespace, permissions: &StatementPermissions<'_>) -> Vec<Statement> {
    let is_own = permissions.access.covers(AccessTarget::Namespace(namespace));
    let name = || namespace.name.clone();
    let mut statements = vec![Statement::Declare(Declaration::DefineNamespace {
        if_not_exists: false,
        name: name(),
        settings: NamespaceSettings {
            replication: is_own.then_some(namespace.replication),
            acknowledge: is_own.then_some(namespace.acknowledge),
        },
    })];
    if is_own {
        statements.push(Statement::Declare(Declaration::DefaultRetention {
            namespace: Some(name()),
            ms: namespace.default_retain_ms,
        }));
    }
    statements.push(Statement::Use {
        namespace: Some(name()),
        database: None,
    });
    statements
}

pub(super) fn full_name(topic: &Topic) -> TopicName {
    TopicName {
        database: Some((topic.namespace_name.clone(), topic.database_name.clone())),
        name: topic.name.clone(),
    }
}

/// Prints DEFINE TOPIC with all settings that have an effect, on one line for each subject.
fn topic_text(topic: &Topic, permissions: &StatementPermissions<'_>) -> String {
    let settings = TopicSettings::of(topic);
    let head = Declaration::DefineTopic {
        if_not_exists: false,
        name: full_name(topic),
        by: Some(topic.by.clone()),
        clauses: vec![settings.partitions],
    };
    let mut text = format!("{head}\n   {}", TopicClauses(&settings.storage));
    if topic.cleanup.policy.compacts() {
        text += &format!("\n   {}", TopicClauses(&settings.compaction));
    }
    if permissions
        .access
        .may(Action::DescribeConfigs, AccessTarget::Topic(topic))
    {
        let [codec, gzip_level, zstd_level] = settings.compression;
        let mut clauses: Vec<TopicChange> = settings.writes.into_iter().chain([codec]).collect();
        clauses.extend(match topic.kafka_configs.get(COMPRESSION).map(String::as_str) {
            Some("gzip") => Some(gzip_level),
            Some("zstd") => Some(zstd_level),
            _ => None,
        });
        text += &format!("\n   {}", TopicClauses(&clauses));
    }
    text + ";\n"
}

/// The rules of the topic's message groups that the caller may see, by name. Share groups, and the groups that Redis
/// clients have created without any rule, belong to their applications.
pub(super) fn declared_queues(topic: &Topic, permissions: &StatementPermissions<'_>) -> BTreeMap<String, QueueRules> {
    let state = permissions.state;
    let queues = state.queues_of(topic.id);
    let seen = queues.filter(|queue| queue.share_group_scope().is_none() && may_see(permissions, topic, queue));
    let named = seen.map(|queue| (queue.group.to_string(), state.queue_rules(queue)));
    named.filter(|(_, rules)| *rules != QueueRules::default()).collect()
}

pub(super) fn queue_clauses(rules: QueueRules) -> QueueClauses {
    let dead_letters = rules.dead_letters.map(|topic| {
        let [namespace, database, name] = topic.path;
        let database = Some((namespace, database));
        TopicName { database, name }
    });
    QueueClauses {
        deadline_ms: Some(rules.lock_ms),
        deliveries: Some(rules.max_deliveries),
        in_flight: Some(rules.max_unfinished),
        dead_letters: Some(dead_letters),
    }
}

pub(super) fn queue_statement(topic: &Topic, group: String, action: QueueAction) -> Statement {
    Statement::Queue(QueueStatement {
        group,
        topic: full_name(topic),
        topic_id: None,
        partition: None,
        action,
    })
}

/// The parameter that stands for a user's password. It suits as the name of an environment variable.
fn password_parameter(user: &User) -> String {
    let name = user.name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    format!("PASSWORD_{}", name.to_ascii_uppercase())
}

fn user_statements(user: &User, parameter: String, state: &CatalogState) -> impl Iterator<Item = Statement> {
    let definition = Administration::DefineUser {
        if_not_exists: false,
        name: user.name.clone(),
        scope: state.name_of_scope(user.scope).unwrap_or(ScopeName::Store),
        role: user.role,
        credential: Some(if user.has_password() {
            Credential::Unbound(parameter)
        } else {
            Credential::NoPassword
        }),
        subject: Some(user.subject.clone()),
    };
    let grants = granted(user).into_iter().filter(|(on, _)| !lacks_database(on, state));
    let grants = grants.map(|(on, operations)| Administration::Grant(grant(&user.name, on, operations, state)));
    [definition].into_iter().chain(grants).map(Statement::Administer)
}

pub(super) fn granted(user: &User) -> BTreeMap<Resource, BTreeSet<Operation>> {
    let mut operations: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for grant in user.grants.iter() {
        operations.entry(grant.resource).or_default().insert(grant.operation);
    }
    operations
}

/// Whether `on` is a topic of a missing database. No store could be given such a grant, so a setup ignores it.
pub(super) fn lacks_database(on: &Resource, state: &CatalogState) -> bool {
    matches!(target(on.clone()), GrantTarget::Topic(TopicName { database: Some((namespace, database)), .. })
        if state.database(&namespace, &database).is_none())
}

/// The clauses of a GRANT or REVOKE that means `on`, whichever database is selected.
pub(super) fn grant(user: &str, on: Resource, operations: BTreeSet<Operation>, state: &CatalogState) -> Grant {
    let is_missing = |(namespace, database): &(String, String)| state.database(namespace, database).is_none();
    let on = match target(on) {
        GrantTarget::TopicPrefix(prefix) if prefix.database.as_ref().is_some_and(is_missing) => {
            GrantTarget::FullPrefix(prefix.plain())
        }
        on => on,
    };
    let user = user.to_owned();
    Grant { operations, on, user }
}
